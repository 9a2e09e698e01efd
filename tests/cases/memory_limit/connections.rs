//! More connections than the memory holds are refused, and those that are open go on.

use testkit::client::{Client, run};

use super::cluster::Cluster;
use super::keys::{LARGE, WIDE};
use super::streams::Watcher;
use super::{SMALL_MIB, steps};

const TRIES: usize = 15_000;

#[test]
#[ignore = "tests/run release"]
fn connections_beyond_the_memory_are_refused() {
    assert!(
        runtime::descriptors::raise() > TRIES as u64,
        "too few descriptors"
    );
    let cluster = Cluster::start(&[SMALL_MIB]);
    let member = &cluster.members[0];
    run(async {
        steps::write(&cluster, WIDE, 0..WIDE.count_in(40)).await;
        let first = Client::connect(member.addr).await.unwrap();
        let watch = async |it: &Client| Watcher::open(it, LARGE.watch()).await;
        let mut watchers = Vec::new();
        for _ in 0..TRIES {
            watchers.extend(member.attempt("a watch", &watch).await);
        }
        cluster.assert_alive("the connections");
        eprintln!("{} connections", watchers.len());
        assert!((500..TRIES).contains(&watchers.len()), "{member}");
        assert!(
            member
                .log()
                .contains("not enough memory for another connection")
        );
        first.put_pair("one", "v").await.unwrap();
        drop(watchers);
        steps::until_writable(&cluster).await;
    });
}
