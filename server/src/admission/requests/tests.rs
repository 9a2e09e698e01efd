//! A core's memory for requests, under many clients.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use futures::future::join_all;

use super::*;
use crate::testing::*;

#[test]
fn call_limit_spares_connections_with_few_calls() {
    run(async {
        let server = Server::new(Limits {
            core_calls_max: 1000,
            ..Limits::default()
        });
        let clients = [server.client().await, server.client().await];
        let mut open = Vec::new();
        for (client, calls) in clients.iter().zip([1000, 1000 + OWN_CALLS]) {
            for _ in 0..1100 {
                let mut ready = client.clone().ready().await.unwrap();
                open.push(ready.send_request(request(RANGE, &[]), false).unwrap());
            }
            settle().await;
            let counted = server.node.admission.requests.calls.bytes();
            assert_eq!(counted / CALL_BYTES, calls);
        }
        drop(open);
        settle().await;
        assert_eq!(server.node.admission.requests.calls.bytes(), 0);
    });
}

#[test]
fn largest_partial_holder_is_evicted_first() {
    run(async {
        const MAX: usize = 8 << 20;
        let server = Server::new(Limits {
            core_partial_bytes_max: MAX,
            ..Limits::default()
        });
        let mut open = Vec::new();
        let half = framed(&vec![0; 1 << 20]).slice(..512 << 10);
        let mut most = 0;
        for _ in 0..8 {
            let client = server.client().await;
            for _ in 0..6 {
                let mut ready = client.clone().ready().await.unwrap();
                let (response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
                send.send_data(half.clone(), false).unwrap();
                open.push((response, send));
                settle().await;
                most = most.max(server.node.admission.requests.bytes());
            }
            open.push({
                let mut ready = client.clone().ready().await.unwrap();
                ready.send_request(request(TXN, &[]), false).unwrap()
            });
        }
        assert!(most > MAX / 2, "{most}");
        assert!(most <= MAX + (1 << 20), "{most}");
        // A client that buffers little can still send a complete message.
        let client = server.client().await;
        let whole = framed(&vec![7; 1 << 20]);
        let answer = call(&client, RANGE, &[], whole).await.unwrap();
        assert_eq!(answer.message().len(), 1 << 20);
        drop(open);
        settle().await;
        assert_eq!(server.node.admission.requests.bytes(), 0);
    });
}

#[test]
fn many_small_partial_holders_do_not_block_others() {
    run(async {
        const MAX: usize = 1 << 20;
        let server = Server::new(Limits {
            core_partial_bytes_max: MAX,
            ..Limits::default()
        });
        let part = framed(&vec![0; 64 << 10]).slice(..60_000);
        let others = server.client().await;
        let mut open = Vec::new();
        for _ in 0..50 {
            let client = server.client().await;
            let mut ready = client.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
            send.send_data(part.clone(), false).unwrap();
            open.push((response, send));
            settle().await;
            let whole = framed(&vec![7; 50_000]);
            let small = call(&others, RANGE, &[], whole).await.unwrap();
            assert_eq!(small.status(), ("0", ""));
            let held = server.node.admission.requests.bytes();
            assert!(held <= MAX, "{held} are held");
        }
        // Most small holders survive. A connection that buffers more than any of them is rejected.
        let before = server.node.admission.requests.bytes();
        assert!(before > MAX / 2, "{before} are held");
        let large = framed(&vec![0; MAX]).slice(..MAX / 2);
        let mut ready = others.clone().ready().await.unwrap();
        let (response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
        send.send_data(large, false).unwrap();
        assert_eq!(answer(response).await.unwrap().status().0, "8");
        // It may have displaced one of them while it was still small itself.
        assert!(server.node.admission.requests.bytes() >= before - part.len() - (4 << 10));
    });
}

#[test]
fn waiting_calls_are_evicted_under_pressure() {
    run(async {
        const MAX: usize = 8 << 20;
        let server = Server::new(Limits {
            core_partial_bytes_max: MAX,
            ..Limits::default()
        });
        // Calls that wait for a window that never opens, each with a request of a megabyte.
        let (io, _ended) = server.connect();
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(0);
        let (waiting, connection) = builder.handshake::<_, Bytes>(io).await.unwrap();
        tokio::task::spawn_local(connection);
        let request_bytes = framed(&[&vec![b'0'; 1 << 20][..], b"100000"].concat());
        let mut open = Vec::new();
        for _ in 0..7 {
            let mut ready = waiting.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(LARGE, &[]), false).unwrap();
            send.send_data(request_bytes.clone(), true).unwrap();
            open.push((response, send));
            settle().await;
        }
        let held = server.node.admission.requests.bytes();
        assert!((7 << 20..=MAX).contains(&held), "{held} are held");
        // Another client pushes the core over its budget.
        let client = server.client().await;
        let most = framed(&vec![0; 2 << 20]).slice(..3 << 19);
        let mut ready = client.clone().ready().await.unwrap();
        let (_response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
        send.send_data(most, false).unwrap();
        settle().await;
        let held = server.node.admission.requests.bytes();
        assert!(held <= 2 << 20, "{held} are held");
        for (response, _send) in open {
            let refused = answer(response).await.unwrap();
            assert_eq!(refused.status().0, "8", "the call still waits");
        }
    });
}

/// As grpc-go does, the client sends a frame of each message in turn.
#[test]
fn interleaved_large_requests_wait_for_each_other_and_none_is_refused() {
    run(async {
        let server = Server::new(Limits {
            core_partial_bytes_max: 64 << 20,
            ..Limits::default()
        });
        let (client, message) = (server.client().await, framed(&vec![0; 1_000_000]));
        let send = async |_| {
            let mut ready = client.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(COMPACT, &[]), false).unwrap();
            let mut rest = message.clone();
            while !rest.is_empty() {
                send.reserve_capacity(rest.len().min(16 << 10));
                let Some(Ok(room)) = poll_fn(|cx| send.poll_capacity(cx)).await else {
                    break;
                };
                let frame = rest.split_to(room.min(rest.len()));
                let _ = send.send_data(frame, rest.is_empty());
                tokio::task::yield_now().await;
            }
            answer(response).await.unwrap().status().0.to_owned()
        };
        // The service's own answer is that the revision is compacted.
        assert_eq!(join_all((0..300).map(send)).await, ["11"; 300]);
        let small = call(&client, RANGE, &[], framed(b"x")).await.unwrap();
        assert_eq!(small.message(), "x");
    });
}
