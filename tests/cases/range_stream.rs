//! Streamed ranges and historical watches: etcd and Stoa must return the same data in the same
//! number of messages.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use testkit::client::{Client, Status, create, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Target};

/// Returns the messages of a streamed range, and the error that ended it, if any.
async fn parts(
    client: &Client,
    request: &pb::RangeRequest,
) -> (Vec<pb::RangeResponse>, Option<Status>) {
    let path = "/etcdserverpb.KV/RangeStream";
    let stream = client.server_stream::<_, pb::RangeStreamResponse>(path, request);
    let mut stream = stream.await.unwrap();
    let mut parts = Vec::new();
    loop {
        match stream.next_within(WAIT_TIMEOUT).await {
            Ok(Some(part)) => parts.push(part.range_response.unwrap()),
            end => return (parts, end.err()),
        }
    }
}

/// Describes the [`parts`], without cluster-specific fields.
async fn streamed(client: &Client, request: &pb::RangeRequest) -> Vec<String> {
    let describe = |part: &pb::RangeResponse| {
        let header = part.header.as_ref().map(|header| header.revision);
        let has_term = part.header.is_some_and(|header| header.raft_term > 0);
        let pair = |kv: &pb::KeyValue| {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            format!("{key}@{}:{}", kv.mod_revision, kv.value.len())
        };
        let kvs: Vec<String> = part.kvs.iter().map(pair).collect();
        let (more, count) = (part.more, part.count);
        format!("{kvs:?} more {more} of {count} at {header:?} {has_term}")
    };
    let (parts, error) = parts(client, request).await;
    let error = error.map(|it| it.to_string());
    parts.iter().map(describe).chain(error).collect()
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(b"k"),
        range_end: Bytes::from_static(b"l"),
        ..Default::default()
    }
}

fn requests() -> Vec<pb::RangeRequest> {
    let base = all_keys();
    let mut all = Vec::new();
    for sort_order in 0..=3 {
        for sort_target in 0..=5 {
            for limit in [0, 1, 10, 11, 33, 200] {
                all.push(pb::RangeRequest {
                    sort_order,
                    sort_target,
                    limit,
                    ..base.clone()
                });
            }
        }
    }
    for limit in [0, 1, 15] {
        for (keys_only, count_only) in [(true, false), (false, true), (true, true)] {
            for revision in [0, 5, 1_000_000] {
                all.push(pb::RangeRequest {
                    limit,
                    keys_only,
                    count_only,
                    revision,
                    ..base.clone()
                });
            }
        }
    }
    for (min_mod_revision, max_create_revision) in [(3, 0), (0, 9), (3, 9)] {
        for sort_target in [0, 2] {
            all.push(pb::RangeRequest {
                min_mod_revision,
                max_create_revision,
                sort_target,
                ..base.clone()
            });
        }
    }
    let odd = |key: &'static [u8], range_end: &'static [u8]| pb::RangeRequest {
        key: Bytes::from_static(key),
        range_end: Bytes::from_static(range_end),
        ..Default::default()
    };
    let revision = |revision| pb::RangeRequest {
        revision,
        ..base.clone()
    };
    all.extend([
        odd(b"", b""),
        odd(b"k005", b""),
        odd(b"none", b""),
        odd(b"k", b"\0"),
        odd(b"\0", b"\0"),
        odd(b"l", b"k"),
        revision(1),
        revision(2),
        revision(60),
        pb::RangeRequest {
            serializable: true,
            ..base
        },
    ]);
    all
}

/// The answers of a server with 90 keys, some of them written twice, compacted at 3.
fn answers(kind: Kind) -> Vec<Vec<String>> {
    let target = Target::start(kind, &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..120 {
            let key = format!("k{:03}", n * 37 % 90);
            client.put_pair(key, vec![b'v'; n * 100]).await.unwrap();
        }
        client.compact_at(3, true).await.unwrap();
        let mut answers = Vec::new();
        for request in requests() {
            answers.push(streamed(&client, &request).await);
        }
        answers
    })
}

/// Normalizes the order within each part of a response.
fn unordered(parts: &[String]) -> Vec<Vec<String>> {
    let words = |part: &String| {
        part.split([' ', '[', ']', ','])
            .map(str::to_owned)
            .collect()
    };
    let mut parts: Vec<Vec<String>> = parts.iter().map(words).collect();
    parts.iter_mut().for_each(|part| part.sort_unstable());
    parts
}

#[test]
#[ignore = "tests/run compat"]
fn streamed_ranges_match_etcd() {
    let etcd = answers(Kind::Etcd);
    for shards in [1, 3] {
        let stoa = answers(Kind::Stoa(shards));
        let stoa_by_key = stoa.clone();
        for ((request, etcd), stoa) in requests().iter().zip(&etcd).zip(&stoa) {
            let is_target_alone = request.sort_order == 0 && (1..5).contains(&request.sort_target);
            let has_more = etcd.len() > 1 || etcd[0].contains("more true");
            if is_target_alone && has_more {
                // Each part is sorted separately. etcd truncates a sorted part and resumes after
                // its last key, so keys repeat; Stoa returns each key once.
                let mut plain = requests().into_iter().zip(&stoa_by_key);
                let same = |other: &pb::RangeRequest| {
                    let sort_target = 0;
                    *other
                        == pb::RangeRequest {
                            sort_target,
                            ..request.clone()
                        }
                };
                let (_, want) = plain.find(|(other, _)| same(other)).unwrap();
                assert_eq!(unordered(stoa), unordered(want), "{request:?}");
                continue;
            }
            assert_eq!(stoa, etcd, "{request:?}");
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn parts_add_up_to_the_unary_response() {
    let target = Target::start(Kind::Stoa(3), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..300 {
            let put = client.put_pair(format!("k{n:03}"), vec![b'v'; n]);
            put.await.unwrap();
        }
        for limit in [0, 1, 77, 300, 1000] {
            let request = pb::RangeRequest {
                limit,
                ..all_keys()
            };
            let whole = client.range(&request).await.unwrap();
            let (parts, error) = parts(&client, &request).await;
            assert_eq!(error, None);
            let kvs = Vec::from_iter(parts.iter().flat_map(|part| part.kvs.clone()));
            assert!(kvs == whole.kvs, "limit {limit}: {} pairs", kvs.len());
            let totals = |it: &pb::RangeResponse| (it.count, it.more, it.header.unwrap().revision);
            assert_eq!(totals(parts.last().unwrap()), totals(&whole));
        }
    });
}

/// Watches the history of ten large values. Returns each response's event count and fragment flag.
fn history(kind: Kind, fragment: bool) -> Vec<(usize, bool)> {
    let target = Target::start(kind, &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let value = vec![b'v'; 1 << 20];
        for n in 0..10 {
            client
                .put_pair(format!("k{n}"), value.clone())
                .await
                .unwrap();
        }
        let (mut requests, mut responses) = client.watch().await.unwrap();
        let request = pb::WatchCreateRequest {
            key: Bytes::from_static(b"k"),
            range_end: Bytes::from_static(b"l"),
            start_revision: 2,
            fragment,
            ..Default::default()
        };
        requests.send(&create(request)).unwrap();
        let mut told = Vec::new();
        while told.iter().map(|(events, _)| events).sum::<usize>() < 10 {
            let response = responses.next_within(WAIT_TIMEOUT).await.unwrap().unwrap();
            if !response.created {
                told.push((response.events.len(), response.fragment));
            }
        }
        told
    })
}

#[test]
#[ignore = "tests/run compat"]
fn watch_history_batching_matches_etcd() {
    for fragment in [false, true] {
        let etcd = history(Kind::Etcd, fragment);
        // etcd does not fragment a response that is ready before it sends `created`.
        let etcd = match fragment && etcd == [(10, false)] {
            true => (0..10).map(|n| (1, n < 9)).collect(),
            false => etcd,
        };
        for shards in [1, 3] {
            let stoa = history(Kind::Stoa(shards), fragment);
            assert_eq!(stoa, etcd, "fragments {fragment}");
        }
    }
}
