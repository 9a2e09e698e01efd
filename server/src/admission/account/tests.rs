//! Responses that wait for their client, or exceed their promise.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use engine::request::budget::{Caller, Demand};

use crate::admission::{CallKind, Returns};
use crate::grpc::{Code, Inbound, Limits, Metadata, Method, Outbound, Reply, Service, Status};
use crate::testing::*;

/// Size of each response, in bytes.
const ANSWER: usize = 1 << 20;

/// Responds after 10 ms: with an unusually large value if the request is empty, or else with that.
struct Large;

impl crate::admission::Cluster for Large {}

impl Service for Large {
    fn classify(&self, method: Method, _: &[u8]) -> CallKind {
        let is_read = method == Method::KvRange;
        CallKind {
            is_read,
            write_operations: None,
            returns: if is_read {
                Returns::Found
            } else {
                Returns::Values
            },
        }
    }

    async fn unary(&self, method: Method, echo: Bytes, _: &Metadata) -> Result<Reply, Status> {
        let demand = Demand::response(usize::from(method == Method::KvRange) * ANSWER);
        let _grant = Caller::current().unwrap().admit(demand, 0).await?;
        tokio::time::sleep(Duration::from_millis(10)).await;
        Ok(Reply::from_pieces([match echo.is_empty() {
            true => Bytes::from(vec![0; ANSWER]),
            false => echo,
        }]))
    }

    async fn stream(&self, _: Method, _: Inbound, _: Outbound, _: &Metadata) -> Result<(), Status> {
        Ok(())
    }
}

#[test]
fn waiting_for_client_is_not_counted_as_slow() {
    run(async {
        let limits = Limits {
            queued_bytes_max: 100_000,
            core_unread_bytes_max: 4 << 20,
            ..Limits::default()
        };
        let server = Server::of(Large, limits);
        let client = server.client().await;
        let mut open = Vec::new();
        for _ in 0..2 {
            let mut ready = client.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(RANGE, &[]), false).unwrap();
            send.send_data(framed(b""), true).unwrap();
            open.push(response);
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let ranges = server.node.counters.method(Method::KvRange);
        assert_eq!(ranges.open(), 1, "one was read and waits");
        for response in open {
            assert_eq!(answer(response).await.unwrap().message().len(), ANSWER);
        }
        assert_eq!(server.node.counters.slow.get(), 0);
    });
}

/// Every write of the burst starts before the first response raises the promise.
#[test]
fn a_burst_of_writes_cannot_queue_more_than_twice_the_budget() {
    const BUDGET: usize = 4 << 20;
    run(async {
        let limits = Limits {
            core_unread_bytes_max: BUDGET,
            ..Limits::default()
        };
        let server = Server::of(Large, limits);
        let client = server.client().await;
        let mut open = Vec::new();
        for _ in 0..50 {
            let mut ready = client.clone().ready().await.unwrap();
            let (response, mut send) = ready.send_request(request(PUT, &[]), false).unwrap();
            send.send_data(framed(b""), true).unwrap();
            open.push(response);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let unread = server.node.admission.responses.unread();
        assert!(unread < 2 * BUDGET + 2 * ANSWER, "{unread} are unread");
        let puts = server.node.counters.method(Method::KvPut);
        assert!(puts.handled(Code::ResourceExhausted) > 0);
        let other = server.client().await;
        let served = call(&other, PUT, &[], framed(b"")).await.unwrap();
        assert_eq!(served.message().len(), ANSWER);
        drop(open);
    });
}

#[test]
fn large_values_that_one_connection_gets_back_throttle_no_other() {
    run(async {
        let server = Server::of(Large, Limits::default());
        let (loser, other) = (server.client().await, server.client().await);
        call(&loser, PUT, &[], framed(b"")).await.unwrap();
        let began = tokio::time::Instant::now();
        let updates = (0..100).map(|_| call(&other, PUT, &[], framed(b"small")));
        futures::future::try_join_all(updates).await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(15));
    });
}
