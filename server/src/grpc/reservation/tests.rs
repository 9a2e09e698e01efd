//! Responses that exceed their reservation.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;

use crate::grpc::{
    Code, Cost, Inbound, Limits, Metadata, Method, Outbound, Reply, Service, Status,
};
use crate::testing::*;

/// Size of each response, in bytes.
const ANSWER: usize = 1 << 20;

/// Responds after 10 ms with an unusually large value.
struct Large;

impl Service for Large {
    fn cost(&self, _: Method, _: &[u8]) -> Cost {
        Cost::Value
    }

    async fn unary(&self, _: Method, _: Bytes, _: &Metadata) -> Result<Reply, Status> {
        tokio::time::sleep(Duration::from_millis(10)).await;
        Ok(Reply::from_pieces([Bytes::from(vec![0; ANSWER])]))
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

/// Every write of the burst starts before the first response corrects the estimate.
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
        let unread = server.node.shared.unread();
        assert!(unread < 2 * BUDGET + 2 * ANSWER, "{unread} are unread");
        let puts = server.node.counters.method(Method::KvPut);
        assert!(puts.handled(Code::ResourceExhausted) > 0);
        let other = server.client().await;
        let served = call(&other, PUT, &[], framed(b"")).await.unwrap();
        assert_eq!(served.message().len(), ANSWER);
        drop(open);
    });
}
