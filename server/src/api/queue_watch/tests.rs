//! The order in which waiters wake as keys are created and deleted.
#![allow(clippy::unwrap_used)]

use engine::event::{KeyValue, Previous};
use engine::ids::Revision;

use super::*;

type Told = oneshot::Receiver<Result<Turn, Ended>>;

fn event(key: &str, main: i64, delete: bool) -> Event {
    let kv = KeyValue {
        key: Bytes::copy_from_slice(key.as_bytes()),
        create_revision: if delete { 0 } else { main },
        mod_revision: main,
        version: 1,
        ..KeyValue::default()
    };
    Event {
        revision: Revision::new(main, 0),
        kv,
        delete,
        prev: Previous::Unknown,
    }
}

fn put(key: &str, main: i64) -> Event {
    event(key, main, false)
}

fn gone(key: &str, main: i64) -> Event {
    event(key, main, true)
}

fn join(queue: &mut QueueWatch, created: i64) -> Told {
    let (tell, told) = oneshot::channel();
    queue.join(created, tell);
    told
}

fn turn(told: &mut Told) -> Option<Turn> {
    told.try_recv().unwrap().map(Result::unwrap)
}

fn begun(through: i64, keys: &[(&'static str, i64)]) -> QueueWatch {
    let mut queue = QueueWatch::default();
    let keys = keys
        .iter()
        .map(|(key, at)| (Bytes::from_static(key.as_bytes()), *at));
    queue.begin(through, keys);
    queue
}

#[test]
fn waiters_acquire_in_fifo_order() {
    let mut queue = begun(5, &[("a", 3), ("b", 5)]);
    let mut second = join(&mut queue, 5);
    let mut first = join(&mut queue, 3);
    assert_eq!(
        (turn(&mut first), turn(&mut second)),
        (Some(Turn::Waited), None)
    );
    // This waiter joins before the cache has seen its key.
    let mut third = join(&mut queue, 6);
    assert_eq!(turn(&mut third), None);
    queue.take(&[put("c", 6), gone("a", 7)]);
    assert_eq!(
        (turn(&mut second), turn(&mut third)),
        (Some(Turn::Waited), None)
    );
    queue.take(&[gone("b", 9)]);
    assert_eq!(turn(&mut third), Some(Turn::Waited));
    assert!(queue.waiting.is_empty());
}

#[test]
fn first_waiter_acquires_immediately() {
    let mut queue = begun(5, &[("a", 5)]);
    let mut first = join(&mut queue, 5);
    assert_eq!(turn(&mut first), Some(Turn::AtOnce));
    let mut later = join(&mut queue, 8);
    // One batch, in which the predecessor is gone before revision 8.
    queue.take(&[gone("a", 7), put("b", 8), put("c", 9)]);
    assert_eq!(turn(&mut later), Some(Turn::AtOnce));
}

#[test]
fn recreated_key_moves_to_back() {
    let mut queue = begun(5, &[("a", 3), ("b", 4)]);
    let mut second = join(&mut queue, 4);
    queue.take(&[put("a", 6)]);
    assert_eq!(turn(&mut second), Some(Turn::Waited));
    let mut anew = join(&mut queue, 6);
    assert_eq!(turn(&mut anew), None);
    queue.take(&[gone("b", 7)]);
    assert_eq!(turn(&mut anew), Some(Turn::Waited));
}

#[test]
fn cancelled_waiter_leaves_nothing() {
    let mut queue = begun(5, &[("a", 3), ("b", 4)]);
    drop(join(&mut queue, 4));
    assert_eq!(queue.waiting.len(), 1);
    queue.drop_cancelled(4);
    assert!(queue.waiting.is_empty());
    queue.take(&[gone("b", 6)]);
    assert_eq!((queue.keys.len(), queue.order.len()), (1, 1));
}

#[test]
fn waiter_with_deleted_key_wakes_after_predecessors() {
    let mut queue = begun(5, &[("a", 3), ("b", 4)]);
    let mut second = join(&mut queue, 4);
    queue.take(&[gone("b", 6)]);
    assert_eq!(turn(&mut second), None);
    queue.take(&[gone("a", 7)]);
    assert_eq!(turn(&mut second), Some(Turn::Waited));
}
