//! Behavior outside the API that tools and scripts built for etcd rely on.
#![allow(clippy::unwrap_used)]

use testkit::client::{Client, pb, run};
use testkit::target::{Kind, Target};
use testkit::wait;

/// Restore tools use the Raft index to bump the revision past any that clients have seen.
#[test]
#[ignore = "tests/run compat"]
fn raft_index_is_never_below_revision() {
    for kind in Kind::Stoa(3).and_etcd() {
        let target = Target::start(kind, &[]).unwrap();
        run(async {
            let mut writers = tokio::task::JoinSet::new();
            for writer in 0..16 {
                let client = Client::connect(target.addr()).await.unwrap();
                writers.spawn(async move {
                    for number in 0..25 {
                        let key = format!("{writer}/{number}");
                        client.put_pair(key, "x").await.unwrap();
                    }
                });
            }
            writers.join_all().await;
            let client = Client::connect(target.addr()).await.unwrap();
            let path = "/etcdserverpb.Maintenance/Status";
            let status = client.unary(path, &pb::StatusRequest {}).await;
            let status: pb::StatusResponse = status.unwrap();
            let revision = status.header.unwrap().revision as u64;
            assert_eq!(revision, 401);
            assert!(status.raft_index >= revision, "{}", status.raft_index);
            assert!(status.raft_applied_index >= revision);
        });
    }
}

/// Without these directories, scripts treat the member as uninitialized.
#[test]
#[ignore = "tests/run compat"]
fn data_dir_has_etcd_subdirectories() {
    for kind in Kind::StoaByDefault.and_etcd() {
        let mut target = Target::start(kind, &[]).unwrap();
        for part in ["member/snap", "member/wal"] {
            assert!(target.data_dir().join(part).is_dir(), "{part}");
        }
        target.stop().unwrap();
        target.restart().unwrap();
    }
}

/// Container images and operators wait for these lines after restarting a member.
#[test]
#[ignore = "tests/run compat"]
fn peer_connection_log_matches_etcd() {
    for kind in Kind::Stoa(1).and_etcd() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        targets[0].stop().unwrap();
        targets[0].restart().unwrap();
        let words = "established TCP streaming connection with remote peer";
        wait::until(|| targets[0].process().log_text().contains(words));
    }
}

/// Operators copy `member` to back up a stopped member, and delete it to reset one.
#[test]
#[ignore = "tests/run compat"]
fn all_data_is_under_member_directory() {
    for kind in Kind::StoaByDefault.and_etcd() {
        let mut target = Target::start(kind.clone(), &[]).unwrap();
        let put = async |target: &Target| {
            let client = Client::connect(target.addr()).await.unwrap();
            let put = client.put_pair("k", "v").await.unwrap();
            put.header.unwrap().revision
        };
        assert_eq!(run(put(&target)), 2, "{kind:?}");
        target.stop().unwrap();
        let mut other = Target::prepare(kind.clone(), &[]).unwrap();
        std::fs::create_dir(other.data_dir()).unwrap();
        let member = |of: &Target| of.data_dir().join("member");
        std::fs::rename(member(&target), member(&other)).unwrap();
        other.restart().unwrap();
        assert_eq!(run(put(&other)), 3, "{kind:?}");
        target.restart().unwrap();
        assert_eq!(run(put(&target)), 2, "{kind:?}");
    }
}
