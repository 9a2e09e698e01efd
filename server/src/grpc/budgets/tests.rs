//! Tests of the per-core memory budgets under many clients.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;

use super::Estimate;
use crate::grpc::Limits;
use crate::grpc::limits::{
    GIVE_UP_AFTER, LARGE_BYTES, LARGE_CALLS_MAX, LARGE_FIRST_ESTIMATE_BYTES,
};
use crate::testing::*;

/// Size of each large response, in bytes.
const ANSWER: usize = 3_000_000;

fn server(unread_max: usize) -> Server {
    Server::new(Limits {
        core_unread_bytes_max: unread_max,
        ..Limits::default()
    })
}

type Unread = (h2::client::ResponseFuture, h2::SendStream<Bytes>);

/// Requests `calls` large responses without reading them.
async fn ask(client: &SendRequest<Bytes>, calls: usize) -> Vec<Unread> {
    let mut kept = Vec::new();
    for _ in 0..calls {
        let mut client = client.clone().ready().await.unwrap();
        let (response, mut send) = client.send_request(request(LARGE, &[]), false).unwrap();
        let size = ANSWER.to_string();
        send.send_data(framed(size.as_bytes()), true).unwrap();
        kept.push((response, send));
    }
    kept
}

async fn a_while() {
    tokio::time::sleep(Duration::from_millis(500)).await;
    settle().await;
}

#[test]
fn large_calls_are_admitted_within_unread_budget() {
    run(async {
        let server = server(64 << 20);
        let client = server.client().await;
        let kept = ask(&client, 100).await;
        a_while().await;
        let most = server.seen.most.get();
        assert!((1..=LARGE_CALLS_MAX).contains(&most), "{most} at once");
        let unread = server.node.shared.unread();
        assert!(
            unread <= (4 << 20) + LARGE_CALLS_MAX * (ANSWER + 100),
            "{unread}"
        );
        assert_eq!(server.node.shared.reserved(), 0);
        // Once the client reads, it gets every response.
        let reading = kept.into_iter().map(|(response, _)| answer(response));
        let reading: Vec<_> = reading.map(tokio::task::spawn_local).collect();
        for read in reading {
            assert_eq!(read.await.unwrap().unwrap().message().len(), ANSWER);
        }
        a_while().await;
        assert_eq!(
            (server.node.shared.unread(), server.node.shared.reserved()),
            (0, 0)
        );
    });
}

#[test]
fn large_response_waits_for_client_window() {
    run(async {
        let server = server(64 << 20);
        let (io, _ended) = server.connect();
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(0);
        let (client, mut connection) = builder.handshake::<_, Bytes>(io).await.unwrap();
        connection.set_target_window_size(1 << 20);
        let (opens, opened) = tokio::sync::oneshot::channel::<()>();
        tokio::task::spawn_local(async move {
            tokio::select! {
                _ = &mut connection => return,
                _ = opened => {}
            }
            connection.set_initial_window_size(1 << 20).unwrap();
            let _ = connection.await;
        });
        let kept = ask(&client, 10).await;
        a_while().await;
        assert_eq!(
            server.seen.most.get(),
            0,
            "nothing is read for a closed window"
        );
        // Small calls are not held up.
        let small = call(&client, COMPACT, &[], framed(b"")).await.unwrap();
        assert_eq!(small.status().0, "11");
        opens.send(()).unwrap();
        let reading = kept.into_iter().map(|(response, _)| answer(response));
        let reading: Vec<_> = reading.map(tokio::task::spawn_local).collect();
        for read in reading {
            assert_eq!(read.await.unwrap().unwrap().message().len(), ANSWER);
        }
    });
}

#[test]
fn stalled_clients_are_evicted_under_pressure() {
    run(async {
        const MAX: usize = 20 << 20;
        let server = server(MAX);
        let mut idle = Vec::new();
        for _ in 0..20 {
            let client = server.client().await;
            idle.push((ask(&client, 10).await, client));
        }
        a_while().await;
        let unread = server.node.shared.unread();
        assert!(unread > MAX / 2, "{unread}");
        let most = MAX + LARGE_BYTES / LARGE_FIRST_ESTIMATE_BYTES * 3 * ANSWER;
        assert!(unread <= most, "{unread} of {most}");
        // Other clients are served although the stalled ones stay connected.
        for _ in 0..3 {
            let client = server.client().await;
            let size = ANSWER.to_string();
            let large = call(&client, LARGE, &[], framed(size.as_bytes()))
                .await
                .unwrap();
            assert_eq!(large.message().len(), ANSWER);
            assert!(server.node.shared.unread() <= most);
        }
        assert!(server.node.shared.given_up() > 0);
        // An evicted response is reset with ENHANCE_YOUR_CALM.
        tokio::time::sleep(GIVE_UP_AFTER).await;
        let (kept, _client) = idle.swap_remove(0);
        let mut reasons = Vec::new();
        for (response, _) in kept.into_iter().take(1) {
            if let Err(error) = answer(response).await {
                reasons.push(error.reason());
            }
        }
        assert_eq!(reasons, [Some(h2::Reason::ENHANCE_YOUR_CALM)]);
        drop(idle);
        a_while().await;
        assert_eq!(
            (server.node.shared.unread(), server.node.shared.reserved()),
            (0, 0)
        );
    });
}

#[test]
fn slow_client_is_kept_without_pressure() {
    run(async {
        let server = server(2 << 20);
        let client = server.client().await;
        let kept = ask(&client, 1).await;
        tokio::time::sleep(Duration::from_secs(600)).await;
        for (response, _) in kept {
            assert_eq!(answer(response).await.unwrap().message().len(), ANSWER);
        }
        assert_eq!(server.node.shared.given_up(), 0);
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
                most = most.max(server.node.shared.partial());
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
        assert_eq!(server.node.shared.partial(), 0);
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
            let held = server.node.shared.partial();
            assert!(held <= MAX, "{held} are held");
        }
        // Most small holders survive. A connection that buffers more than any of them is rejected.
        let before = server.node.shared.partial();
        assert!(before > MAX / 2, "{before} are held");
        let large = framed(&vec![0; MAX]).slice(..MAX / 2);
        let mut ready = others.clone().ready().await.unwrap();
        let (response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
        send.send_data(large, false).unwrap();
        assert_eq!(answer(response).await.unwrap().status().0, "8");
        assert_eq!(server.node.shared.partial(), before);
    });
}

#[test]
fn largest_holder_is_found_without_scan() {
    run(async {
        let server = Server::new(Limits {
            core_partial_bytes_max: 8 << 20,
            ..Limits::default()
        });
        let half = framed(&vec![0; 1 << 20]).slice(..100 << 10);
        let mut open = Vec::new();
        let mut calls = 0;
        for _ in 0..100 {
            let client = server.client().await;
            for _ in 0..2 {
                let mut ready = client.clone().ready().await.unwrap();
                let (response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
                send.send_data(half.clone(), false).unwrap();
                open.push((response, send));
                calls += 1;
                settle().await;
            }
        }
        assert!(server.node.shared.partial() > 7 << 20);
        let looks = server.node.shared.holders.looks.get();
        // Each lookup skips at most the requesting connection.
        assert!((1..=calls * 2).contains(&looks), "{looks}");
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
        let request_bytes = framed(&vec![b'0'; 1 << 20]);
        let mut open = Vec::new();
        for _ in 0..7 {
            let mut ready = waiting.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(LARGE, &[]), false).unwrap();
            send.send_data(request_bytes.clone(), true).unwrap();
            open.push((response, send));
            settle().await;
        }
        let held = server.node.shared.partial();
        assert!((7 << 20..=MAX).contains(&held), "{held} are held");
        // Another client pushes the core over its budget.
        let client = server.client().await;
        let most = framed(&vec![0; 2 << 20]).slice(..3 << 19);
        let mut ready = client.clone().ready().await.unwrap();
        let (_response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
        send.send_data(most, false).unwrap();
        settle().await;
        let held = server.node.shared.partial();
        assert!(held <= 2 << 20, "{held} are held");
        for (response, _send) in open {
            let refused = answer(response).await.unwrap();
            assert_eq!(refused.status().0, "8", "the call still waits");
        }
    });
}

#[test]
fn cancelled_waiter_does_not_block_others() {
    run(async {
        let server = server(64 << 20);
        let client = server.client().await;
        let mut kept = Vec::new();
        // One response fills the connection. Many calls wait behind it, and all but the last
        // cancel.
        for n in 0..500 {
            let mut ready = client.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(PUT, &[]), false).unwrap();
            let size = if n == 0 { "5000000" } else { "1" };
            send.send_data(framed(size.as_bytes()), true).unwrap();
            kept.push((response, send));
        }
        a_while().await;
        let (last, _) = kept.pop().unwrap();
        let (first, _) = kept.swap_remove(0);
        for (_, mut send) in kept {
            send.send_reset(h2::Reason::CANCEL);
        }
        settle().await;
        let reading = [first, last].map(|response| tokio::task::spawn_local(answer(response)));
        for (read, size) in reading.into_iter().zip([5_000_000, 1]) {
            let told = tokio::time::timeout(Duration::from_secs(60), read).await;
            let told = told.expect("the call waits for ever").unwrap().unwrap();
            assert_eq!(told.message().len(), size);
        }
    });
}

#[test]
fn an_estimate_rises_at_once_and_falls_slowly() {
    let estimate = Estimate::new(16, 4);
    estimate.learn(80);
    assert_eq!(estimate.get(), 80);
    estimate.learn(0);
    assert_eq!(estimate.get(), 70);
    for _ in 0..100 {
        estimate.learn(0);
    }
    assert!((4..=8).contains(&estimate.get()), "{}", estimate.get());
}
