//! etcd compacts changes that the standby does not have yet.

use super::*;

/// Overwrites a key with 256 KiB, `times` times, and compacts once `start` has kept the changes.
fn overwrite_and_compact(etcd: &Target, start: &Process, times: u8) {
    let revision = with(etcd, async |etcd| {
        for round in 0..times {
            etcd.put_pair("key", vec![round; 256 << 10]).await.unwrap();
        }
        etcd.get("key", "").await.unwrap().kvs[0].mod_revision
    });
    wait::until(|| kept_until(start) == revision);
    ctl(etcd, &format!("compact {revision}")).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn a_backlog_may_exceed_the_quota() {
    let mut it = migration("3.7", 1);
    it.stoa[0].set_extra(&["--quota-backend-bytes=3000000"]);
    let mut start = it.start().unwrap();
    overwrite_and_compact(&it.etcd[0], &start, 32);
    it.restore(&SHARDS).unwrap();
    wait_following(&mut start).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn changes_are_kept_while_the_standby_is_full_or_down() {
    let mut it = migration("3.7", 1);
    it.stoa[0].set_extra(&["--quota-backend-bytes=100000"]);
    let mut start = it.start().unwrap();
    overwrite_and_compact(&it.etcd[0], &start, 2);
    it.restore(&SHARDS).unwrap();
    start
        .wait_for_line("raise its --quota", 0, WAIT_TIMEOUT)
        .unwrap();
    assert!(start.try_wait().unwrap().is_none());
    it.stoa[0].kill();
    overwrite_and_compact(&it.etcd[0], &start, 2);
    it.stoa[0].set_extra(&[]);
    it.stoa[0].restart().unwrap();
    ctl(&it.stoa[0], "alarm disarm").unwrap();
    wait_following(&mut start).unwrap();
}
