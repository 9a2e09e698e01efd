//! What the channels promise beyond openraft's own suite: order, hand-over and cancellation.
#![allow(clippy::unwrap_used)]

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use openraft_rt::{
    Mpsc, MpscReceiver as _, MpscSender as _, MpscWeakSender as _, Oneshot, Watch,
    WatchReceiver as _, WatchSender as _,
};

use super::oneshot::Canceled;
use super::*;

fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    std::pin::Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

fn now<F: Future>(future: F) -> F::Output {
    match poll(&mut pin!(future)) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("expected to be ready at once"),
    }
}

#[test]
fn blocked_senders_are_served_fifo() {
    let (tx, mut rx) = LocalMpsc::channel(1);
    now(tx.send(0)).unwrap();
    let mut first = pin!(tx.send(1));
    let mut second = pin!(tx.send(2));
    assert!(poll(&mut first).is_pending() && poll(&mut second).is_pending());
    assert_eq!(rx.try_recv().unwrap(), 0);
    assert!(
        poll(&mut second).is_pending(),
        "the place belongs to the first"
    );
    assert!(
        poll(&mut pin!(tx.send(3))).is_pending(),
        "a newcomer does not jump the queue"
    );
    assert!(poll(&mut first).is_ready());
    assert_eq!(rx.try_recv().unwrap(), 1);
    assert!(poll(&mut second).is_ready());
    assert_eq!(rx.try_recv().unwrap(), 2);
}

#[test]
fn cancelled_sender_yields_its_slot() {
    let (tx, mut rx) = LocalMpsc::channel(1);
    now(tx.send(0)).unwrap();
    let mut first = Box::pin(tx.send(1));
    let mut second = pin!(tx.send(2));
    assert!(poll(&mut first).is_pending() && poll(&mut second).is_pending());
    assert_eq!(rx.try_recv().unwrap(), 0);
    drop(first);
    assert!(poll(&mut second).is_ready());
    assert_eq!(rx.try_recv().unwrap(), 2);
}

#[test]
fn dropping_receiver_drops_queue_and_fails_sends() {
    let (tx, rx) = LocalMpsc::channel(1);
    let (answer, mut waits) = LocalOneshot::channel::<u8>();
    now(tx.send(Some(answer))).ok().unwrap();
    let mut late = pin!(tx.send(None));
    assert!(poll(&mut late).is_pending());
    drop(rx);
    assert_eq!(poll(&mut waits), Poll::Ready(Err(Canceled)));
    assert!(matches!(poll(&mut late), Poll::Ready(Err(_))));
    assert!(now(tx.downgrade().upgrade().unwrap().send(None)).is_err());
}

#[test]
fn watch_reports_change_once_then_close() {
    let (tx, mut rx) = LocalWatch::channel(1);
    assert!(poll(&mut pin!(rx.changed())).is_pending());
    tx.send(2).unwrap();
    tx.send(3).unwrap();
    now(rx.changed()).unwrap();
    assert_eq!(*rx.borrow_watched(), 3);
    assert!(poll(&mut pin!(rx.changed())).is_pending());
    tx.send(4).unwrap();
    drop(tx);
    now(rx.changed()).unwrap();
    assert!(now(rx.changed()).is_err());
}
