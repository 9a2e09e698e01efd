//! Large reads beside a warm cache: the cache gives way, and what still does not fit is refused.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use futures::future::join_all;
use testkit::client::{Client, pb, run};
use testkit::limit::WAIT_TIMEOUT;

use super::cluster::{At, CORES, Cluster};
use super::keys::{Keys, LARGE};
use super::streams::Watcher;
use super::{SMALL_MIB, steps};

#[test]
#[ignore = "tests/run release"]
fn list_of_half_the_memory_succeeds_beside_a_warm_cache() {
    let (cluster, count) = warm(256, LARGE, 130);
    run(async {
        // The second finds what the first has left behind.
        for _ in 0..2 {
            assert_eq!(list(&cluster, LARGE.all()).await.len(), count);
        }
        for result in join_all((0..3).map(|_| steps::range(&cluster, LARGE.all()))).await {
            match result {
                Ok(response) => assert_eq!(response.kvs.len(), count),
                refused => cluster.assert_refused(refused, "read it in parts"),
            }
        }
    });
    cluster.assert_alive("the lists");
}

#[test]
#[ignore = "tests/run release"]
fn list_of_all_the_memory_is_refused_with_the_remedy() {
    let (cluster, _) = warm(SMALL_MIB, LARGE, SMALL_MIB);
    run(async {
        // They make the mean size of a value a poor estimate.
        steps::write(&cluster, Keys::new(b'a', 16, 1), 0..20_000).await;
        cluster.assert_refused(
            steps::range(&cluster, LARGE.all()).await,
            "read it in parts",
        );
        assert_eq!(list(&cluster, LARGE.page(0, 100)).await.len(), 100);
        steps::until_metric(&cluster, 0, "stoa_memory_refusals_total", |it| it > 0).await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn sorted_list_is_served_or_refused() {
    use pb::range_request::{SortOrder, SortTarget};
    let (cluster, _) = warm(SMALL_MIB, LARGE, SMALL_MIB);
    let sorted = |target: SortTarget, limit: i64| pb::RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: target.into(),
        ..LARGE.page(0, limit)
    };
    run(async {
        assert_eq!(list(&cluster, sorted(SortTarget::Mod, 10)).await.len(), 10);
        // Even the first few by value take a look at every value.
        for limit in [10, 1000] {
            match steps::range(&cluster, sorted(SortTarget::Value, limit)).await {
                Ok(response) => {
                    assert_eq!(response.kvs.len() as i64, limit);
                    assert_eq!(response.kvs[0].value[0], u8::MAX);
                }
                refused => cluster.assert_refused(refused, "not enough memory"),
            }
        }
    });
    cluster.assert_alive("the sorted lists");
}

/// The range fits, but not together with its text.
#[test]
#[ignore = "tests/run system"]
fn json_list_is_served_or_refused() {
    let (cluster, count) = warm(SMALL_MIB, LARGE, 56);
    let addr = cluster.members[0].addr;
    let response = json_list(addr, 0).unwrap_or_else(|error| error.to_string());
    cluster.assert_alive("a JSON list");
    let is_whole = response.matches("\"value\"").count() == count;
    let is_answered = is_whole || response.contains("not enough memory");
    assert!(is_answered, "{response:.500}\n{cluster}");
    let part = json_list(addr, 20).unwrap_or_else(|error| error.to_string());
    assert_eq!(
        part.matches("\"value\"").count(),
        20,
        "{part:.500}\n{cluster}"
    );
}

#[test]
#[ignore = "tests/run release"]
fn concurrent_gets_of_large_values_take_turns() {
    const HUGE: Keys = Keys::new(b'v', 16, 1 << 20);
    let (cluster, count) = warm(SMALL_MIB, HUGE, 96);
    let get = |number: usize| pb::RangeRequest {
        key: HUGE.key((number % count) as u64),
        ..Default::default()
    };
    run(async {
        let gets = (0..300).map(|number| steps::range(&cluster, get(number)));
        for (number, result) in join_all(gets).await.into_iter().enumerate() {
            let found = match result {
                Ok(response) => response.kvs,
                // On a slow machine its turn may come too late.
                refused => {
                    cluster.assert_refused(refused, "not enough memory");
                    list(&cluster, get(number)).await
                }
            };
            assert_eq!(found[0].value.len(), HUGE.value_bytes);
        }
    });
    cluster.assert_alive("the gets");
}

#[test]
#[ignore = "tests/run release"]
fn lowered_limit_shrinks_the_cache() {
    const CACHE: &str = "stoa_memory_cache_bytes";
    let (cluster, count) = warm(512, LARGE, 128);
    let member = &cluster.members[0];
    run(async {
        steps::until_metric(&cluster, 0, CACHE, |it| it > 64 << 20).await;
        let before = member.metric(CACHE).unwrap();
        // Below what is resident, the kernel would refuse the limit or kill at once.
        let mib = (member.cgroup.resident_bytes().unwrap() >> 20) + 32;
        member.cgroup.set_limit(mib).unwrap();
        steps::until_metric(&cluster, 0, "stoa_memory_limit_bytes", |it| it == mib << 20).await;
        steps::until_metric(&cluster, 0, CACHE, |it| it < before / 10 * 9).await;
        read_in_parts(&cluster, LARGE, count as u64).await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn deletes_survive_a_watcher_of_previous_values() {
    let cluster = Cluster::prepare(&[SMALL_MIB], 16, &[CORES]).started();
    let count = LARGE.count_in(2 * SMALL_MIB);
    run(async {
        steps::write(&cluster, LARGE, 0..count).await;
        let request = pb::WatchCreateRequest {
            prev_kv: true,
            ..LARGE.watch()
        };
        let watch = async |it: &Client| Watcher::open(it, request.clone()).await;
        let mut watcher = cluster.must(At::Leader, "a watch", watch).await;
        let delete = async |prev_kv| {
            let request = pb::DeleteRangeRequest {
                prev_kv,
                ..LARGE.delete(0..count)
            };
            let call = async |it: &Client| it.delete_range(&request).await;
            cluster.call(At::Leader, "a delete", call).await
        };
        let with_values = delete(true).await;
        delete(false).await.unwrap();
        cluster.assert_refused(with_values, "leave out prev_kv");
        assert_eq!(steps::count(&cluster, At::Leader, LARGE).await, 0);
        cluster.assert_refused(watcher.events(WAIT_TIMEOUT).await, "watch from there");
    });
}

/// A member that has written and read `data_mib` of `keys`, and their number.
fn warm(limit_mib: u64, keys: Keys, data_mib: u64) -> (Cluster, usize) {
    let (cluster, count) = (Cluster::start(&[limit_mib]), keys.count_in(data_mib));
    run(async {
        steps::write(&cluster, keys, 0..count).await;
        read_in_parts(&cluster, keys, count).await;
    });
    (cluster, count as usize)
}

async fn read_in_parts(cluster: &Cluster, keys: Keys, count: u64) {
    for batch in keys.batches(0..count) {
        let limit = (batch.end - batch.start) as i64;
        let found = list(cluster, keys.page(batch.start, limit)).await;
        assert_eq!(found.len() as i64, limit);
    }
}

async fn list(cluster: &Cluster, request: pb::RangeRequest) -> Vec<pb::KeyValue> {
    let call = async |it: &Client| it.range(&request).await;
    cluster.must(At::Leader, "a list", call).await.kvs
}

/// The whole HTTP response to a list of all keys.
fn json_list(addr: SocketAddr, limit: u64) -> io::Result<String> {
    let body = format!(r#"{{"key":"AA==","range_end":"AA==","limit":{limit}}}"#);
    let head = format!("Host: {addr}\r\nContent-Length: {}", body.len());
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    write!(stream, "POST /v3/kv/range HTTP/1.0\r\n{head}\r\n\r\n{body}")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// The number of keys in a part has grown on the small values by the time that the large ones come.
#[test]
#[ignore = "tests/run system"]
fn streamed_list_of_small_and_then_large_values_comes_in_small_parts() {
    let cluster = Cluster::start(&[SMALL_MIB]);
    let (small, large) = (Keys::new(b'a', 10, 300), Keys::new(b'b', 10, 500_000));
    run(async {
        steps::write(&cluster, small, 0..3000).await;
        steps::write(&cluster, large, 0..250).await;
        let client = Client::connect(cluster.members[0].addr).await.unwrap();
        let all = pb::RangeRequest {
            range_end: large.all().range_end,
            ..small.all()
        };
        let path = "/etcdserverpb.KV/RangeStream";
        let parts = client.server_stream::<_, pb::RangeStreamResponse>(path, &all);
        let (mut parts, mut keys) = (parts.await.unwrap(), Vec::new());
        while let Some(part) = parts.next().await.unwrap() {
            let bytes = prost::Message::encoded_len(&part);
            assert!(bytes <= 4 << 20, "a part of {bytes} bytes");
            let kvs = part.range_response.unwrap().kvs;
            keys.extend(kvs.iter().map(|it| it.key.to_vec()));
        }
        let written = (0..3000).map(|it| small.key(it));
        assert!(written.chain((0..250).map(|it| large.key(it))).eq(keys));
    });
}
