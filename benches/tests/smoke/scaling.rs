//! Smoke tests of `scaling`: it times and counts its loads, and sees the messages between cores.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::process::Command;

/// Valgrind's pipes in their default place, where a killed server would leave them for good.
fn stray_pipes() -> BTreeSet<String> {
    let files = std::env::temp_dir().read_dir().unwrap();
    let names = files.map(|it| it.unwrap().file_name().display().to_string());
    names.filter(|it| it.starts_with("vgdb-pipe-")).collect()
}

fn scaling(flags: &str) -> String {
    let pipes = stray_pipes();
    let mut command = Command::new(env!("CARGO_BIN_EXE_benches"));
    let output = command
        .args(["scaling", "--rough"])
        .args(flags.split(' '))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    assert!(stray_pipes().is_subset(&pipes), "{:?}", stray_pipes());
    String::from_utf8(output.stdout).unwrap()
}

/// The numbers in the first row that begins with `name`.
fn row(shown: &str, name: &str) -> Vec<f64> {
    let start = format!("| {name} |");
    let line = shown.lines().find_map(|it| it.strip_prefix(&start));
    let cells = line
        .unwrap_or_else(|| panic!("no {name}: {shown}"))
        .split('|');
    cells
        .filter_map(|it| it.trim().replace(',', "").parse().ok())
        .collect()
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn scaling_bench_counts_a_leader_and_a_follower() {
    let shown = scaling("--only counted --nodes 3 --counted 1 --leader-only --loads put,get");
    let count = |role: &str, load: &str| {
        let (_, table) = shown.split_once(&format!("each core of {role}")).unwrap();
        row(table, &format!("{load} on 1"))[1]
    };
    // A follower stores every put, and has no part in the leader's gets.
    assert!(count("a follower", "put") > 1000.0, "{shown}");
    assert!(
        count("a follower", "get") < count("the leader", "get"),
        "{shown}"
    );
    let (_, sums) = shown.split_once("on all members").unwrap();
    let sums = row(&sums.replace(['(', ')'], "|"), "1");
    let of_two = count("the leader", "put") + count("a follower", "put");
    assert!(sums[0] > of_two + 1000.0, "{shown}");
    assert!((1.0..1000.0).contains(&sums[1]), "allocations: {shown}");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn scaling_bench_counts_and_keeps_profiles_of_the_apiservers_swap() {
    let dir = tempfile::tempdir().unwrap();
    let kept = dir.path().display();
    let flags = format!("--loads apiserver-swap --keep-profiles {kept}");
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();

    let shown = scaling(&format!("--only counted --counted 1 {flags}"));
    assert!(row(&shown, "apiserver-swap on 1")[1] > 1000.0, "{shown}");
    assert!(read("callgrind.out.apiserver-swap-on-1.member-0.core-0").contains("totals: "));

    // The value is copied at least into the WAL's buffer.
    let shown = scaling(&format!("--only copied {flags}"));
    assert!(row(&shown, "apiserver-swap")[0] > 2048.0, "{shown}");
    assert!(read("dhat.out.apiserver-swap.member-0").contains("dhatFileVersion"));
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn scaling_bench_times_and_counts_a_lone_member() {
    let loads =
        "put,put-1,get,transaction,keep-alive,mutex,lease-life,swap-2k,watched-put,page-500";
    let shown = scaling(&format!(
        "--timed 1,2 --counted 2 --rounds 1 --duration 100ms --loads {loads}"
    ));
    let row = |name: &str| row(&shown, name);
    for load in loads.split(',') {
        assert!(row(load)[1] > 0.0, "{load} has no rate: {shown}");
        assert!(row(&format!("{load} on 2"))[1] > 100.0, "{load}: {shown}");
    }
    // Half of the gets cross, and each of the two cores sends half of their two messages.
    assert!((0.45..0.6).contains(&row("get on 2")[2]), "{shown}");
    assert!(row("keep-alive on 2")[2] < 0.1, "{shown}");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn scaling_bench_refuses_to_count_a_static_program() {
    let dir = tempfile::tempdir().unwrap();
    let source = r#"int puts(const char *); int main(void) { puts("Stoa Version: 0.5.0"); }"#;
    std::fs::write(dir.path().join("main.c"), source).unwrap();
    let mut cc = Command::new("cc");
    cc.args(["-static", "-o", "stoa", "main.c"]);
    assert!(cc.current_dir(dir.path()).status().unwrap().success());
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(["scaling", "--rough", "--only", "counted"])
        .env("STOA_BIN", dir.path().join("stoa"))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{said}");
    assert!(said.contains("needs a dynamically linked stoa"), "{said}");
}
