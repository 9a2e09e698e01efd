//! A small client beside a flood of writes, on members whose syncs take time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use prost::Message;
use server::rpc::Method;
use testkit::client::pb;
use tests::sim::tasks::{now, sleep, spawn, timeout};

use crate::client::Client;
use crate::cluster::Cluster;

const VALUE_BYTES: usize = 16_000;
const SECOND: Duration = Duration::from_secs(1);

fn cluster(round_trip_ms: u64, sync_ms: u64) -> Cluster {
    let cluster = Cluster::new(Duration::from_millis(round_trip_ms), true);
    cluster.delay_syncs(Duration::from_millis(sync_ms));
    cluster
}

/// Returns its revision.
async fn put(client: Client, key: usize, bytes: usize) -> Result<i64, String> {
    let request = pb::PutRequest {
        key: key.to_string().into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    let response = client.ask(Method::KvPut, request).await?;
    Ok(pb::PutResponse::decode(response)
        .unwrap()
        .header
        .unwrap()
        .revision)
}

/// Sends so many puts at once, all of which succeed.
async fn flood(client: Client, depth: usize) {
    for ended in join_all((0..depth).map(|key| spawn(put(client.clone(), key, VALUE_BYTES)))).await
    {
        ended.unwrap().unwrap();
    }
}

/// The most bytes of a flood that settle while one small put waits.
fn bytes_ahead(round_trip_ms: u64, depth: usize, are_at_follower: [bool; 2]) -> usize {
    let cluster = cluster(round_trip_ms, 5);
    let [flooder, small] = are_at_follower.map(|it| {
        cluster.connect(
            if it {
                cluster.follower()
            } else {
                cluster.leader()
            },
            1,
        )
    });
    let leader = cluster.core_0(cluster.leader());
    cluster.run(async move {
        let (flooding, mut most) = (spawn(flood(flooder, depth)), 0);
        while flooding.take().is_none() {
            let settled = leader.revision();
            most = most.max(put(small.clone(), 0, 10).await.unwrap() - settled - 1);
        }
        most as usize * VALUE_BYTES
    })
}

#[test]
fn small_put_passes_a_flood() {
    let bytes = bytes_ahead(1, 300, [true; 2]);
    assert!(bytes < 2 << 20, "{bytes}");
}

#[test]
#[ignore = "tests/run release"]
fn small_put_waits_for_few_bytes_however_deep_the_flood() {
    for (round_trip_ms, bytes_max) in [(1, 3 << 20), (20, 4 << 20)] {
        for places in [[false, false], [false, true], [true, false], [true, true]] {
            for depth in [500, 5000] {
                let bytes = bytes_ahead(round_trip_ms, depth, places);
                println!(
                    "{round_trip_ms} ms, at a follower {places:?}, {depth} puts: {bytes} bytes"
                );
                assert!(bytes < bytes_max);
            }
        }
    }
}

/// Begins `rate` puts a second, each with a deadline and two retries. Returns how many succeed in
/// each of the `seconds`.
async fn overload(mut client: Client, rate: u32, seconds: usize) -> Vec<u32> {
    client.header = Some(("grpc-timeout", "1S"));
    let (done, mut counts, mut calls) = (Rc::new(Cell::new(0)), Vec::new(), Vec::new());
    for _ in 0..seconds {
        for key in 0..rate as usize {
            let (client, done) = (client.clone(), done.clone());
            calls.push(spawn(async move {
                for _ in 0..3 {
                    if let Ok(Ok(_)) = timeout(SECOND, put(client.clone(), key, VALUE_BYTES)).await
                    {
                        return done.update(|done| done + 1);
                    }
                }
            }));
            sleep(SECOND / rate).await;
        }
        counts.push(done.take());
    }
    join_all(calls).await;
    counts
}

/// Holds a lease of two seconds, and writes with it.
async fn keep_lease(client: &Client, seconds: usize) {
    client
        .ask(Method::LeaseGrant, pb::LeaseGrantRequest { id: 1, ttl: 2 })
        .await
        .unwrap();
    for _ in 0..2 * seconds {
        sleep(SECOND / 2).await;
        client
            .ask(Method::LeaseKeepAlive, pb::LeaseKeepAliveRequest { id: 1 })
            .await
            .unwrap();
        let request = pb::PutRequest {
            key: "leased".into(),
            lease: 1,
            ..Default::default()
        };
        client.ask(Method::KvPut, request).await.unwrap();
    }
}

async fn time<T>(work: impl Future<Output = T>) -> Duration {
    let began = now();
    work.await;
    now() - began
}

#[test]
#[ignore = "tests/run release"]
fn cluster_at_three_times_its_rate_keeps_working_and_recovers() {
    for member in [Cluster::leader, Cluster::follower] {
        let cluster = cluster(20, 25);
        let [flooder, small] = [0; 2].map(|_| cluster.connect(member(&cluster), 1));
        let status = cluster.core_0(cluster.leader()).context().status.clone();
        let term = status.term();
        cluster.run(async move {
            let small_put = || time(async { put(small.clone(), 0, 10).await.unwrap() });
            let quiet = small_put().await;
            let best = (1000.0 / time(flood(flooder.clone(), 1000)).await.as_secs_f64()) as u32;
            let (done, ()) = join(overload(flooder, 3 * best, 8), keep_lease(&small, 6)).await;
            println!("at best {best} a second, and overloaded {done:?}");
            assert!(done[4..].iter().sum::<u32>() / 4 >= best * 8 / 10);
            assert!(small_put().await <= 3 * quiet);
        });
        assert_eq!(status.term(), term);
    }
}

#[test]
fn write_whose_deadline_has_passed_is_not_executed() {
    let cluster = cluster(1, 1);
    let client = cluster.connect(cluster.leader(), 0);
    let mut late = client.clone();
    late.header = Some(("grpc-timeout", "0n"));
    cluster.run(async move {
        assert!(
            put(late, 0, 1)
                .await
                .unwrap_err()
                .contains("deadline exceeded")
        );
        assert_eq!(put(client, 0, 1).await, Ok(2));
    });
}
