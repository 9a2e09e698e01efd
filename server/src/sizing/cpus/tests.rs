//! Tests of executor count and pinning against fake `/sys` trees.
#![allow(clippy::unwrap_used)]

use super::*;

fn host(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

/// Whether two cores on CPUs 2 and 3 are pinned.
fn is_pinned(files: &[(&str, &str)], groups: &str) -> bool {
    let host = host(files);
    let chosen = decide(
        PinCores::Auto,
        2,
        32,
        &[2, 3],
        &cgroups::parsed(groups),
        host.path(),
    );
    match chosen.pinning {
        Pinning::Cpus(cpus) => {
            assert_eq!(cpus, [2, 3]);
            assert!(chosen.why.starts_with("pinned: "));
            true
        }
        Pinning::Unbound => {
            assert!(chosen.why.starts_with("not pinned: "));
            false
        }
    }
}

#[test]
fn shared_cpus_are_not_pinned() {
    assert!(!is_pinned(&[], ""));
    assert!(!is_pinned(&[(ISOLATED, "\n")], "0::/\n"));
    assert!(!is_pinned(&[(ISOLATED, "3\n")], "0::/system.slice/a\n"));
    let member = ("fs/cgroup/system.slice/a/cpuset.cpus.partition", "member\n");
    assert!(!is_pinned(&[member], "0::/system.slice/a\n"));
    let invalid = (
        "fs/cgroup/a/cpuset.cpus.partition",
        "root invalid (Cpu list in cpuset.cpus not exclusive)\n",
    );
    assert!(!is_pinned(&[invalid], "0::/a\n"));
    // The root cpuset is marked exclusive although all processes share it.
    let everybody = ("fs/cgroup/cpuset/cpuset.cpu_exclusive", "1\n");
    assert!(!is_pinned(&[everybody], "4:cpuset:/\n"));
}

#[test]
fn exclusive_cpus_are_pinned() {
    assert!(is_pinned(&[(ISOLATED, "1-3,7\n")], ""));
    for kind in ["root\n", "isolated\n"] {
        let partition = ("fs/cgroup/a.slice/b/cpuset.cpus.partition", kind);
        assert!(is_pinned(&[partition], "0::/a.slice/b\n"));
    }
    let exclusive = ("fs/cgroup/cpuset/b/cpuset.cpu_exclusive", "1\n");
    assert!(is_pinned(&[exclusive], "7:memory:/b\n4:cpu,cpuset:/b\n"));
}

#[test]
fn explicit_pin_setting_is_honoured() {
    let host = host(&[(ISOLATED, "0-7\n")]);
    let of = |asked, cores| decide(asked, cores, 32, &[2, 3], &[], host.path()).pinning;
    assert_eq!(of(PinCores::Never, 2), Pinning::Unbound);
    assert_eq!(of(PinCores::Always, 1), Pinning::Cpus(vec![2]));
    // With more cores than CPUs, executor startup fails and reports both numbers.
    assert_eq!(of(PinCores::Always, 3), Pinning::Cpus(vec![2, 3]));
}

#[test]
fn executors_are_spread_over_isolated_cpus() {
    let partition = ("fs/cgroup/a/cpuset.cpus.partition", "isolated\n");
    for file in [(ISOLATED, "2-4\n"), partition] {
        let host = host(&[file]);
        let of = |cores| {
            decide(
                PinCores::Auto,
                cores,
                32,
                &[2, 3, 4],
                &cgroups::parsed("0::/a\n"),
                host.path(),
            )
        };
        assert_eq!(of(2).pinning, Pinning::Cpus(vec![2, 3]));
        assert_eq!(of(4).pinning, Pinning::Cpus(vec![2, 3, 4, 2]));
        // Several nodes with one executor each must not all pin to the first CPU.
        assert_eq!(of(1).pinning, Pinning::Unbound);
    }
}

#[test]
fn whole_host_leaves_one_cpu_free() {
    let online = ("devices/system/cpu/online", "0-3\n");
    let of = |asked, allowed: &[usize], files: &[(&str, &str)]| {
        let host = host(files);
        count_on(asked, allowed, allowed.len(), &[], host.path())
    };
    assert_eq!(of(PinCores::Auto, &[0, 1, 2, 3], &[online]), 3);
    assert_eq!(of(PinCores::Never, &[0, 1, 2, 3], &[online]), 3);
    // Assigned or exclusive CPUs are all used.
    assert_eq!(of(PinCores::Auto, &[1, 2, 3], &[online]), 3);
    assert_eq!(of(PinCores::Always, &[0, 1, 2, 3], &[online]), 4);
    let isolated = (ISOLATED, "0-3\n");
    assert_eq!(of(PinCores::Auto, &[0, 1, 2, 3], &[online, isolated]), 4);
    // There is at least one executor, even if the kernel reports no CPUs.
    let one = ("devices/system/cpu/online", "0\n");
    assert_eq!(of(PinCores::Auto, &[0], &[one]), 1);
    assert_eq!(of(PinCores::Auto, &[0], &[]), 1);
    // A container that sees all CPUs but has a CPU quota.
    let host = host(&[online]);
    let within = |quota| count_on(PinCores::Auto, &[0, 1, 2, 3], quota, &[], host.path());
    assert_eq!([0, 1, 2, 4].map(within), [1, 1, 2, 3]);
    assert_eq!(of(PinCores::Auto, &[], &[]), 1);
}

#[test]
fn smt_siblings_count_once_and_are_pinned_last() {
    let path = |cpu| format!("devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
    let all = [0, 1, 2, 3, 4, 5];
    let paths = all.map(path);
    let siblings = ["0-1\n", "0-1\n", "2,4\n", "3,5\n", "2,4\n", "3,5\n"];
    let mut files: Vec<_> = paths.iter().map(String::as_str).zip(siblings).collect();
    files.push((ONLINE, "0-5\n"));
    files.push(("fs/cgroup/a/cpuset.cpus.partition", "root\n"));
    let host = host(&files);
    let count = |asked, allowed: &[usize], quota| count_on(asked, allowed, quota, &[], host.path());
    assert_eq!(count(PinCores::Auto, &all, 6), 2);
    assert_eq!(count(PinCores::Always, &all, 6), 3);
    assert_eq!(count(PinCores::Always, &all, 2), 2);
    assert_eq!(count(PinCores::Auto, &[1, 2, 4], 3), 2);
    let pins = |asked, cores, most| {
        decide(
            asked,
            cores,
            most,
            &all,
            &cgroups::parsed("0::/a"),
            host.path(),
        )
        .pinning
    };
    assert_eq!(
        pins(PinCores::Always, 4, 32),
        Pinning::Cpus(vec![0, 2, 3, 1])
    );
    // The default count is pinned in an exclusive cpuset, also where it is capped.
    assert_eq!(pins(PinCores::Auto, 3, 32), Pinning::Cpus(vec![0, 2, 3]));
    assert_eq!(pins(PinCores::Auto, 2, 2), Pinning::Cpus(vec![0, 2]));
    assert_eq!(pins(PinCores::Auto, 2, 32), Pinning::Unbound);
}
