//! Tests of reconnecting after the server goes down.
#![allow(clippy::unwrap_used)]

use tokio::net::TcpListener;
use tokio::task::{LocalSet, yield_now};

use super::*;

async fn slot_of(listener: &TcpListener) -> Rc<Slot> {
    let endpoints = vec![listener.local_addr().unwrap().to_string()];
    let options = Options {
        endpoints,
        ..Options::default()
    };
    Slot::open(&options, 0).await.unwrap()
}

/// Operations that queue up while the server is down must not each make their own connection
/// attempt in turn.
#[tokio::test]
async fn waiters_share_one_failed_connect() {
    let test = async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let slot = slot_of(&listener).await;
        drop(listener.accept().await.unwrap());
        drop(listener);
        while slot.usable().is_some() {
            yield_now().await;
        }
        let before = slot.number.get();
        let waiting = (0..20).map(|_| slot.channel());
        let told = futures::future::join_all(waiting).await;
        assert!(told.iter().all(|told| {
            let status = told.as_ref().err();
            status.is_some_and(|status| status.code == Status::UNAVAILABLE)
        }));
        assert_eq!(slot.number.get() - before, 1);
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn reconnects_after_disconnect() {
    let test = async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let slot = slot_of(&listener).await;
        drop(listener.accept().await.unwrap());
        while slot.usable().is_some() {
            yield_now().await;
        }
        assert!(slot.channel().await.is_ok());
        listener.accept().await.unwrap();
    };
    LocalSet::new().run_until(test).await;
}
