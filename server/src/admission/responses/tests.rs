//! Tests of the per-core memory budgets under many clients.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;

use crate::admission::limits::{GIVE_UP_AFTER, HEAVY_MIN};
use crate::grpc::Limits;
use crate::testing::*;

/// Size of each large response, in bytes.
const ANSWER: usize = 5_000_000;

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
        assert!((1..=HEAVY_MIN).contains(&most), "{most} at once");
        let unread = server.node.admission.responses.unread();
        assert!(unread <= (32 << 20) + ANSWER + 100, "{unread}");
        assert_eq!(server.node.admission.responses.reserved(), 0);
        // Once the client reads, it gets every response.
        let reading = kept.into_iter().map(|(response, _)| answer(response));
        let reading: Vec<_> = reading.map(tokio::task::spawn_local).collect();
        for read in reading {
            assert_eq!(read.await.unwrap().unwrap().message().len(), ANSWER);
        }
        a_while().await;
        assert_eq!(
            (
                server.node.admission.responses.unread(),
                server.node.admission.responses.reserved()
            ),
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
        // A quarter of the memory that is left is to spare.
        (server.node.limits.memory).set_limit(5 * MAX as u64 - (2 << 20), 0);
        let mut idle = Vec::new();
        for _ in 0..20 {
            let client = server.client().await;
            idle.push((ask(&client, 10).await, client));
        }
        a_while().await;
        let unread = server.node.admission.responses.unread();
        assert!(unread > MAX / 2, "{unread}");
        let most = MAX + 2 * ANSWER;
        assert!(unread <= most, "{unread} of {most}");
        // Other clients are served although the stalled ones stay connected.
        for _ in 0..3 {
            let client = server.client().await;
            let size = ANSWER.to_string();
            let large = call(&client, LARGE, &[], framed(size.as_bytes()))
                .await
                .unwrap();
            assert_eq!(large.message().len(), ANSWER);
            assert!(server.node.admission.responses.unread() <= most);
        }
        assert!(server.node.admission.responses.given_up.get() > 0);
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
            (
                server.node.admission.responses.unread(),
                server.node.admission.responses.reserved()
            ),
            (0, 0)
        );
    });
}

#[test]
fn slow_client_is_kept_without_pressure() {
    run(async {
        let server = server(4 << 20);
        let client = server.client().await;
        let kept = ask(&client, 1).await;
        tokio::time::sleep(Duration::from_secs(600)).await;
        for (response, _) in kept {
            assert_eq!(answer(response).await.unwrap().message().len(), ANSWER);
        }
        assert_eq!(server.node.admission.responses.given_up.get(), 0);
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
fn unread_streams_take_bounded_memory_and_hold_back_no_other_client() {
    run(async {
        const MAX: usize = 8 << 20;
        let server = server(MAX);
        let (client, mut unread) = (server.client().await, Vec::new());
        // At their own limits, they would have 256 MiB.
        for _ in 0..1000 {
            let mut ready = client.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(SNAPSHOT, &[]), false).unwrap();
            send.send_data(framed(b""), true).unwrap();
            unread.push((response, send));
        }
        a_while().await;
        let responses = &server.node.admission.responses;
        let bytes = responses.unread();
        assert!((MAX..4 * MAX).contains(&bytes), "{bytes} are unread");

        let (other, began) = (server.client().await, tokio::time::Instant::now());
        let small = call(&other, PUT, &[], framed(b"1000")).await.unwrap();
        assert_eq!(small.message().len(), 1000);
        assert!(began.elapsed() < GIVE_UP_AFTER / 10);

        drop((unread, client));
        a_while().await;
        assert_eq!((responses.unread(), server.seen.open.get()), (0, 0));
    });
}
