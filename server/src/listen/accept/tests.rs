//! Connection limits, accept failures and draining.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;

use tokio::io::DuplexStream;
use tokio::sync::mpsc;

use super::*;
use crate::grpc::Limits;
use crate::grpc::context::Node;
use crate::net::slots::ConnectionSlots;
use crate::testing::{self, *};

struct Queue(RefCell<mpsc::Receiver<io::Result<DuplexStream>>>);

impl Listen for Queue {
    type Io = DuplexStream;

    async fn accept(&self) -> io::Result<(DuplexStream, Option<SocketAddr>)> {
        let next = poll_fn(|cx| self.0.borrow_mut().poll_recv(cx)).await;
        match next {
            Some(result) => result.map(|io| (io, None)),
            None => std::future::pending().await,
        }
    }
}

struct Local;

impl Spawn for Local {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        tokio::task::spawn_local(task);
    }
}

#[test]
fn accept_loop_limits_survives_errors_and_drains() {
    testing::run(async {
        let (sender, receiver) = mpsc::channel(8);
        let node = Node::new(MockService::default(), TestTime::new(), Limits::default());
        let drain = Drain::new();
        let front = front(&node, &drain, ConnectionSlots::new(2));
        let serving = tokio::task::spawn_local(async move {
            serve(&Queue(RefCell::new(receiver)), front, &Local).await;
        });
        let connect = || {
            let (near, far) = tokio::io::duplex(1 << 16);
            sender.try_send(Ok(far)).unwrap();
            near
        };
        let first = client(connect()).await;
        sender.try_send(Err(io::ErrorKind::Other.into())).unwrap();
        let second = client(connect()).await;
        for client in [&first, &second] {
            let answer = call(client, RANGE, &[], framed(b"x")).await.unwrap();
            assert_eq!(answer.message(), "x");
        }
        let refused = client(connect()).await;
        assert!(call(&refused, RANGE, &[], framed(b"x")).await.is_err());
        assert_eq!(node.counters.connections_refused.get(), 1);
        assert_eq!(node.counters.connections.get(), 2);

        drain.begin();
        serving.await.unwrap();
        settle().await;
        assert_eq!(node.counters.connections.get(), 0);
        assert!(call(&first, RANGE, &[], framed(b"x")).await.is_err());
    });
}

#[test]
fn silent_connection_is_evicted_when_full() {
    testing::run(async {
        let (sender, receiver) = mpsc::channel(8);
        let node = Node::new(MockService::default(), TestTime::new(), Limits::default());
        let room = ConnectionSlots::new(2);
        let front = front(&node, &Drain::new(), room.clone());
        tokio::task::spawn_local(async move {
            serve(&Queue(RefCell::new(receiver)), front, &Local).await;
        });
        let connect = || {
            let (near, far) = tokio::io::duplex(1 << 16);
            sender.try_send(Ok(far)).unwrap();
            near
        };
        let _silent = [connect(), connect()];
        settle().await;
        assert_eq!(room.taken(), 2);
        let mut clients = Vec::new();
        for _ in 0..2 {
            clients.push(client(connect()).await);
            let answer = call(clients.last().unwrap(), RANGE, &[], framed(b"x")).await;
            assert_eq!(answer.unwrap().message(), "x");
            assert_eq!(room.taken(), 2);
        }
        assert_eq!(node.counters.connections_refused.get(), 0);
        // With no silent connection left to evict, a new one is refused.
        let late = client(connect()).await;
        assert!(call(&late, RANGE, &[], framed(b"x")).await.is_err());
        assert_eq!(node.counters.connections_refused.get(), 1);
        for client in &clients {
            let answer = call(client, RANGE, &[], framed(b"x")).await.unwrap();
            assert_eq!(answer.message(), "x");
        }
    });
}
