//! Faults of members, connections and clocks while etcd still takes writes.

use std::fs;

use tests::damage::{files, forge};

use super::*;

/// Leads to etcd, and gives the first download of a snapshot this fate.
fn spoiling_a_download(it: &Migration, fate: fn() -> Fate) -> String {
    let is_first = AtomicBool::new(true);
    relay(&it.etcd[0], move |seen| match seen {
        Seen::Responses(IN_SNAPSHOT..) if is_first.swap(false, SeqCst) => fate(),
        _ => Fate::Pass,
    })
}

#[test]
#[ignore = "tests/run compat"]
fn a_broken_download_is_repeated() {
    let it = migration("3.7", 1);
    let etcd = spoiling_a_download(&it, || Fate::Close);
    it.run(&["rehearse", "--endpoints", &etcd]).unwrap();
}

#[test]
#[ignore = "tests/run release"]
fn a_hanging_download_is_repeated() {
    let it = migration("3.7", 1);
    let etcd = spoiling_a_download(&it, || Fate::Hang);
    let mut start = it
        .spawn(&["start", "seed.db", "--endpoints", &etcd])
        .unwrap();
    start
        .wait_for_line("saved seed.db", 0, WAIT_TIMEOUT)
        .unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn every_command_outlasts_an_outage_at_its_beginning() {
    let mut it = migration("3.7", 1);
    let spawn = |it: &Migration, words: &[&str]| {
        let [etcd, stoa] = [&it.etcd[0], &it.stoa[0]].map(|server| {
            let left = AtomicI64::new(2);
            relay(server, move |seen| match seen {
                Seen::Request(_) if left.fetch_sub(1, SeqCst) > 0 => Fate::Close,
                _ => Fate::Pass,
            })
        });
        it.spawn(&[words, &["--endpoints", &etcd, "--to", &stoa]].concat())
            .unwrap()
    };
    spawn(&it, &["start", "seed.db"])
        .wait_for_line("saved seed.db", 0, WAIT_TIMEOUT)
        .unwrap();
    it.restore(&SHARDS).unwrap();
    wait_following(&mut spawn(&it, &["follow"])).unwrap();
    for words in [&["status"][..], &["abort"], &CUT] {
        outcome(&mut spawn(&it, words)).unwrap();
    }
}

#[test]
#[ignore = "tests/run compat"]
fn a_leader_transfer_to_a_dead_member_of_etcd_ends_no_command() {
    let mut it = migration("3.7", 1);
    let kind = Kind::EtcdAt(peer::require("etcd", "3.7").path);
    it.etcd = Target::cluster(&kind, 3, &[]).unwrap();
    let leader = client::run(Target::leader(&it.etcd));
    it.etcd.swap(0, leader);
    let mut start = it.start().unwrap();
    it.restore(&SHARDS).unwrap();
    wait_following(&mut start).unwrap();
    let transfer = format!(
        "move-leader {:x} --command-timeout=1s",
        member_id(&it.etcd[2])
    );
    it.etcd[2].kill();
    for _ in 0..3 {
        ctl(&it.etcd[0], &transfer).unwrap_err();
    }
    it.run(&CUT).unwrap();
    outcome(&mut start).unwrap();
}

fn member_id(server: &Target) -> u64 {
    client::run(server.status())
        .unwrap()
        .header
        .unwrap()
        .member_id
}

#[test]
#[ignore = "tests/run compat"]
fn the_cut_waits_for_every_member_and_finds_one_that_differs() {
    const VALUE: &str = "the-value-that-was-put";
    let mut it = migration("3.7", 3);
    ctl(&it.etcd[0], &format!("put key {VALUE}")).unwrap();
    drop(it.start().unwrap());
    it.restore(&SHARDS).unwrap();
    let id = format!("{:x}", member_id(&it.stoa[2]));
    it.stoa[2].kill();
    for path in files(&it.stoa[2].data_dir(), |name| name.ends_with(".pages")).unwrap() {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes
            .windows(VALUE.len())
            .rposition(|it| it == VALUE.as_bytes())
        {
            forge(&mut bytes, at);
            fs::write(path, bytes).unwrap();
        }
    }
    // `--to` need not name that member.
    let mut cut = it
        .spawn(&[CUT[0], CUT[1], "--to", &it.stoa[0].endpoint()])
        .unwrap();
    cut.wait_for_line(&id, 0, WAIT_TIMEOUT).unwrap();
    it.stoa[2].restart().unwrap();
    fails(outcome(&mut cut), &format!("and Stoa's member {id}"));
    assert!(takes_writes(&it.etcd[0]));

    it.stoa[2].kill();
    wait::until(|| {
        let _ = ctl(&it.stoa[0], &format!("member remove {id}"));
        ctl(&it.stoa[0], "member list").is_ok_and(|all| !all.contains(&id))
    });
    it.run(&CUT).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn wrong_clocks_change_no_data_and_no_lease() {
    let mut it = migration("3.7", 1);
    with(&it.etcd[0], async |etcd| leased(&etcd, 7, 9000).await);
    let with_clock = |it: &Migration, words: &[&str], clock: &str| {
        let mut command = it.command(words).unwrap();
        command.envs([
            ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME", clock),
        ]);
        Process::spawn(&mut command, &it.etcd[0].home().join(words[0])).unwrap()
    };
    let mut start = with_clock(&it, &["start", "seed.db"], "1980-01-01 00:00:00");
    start
        .wait_for_line("saved seed.db", 0, WAIT_TIMEOUT)
        .unwrap();
    assert!(!start.log_text().contains("LD_PRELOAD"), "install faketime");
    it.restore(&SHARDS).unwrap();
    with(&it.etcd[0], async |etcd| leased(&etcd, 8, 8000).await);
    wait_following(&mut start).unwrap();
    // This clock jumps by a day whenever it is read.
    outcome(&mut with_clock(&it, &CUT, "+20y i86400")).unwrap();
    assert!(contents(&it.stoa[0], 2) == contents(&it.etcd[0], 2));
}
