//! Responses, errors and cancellation, tested with a real HTTP/2 client.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;

use crate::grpc::{Code, Limits, Method};
use crate::testing::*;

mod bounds;
mod gzip;
mod pages;
mod time;

fn server() -> Server {
    Server::new(Limits::default())
}

#[test]
fn a_unary_call_is_answered_with_data_and_trailers() {
    run(async {
        let server = server();
        let client = server.client().await;
        let answer = call(&client, RANGE, &[], framed(b"hello")).await.unwrap();
        assert_eq!(answer.http, 200);
        assert_eq!(answer.headers["content-type"], "application/grpc");
        assert!(!answer.headers.contains_key("grpc-status"));
        assert_eq!(answer.message(), "hello");
        assert_eq!(answer.status(), ("0", ""));
        let counters = server.node.counters.method(Method::KvRange);
        assert_eq!(counters.started.get(), 1);
        assert_eq!(counters.handled(Code::Ok), 1);
        assert_eq!((counters.received.get(), counters.sent.get()), (1, 1));
    });
}

#[test]
fn concurrent_calls_get_their_own_responses() {
    run(async {
        let server = server();
        let client = server.client().await;
        let mut calls = Vec::new();
        for i in 0..300usize {
            let (client, n) = (client.clone(), i * i % 70_001);
            calls.push(tokio::task::spawn_local(async move {
                let text = n.to_string();
                let answer = call(&client, PUT, &[], framed(text.as_bytes()))
                    .await
                    .unwrap();
                assert_eq!(answer.message().len(), n);
                assert_eq!(answer.status(), ("0", ""));
            }));
        }
        for call in calls {
            call.await.unwrap();
        }
        assert_eq!(
            server.node.counters.method(Method::KvPut).handled(Code::Ok),
            300
        );
    });
}

#[test]
fn rejections_are_trailers_only_as_in_grpc_go() {
    run(async {
        let server = server();
        let client = server.client().await;
        let refused = |path: &'static str, headers: &'static [(&str, &str)], body: Bytes| {
            let client = client.clone();
            async move { call(&client, path, headers, body).await.unwrap() }
        };
        let answer = refused("/etcdserverpb.KV/Nope", &[], framed(b"")).await;
        let text = "unknown method Nope for service etcdserverpb.KV";
        assert_eq!((answer.http.as_u16(), answer.status()), (200, ("12", text)));

        let answer = refused(RANGE, &[("content-type", "text/plain")], framed(b"")).await;
        let text = "invalid gRPC request content-type \"text/plain\"";
        assert_eq!((answer.http.as_u16(), answer.status()), (415, ("3", text)));

        let answer = refused(RANGE, &[("grpc-encoding", "br")], framed(b"")).await;
        let text = "grpc: Decompressor is not installed for grpc-encoding \"br\"";
        assert_eq!(answer.status(), ("12", text));
        assert_eq!(answer.headers["grpc-accept-encoding"], "gzip");

        let answer = refused(COMPACT, &[], framed(b"")).await;
        let text = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(answer.status(), ("11", text));
        assert!(answer.trailers.is_empty() && answer.body.is_empty());

        assert_eq!(refused(RANGE, &[], Bytes::new()).await.status().0, "13");
        let two = [framed(b"a"), framed(b"b")].concat();
        assert_eq!(refused(RANGE, &[], two.into()).await.status().0, "13");
        let cut = framed(b"hello").slice(..7);
        assert_eq!(
            refused(RANGE, &[], cut).await.status(),
            ("13", "unexpected EOF")
        );
    });
}

#[test]
fn oversized_message_fails_only_its_call() {
    run(async {
        let server = server();
        let client = server.client().await;
        let big = framed(&vec![0; (2 << 20) + 1]);
        let answer = call(&client, RANGE, &[], big).await.unwrap();
        let text = "grpc: received message larger than max (2097153 vs. 2097152)";
        assert_eq!(answer.status(), ("8", text));
        let largest = framed(&vec![7; 2 << 20]);
        let answer = call(&client, RANGE, &[], largest).await.unwrap();
        assert_eq!(answer.message().len(), 2 << 20);
    });
}

#[test]
fn deadline_cancels_call() {
    run(async {
        let server = server();
        let client = server.client().await;
        let begun = tokio::time::Instant::now();
        let limit = [("grpc-timeout", "250m")];
        let answer = call(&client, TXN, &limit, framed(b"")).await.unwrap();
        assert_eq!(answer.status(), ("4", "context deadline exceeded"));
        assert!(begun.elapsed() >= Duration::from_millis(250));
        assert!(begun.elapsed() < Duration::from_secs(1));
        assert_eq!((server.seen.open.get(), server.seen.dropped.get()), (0, 1));
        let counters = server.node.counters.method(Method::KvTxn);
        assert_eq!(counters.handled(Code::DeadlineExceeded), 1);
    });
}

#[test]
fn cancelling_a_call_drops_its_work() {
    run(async {
        let server = server();
        let mut client = server.client().await;
        for path in [TXN, KEEP_ALIVE] {
            let (response, mut send) = client.send_request(request(path, &[]), false).unwrap();
            send.send_data(framed(b""), path == TXN).unwrap();
            settle().await;
            assert_eq!(server.seen.open.get(), 1, "{path}");
            send.send_reset(h2::Reason::CANCEL);
            drop(response);
            settle().await;
            assert_eq!(server.seen.open.get(), 0, "{path}");
        }
        assert_eq!(server.seen.dropped.get(), 2);
        assert_eq!(
            server
                .node
                .counters
                .method(Method::KvTxn)
                .handled(Code::Canceled),
            1
        );
    });
}

#[test]
fn closing_connection_cancels_its_calls() {
    run(async {
        let server = server();
        let (io, ended) = server.connect();
        let (mut send, connection) = h2::client::handshake(io).await.unwrap();
        let driver = tokio::task::spawn_local(connection);
        let mut kept = Vec::new();
        for _ in 0..10 {
            let (response, mut body) = send.send_request(request(TXN, &[]), false).unwrap();
            body.send_data(framed(b""), true).unwrap();
            kept.push(response);
        }
        settle().await;
        assert_eq!(server.seen.open.get(), 10);
        assert_eq!(server.node.counters.method(Method::KvTxn).open(), 10);
        driver.abort();
        let _ = ended.await.unwrap();
        assert_eq!((server.seen.open.get(), server.seen.dropped.get()), (0, 10));
        let counters = server.node.counters.method(Method::KvTxn);
        assert_eq!((counters.open(), counters.handled(Code::Canceled)), (0, 10));
    });
}

#[test]
fn a_bidirectional_stream_echoes_until_the_client_ends_it() {
    run(async {
        let server = server();
        let mut client = server.client().await;
        let (response, mut send) = client.send_request(request(WATCH, &[]), false).unwrap();
        send.send_data(framed(b"one"), false).unwrap();
        let mut body = response.await.unwrap().into_body();
        assert_eq!(body.data().await.unwrap().unwrap(), framed(b"one"));
        // Two messages in one frame, and one in two.
        let both = [framed(b"two"), framed(b"three")].concat();
        let (first, second) = both.split_at(10);
        send.send_data(Bytes::copy_from_slice(first), false)
            .unwrap();
        assert_eq!(body.data().await.unwrap().unwrap(), framed(b"two"));
        send.send_data(Bytes::copy_from_slice(second), true)
            .unwrap();
        assert_eq!(body.data().await.unwrap().unwrap(), framed(b"three"));
        assert!(body.data().await.is_none());
        let trailers = body.trailers().await.unwrap().unwrap();
        assert_eq!(trailers["grpc-status"], "0");
        let counters = server.node.counters.method(Method::Watch);
        assert_eq!((counters.received.get(), counters.sent.get()), (3, 3));
    });
}

const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
    out
}

/// Appends an HPACK literal field without indexing.
fn literal(block: &mut Vec<u8>, name: &str, value: &str) {
    block.push(0);
    for text in [name, value] {
        let mut len = text.len();
        if len < 127 {
            block.push(len as u8);
        } else {
            block.push(127);
            len -= 127;
            while len >= 128 {
                block.push(len as u8 | 128);
                len >>= 7;
            }
            block.push(len as u8);
        }
        block.extend(text.bytes());
    }
}
