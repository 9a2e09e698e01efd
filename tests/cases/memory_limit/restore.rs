//! A snapshot is restored in the memory of the member that it is for.

use std::fs::File;

use testkit::client::{Client, run};
use testkit::node;
use testkit::throttle::in_cgroup;
use tests::snapshots::{restore_command, said};

use super::cluster::{At, CORES, Cluster};
use super::keys::{LARGE, WIDE};
use super::streams::save_snapshot;
use super::{SMALL_MIB, steps};

const SHARDS: u16 = 8;

#[test]
#[ignore = "tests/run system"]
fn full_member_is_restored_in_its_own_memory() {
    let cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        steps::write(&cluster, LARGE, 0..LARGE.count_in(SMALL_MIB)).await;
        let keys = steps::fill(&cluster, WIDE).await;
        let copy = restored(&cluster, 0).await;
        assert_eq!(steps::count(&copy, At::Leader, WIDE).await, keys);
    });
}

/// A small member that has started from a snapshot of the member `from`.
pub async fn restored(cluster: &Cluster, from: usize) -> Cluster {
    let copy = Cluster::prepare(&[SMALL_MIB], SHARDS, &[CORES]);
    let file = copy.targets[0].home().join("snapshot.db");
    let wait = cluster.wait_for("room for a snapshot");
    let save = async |it: &Client| save_snapshot(it, File::create(&file).unwrap()).await;
    while cluster
        .call(At::Member(from), "a snapshot", &save)
        .await
        .is_err()
    {
        wait.pause().await;
    }
    let (program, shards) = (node::stoa().unwrap(), format!("--shards={SHARDS}"));
    let restore = restore_command(&copy.targets[0], &program, &file, &[&shards]);
    let mut confined = in_cgroup(copy.members[0].cgroup.dir(), &program);
    confined.args(restore.get_args());
    said(confined).unwrap();
    copy.started()
}
