//! More connections than the memory holds are refused, and those that are open go on.

use testkit::client::{Client, frame, pb, run};
use testkit::raw::{self, Raw};

use super::cluster::Cluster;
use super::keys::{Keys, LARGE, WIDE};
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

#[test]
#[ignore = "tests/run system"]
fn connections_that_read_no_small_responses_kill_no_member() {
    ask_without_reading(10_000, 60);
}

#[test]
#[ignore = "tests/run release"]
fn connections_that_read_no_large_value_kill_no_member() {
    ask_without_reading(1_000_000, 1);
}

#[test]
#[ignore = "tests/run system"]
fn connections_with_many_waiting_calls_kill_no_member() {
    ask_without_reading(60_000, 300);
}

/// The sizes lie within a get's allowance, just above that of a list, and among the medium ones.
#[test]
#[ignore = "tests/run release"]
fn waiting_calls_of_any_size_kill_no_member() {
    for value_bytes in [15_000, 63_000, 70_000, 500_000] {
        ask_without_reading(value_bytes, 300);
    }
}

fn ask_without_reading(value_bytes: usize, calls: usize) {
    let cluster = Cluster::start(&[SMALL_MIB]);
    let keys = Keys::new(b'a', 10, value_bytes);
    run(steps::write(&cluster, keys, 0..1));
    let get = pb::RangeRequest {
        key: keys.key(0),
        ..Default::default()
    };
    let connect = |_| Raw::connect(cluster.members[0].addr, &[]).unwrap();
    let mut paused = Vec::from_iter((0..400).map(connect));
    let mut burst = Vec::new();
    for stream in (1..).step_by(2).take(calls) {
        burst.extend(raw::open(stream, "/etcdserverpb.KV/Range"));
        burst.extend(raw::frame(
            raw::kind::DATA,
            raw::END_STREAM,
            stream,
            &frame(&get),
        ));
    }
    // The member may close any of them.
    paused.retain_mut(|it| it.send(&burst).and_then(|()| it.ping([1; 8])).is_ok());
    // It has seen the calls then, and gets no window for their responses.
    paused.retain_mut(|it| it.read_to_pong([1; 8], false).is_ok());
    cluster.assert_alive("the calls");
    run(async {
        let wait = cluster.wait_for("a get of another client");
        while steps::range(&cluster, get.clone()).await.is_err() {
            wait.pause().await;
        }
    });
    cluster.assert_alive("the pause");
}
