//! etcd before 3.6 enforces only the kind of alarm that appeared last, and none once a kind has
//! disappeared. The cut must hold all the same.

use pb::AlarmType::{Corrupt, Nospace};
use pb::alarm_request::AlarmAction::{self, Activate, Deactivate};

use super::*;

const QUOTA: usize = 1_000_000;

fn with_quota(release: &str) -> Migration {
    let mut it = migration(release, 1);
    it.etcd[0].set_extra(&[&format!("--quota-backend-bytes={QUOTA}")]);
    it.etcd[0].restart().unwrap();
    ctl(&it.etcd[0], "put key value").unwrap();
    drop(it.start().unwrap());
    it.restore(&SHARDS).unwrap();
    it
}

fn alarm(server: &Target, action: AlarmAction, kind: pb::AlarmType, member_id: u64) -> Vec<u64> {
    let request = pb::AlarmRequest {
        action: action.into(),
        member_id,
        alarm: kind.into(),
    };
    let found = with(server, async |server| server.alarm(&request).await).unwrap();
    found.alarms.iter().map(|it| it.member_id).collect()
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn a_put_over_the_quota_does_not_undo_the_cut() {
    let it = with_quota("3.5");
    let (etcd, stoa) = (&it.etcd[0], &it.stoa[0]);
    // A cut that fails leaves no alarm behind.
    alarm(stoa, Activate, Nospace, 1);
    fails(it.run(&CUT), "etcd takes writes");
    assert_eq!(ctl(etcd, "alarm list").unwrap(), "");
    ctl(etcd, "put key again").unwrap();
    ctl(stoa, "alarm disarm").unwrap();

    it.run(&CUT).unwrap();
    let put = with(etcd, async |etcd| {
        etcd.put_pair("large", vec![0; QUOTA]).await
    });
    assert!(put.unwrap_err().message.contains("space exceeded"));
    fails(ctl(etcd, "del key"), "corrupt cluster");
    let status = it.run(&["status"]).unwrap();
    assert!(status.contains("etcd refuses them") && status.contains("NOSPACE"));
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn an_alarm_that_is_not_enforced_is_reported_and_raised_anew() {
    let it = with_quota("3.5");
    let (etcd, stoa) = (&it.etcd[0], &it.stoa[0]);
    // A killed cut has left its alarm, and then etcd ran out of space.
    let header = client::run(stoa.status()).unwrap().header.unwrap();
    alarm(etcd, Activate, Corrupt, header.cluster_id);
    alarm(etcd, Activate, Nospace, 1);
    let status = it.run(&["status"]).unwrap();
    assert!(
        status.contains("etcd: revision 2, takes writes"),
        "{status}"
    );
    it.run(&CUT).unwrap();
    alarm(etcd, Deactivate, Nospace, 1);
    fails(ctl(etcd, "del key"), "corrupt cluster");

    for id in alarm(etcd, AlarmAction::Get, Nospace, 0) {
        alarm(etcd, Deactivate, Nospace, id);
    }
    ctl(etcd, "del key").unwrap();
    assert!(it.run(&["status"]).unwrap().contains("and so does etcd"));
    fails(it.run(&CUT), "and so does etcd");
}
