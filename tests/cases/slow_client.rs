//! A watcher that never reads does not affect other clients, and the server's memory stays bounded.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

use bytes::Bytes;
use testkit::client::{Client, Windows, create, pb, run};
use testkit::target::{Kind, Target};
use tests::history::{all_keys, replay};

/// The number of clients that never read, and each one's final backlog in MiB.
const SLOW: usize = 8;
const OWED_MB: usize = 64;
/// Allowed memory growth: the stored data plus slack, but less than the total backlog.
const GROWTH_MB: u64 = 400;

fn slow(kind: Kind) {
    let is_etcd = kind == Kind::Etcd;
    let target = Target::start(kind, &[]).unwrap();
    run(async {
        let addr = target.addr();
        let windows = Windows {
            stream: 65_535,
            connection: 65_535,
        };
        let mut stuck = Vec::new();
        for _ in 0..SLOW {
            let client = Client::connect_with(addr, windows).await.unwrap();
            let (mut requests, responses) = client.watch().await.unwrap();
            // Start at revision 1, since the test does not wait for the watch to be created.
            requests.send(&create(all_keys(1))).unwrap();
            stuck.push((client, requests, responses));
        }
        let client = Client::connect(addr).await.unwrap();
        let first = client
            .put_pair("first", "1")
            .await
            .unwrap()
            .header
            .unwrap()
            .revision;
        let before = target.process().usage().unwrap().rss_bytes;
        let value = Bytes::from(vec![b'v'; 64 << 10]);
        let mut last = first;
        for n in 0..OWED_MB * 16 {
            // Reuse a few keys, so that only the history grows.
            let key = Bytes::from(format!("k{}", n % 4));
            let put = pb::PutRequest {
                key,
                value: value.clone(),
                ..Default::default()
            };
            last = client.put(&put).await.unwrap().header.unwrap().revision;
        }
        let limit = testkit::limit::WAIT_TIMEOUT;
        let told = replay(&client, first, last, limit).await.unwrap();
        told.dense(first, last).unwrap();
        let grown = target
            .process()
            .usage()
            .unwrap()
            .rss_bytes
            .saturating_sub(before)
            >> 20;
        eprintln!("{SLOW} clients are owed {OWED_MB} MB each; the server grew by {grown} MB");
        // How much etcd has grown by depends on when its garbage collector last ran.
        assert!(
            grown < GROWTH_MB || is_etcd,
            "the server keeps what slow clients do not take: {grown} MB"
        );
        // A slow watcher is not cut off: it reads now and gets everything in order.
        let (_client, _requests, mut responses) = stuck.swap_remove(0);
        let mut history = tests::history::History::default();
        while history.last() < last {
            let response = responses.next_within(limit).await.unwrap();
            history.add(&response.expect("no silence")).unwrap();
        }
        history.dense(first, last).unwrap();
    });
}

#[test]
#[ignore = "tests/run release"]
fn etcd_tolerates_slow_clients() {
    slow(Kind::Etcd);
}

#[test]
#[ignore = "tests/run system"]
fn stoa_tolerates_slow_clients() {
    slow(Kind::Stoa(2));
}
