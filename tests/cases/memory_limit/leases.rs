//! A lease of any size ends in one revision, with no memory set aside for that.

use testkit::client::{Client, run};
use testkit::limit::WAIT_TIMEOUT;

use super::cluster::{At, Cluster};
use super::keys::{Keys, WIDE};
use super::streams::Watcher;
use super::{ROOMY_MIB, SMALL_MIB, steps};

#[test]
#[ignore = "tests/run release"]
fn store_on_one_large_lease_takes_writes_in_memory_that_holds_it() {
    const COUNT: u64 = 345_600;
    let mut cluster = Cluster::start(&[ROOMY_MIB]);
    run(async {
        let keys = steps::leased(&cluster, Keys::new(b'l', 62, 1), 1).await;
        steps::write(&cluster, keys, 0..COUNT).await;
        // As after a restore, the start finds a checkpoint and no log.
        steps::defragment(&cluster, 0).await;
        cluster.kill(0);
        cluster.members[0].cgroup.set_limit(256).unwrap();
        cluster.restart(0);
        let request = keys.delete(0..1);
        let delete = async |it: &Client| it.delete_range(&request).await;
        cluster
            .must(At::Leader, "the delete of one key", delete)
            .await;
        steps::write(&cluster, keys, COUNT..COUNT + 1).await;
        assert_eq!(steps::count(&cluster, At::Leader, keys).await, COUNT);
        revoke_in_one_revision(&cluster, keys).await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn lease_of_all_keys_can_be_revoked() {
    let cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        let keys = steps::leased(&cluster, Keys::new(b'l', 600, 1), 1).await;
        let count = steps::fill(&cluster, keys).await;
        assert!(
            count > keys.count_in(40),
            "only {count} keys fit\n{cluster}"
        );
        revoke_in_one_revision(&cluster, keys).await;
        steps::compact(&cluster).await;
        steps::until_writable(&cluster).await;
    });
}

/// The index holds these keys in a fraction of the memory that their events would take.
#[test]
#[ignore = "tests/run system"]
fn watched_lease_of_keys_with_a_long_prefix_can_be_revoked() {
    let mut cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        let alike = Keys {
            shared_bytes: 3990,
            ..Keys::new(b'l', 4000, 1)
        };
        let keys = steps::leased(&cluster, alike, 1).await;
        steps::write(&cluster, keys, 0..keys.count_in(80)).await;
        steps::fill(&cluster, WIDE).await;
        let watch = async |it: &Client| Watcher::open(it, keys.watch()).await;
        let mut watcher = cluster.must(At::Leader, "a watch", watch).await;
        revoke_in_one_revision(&cluster, keys).await;
        cluster.assert_refused(watcher.events(WAIT_TIMEOUT).await, "not enough memory");
        cluster.restart(0);
        assert_eq!(steps::count(&cluster, At::Leader, keys).await, 0);
    });
}

async fn revoke_in_one_revision(cluster: &Cluster, keys: Keys) {
    let before = steps::revision(cluster).await;
    steps::revoke(cluster, keys).await;
    assert_eq!(steps::revision(cluster).await, before + 1);
}
