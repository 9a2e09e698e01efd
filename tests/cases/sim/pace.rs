//! Backpressure: a request that outpaces the node waits or is rejected atomically.

use std::cell::RefCell;
use std::rc::Rc;

use engine::error::Error;
use engine::node::options::LoadMax;
use engine::request::{Op, PutRequest, TxnRequest};
use tests::sim::node::{self, Shape};
use tests::sim::tasks::spawn;
use tests::sim::world::World;

use super::{step_until, two_cores};

/// Clients that outpace page writes wait instead of being rejected. A shard used to stop responding
/// to writes after its first rejection.
#[test]
fn slow_page_writes_apply_backpressure() {
    let shape = Shape {
        seal_bytes: 1 << 30,
        staged_bytes_max: 96 << 10,
        ..two_cores()
    };
    assert_eq!(refused_of_many_puts(shape, 4096), []);
}

/// Many shards share a log that queues one frame and whose segments hold only a few. A full queue
/// used to be treated as a disk failure.
#[test]
fn slow_wal_applies_backpressure() {
    let shape = Shape {
        shards: Some(8),
        lanes: 1,
        segment_bytes: 24 << 10,
        queue_bytes: 1,
        ..two_cores()
    };
    assert_eq!(refused_of_many_puts(shape, 512), []);
}

/// Returns the errors from 64 clients that send 20 puts each.
fn refused_of_many_puts(shape: Shape, value_bytes: usize) -> Vec<Error> {
    let mut world = World::new(1);
    put_many(&mut world, shape, value_bytes)
}

/// The log may exceed the staging limit: after a change in shard count, on a smaller machine, or if
/// page writes kept up with the log. A shard throttled during replay used to stall forever, so the
/// node never became ready.
#[test]
fn replay_may_exceed_staging_limit() {
    let mut world = World::new(1);
    let refused = put_many(&mut world, two_cores(), 4096);
    assert_eq!(refused, []);
    world.kill();
    let shape = Shape {
        seal_bytes: 1 << 30,
        staged_bytes_max: 96 << 10,
        ..two_cores()
    };
    let (disk, booted) = (world.disk.clone(), Rc::new(RefCell::new(None)));
    let found = booted.clone();
    drop(spawn(async move {
        let cores = node::boot(disk, shape).await.unwrap();
        found.replace(Some(cores[0].revision()));
    }));
    step_until(&mut world, || booted.borrow().is_some());
    assert_eq!(booted.take(), Some(1 + 64 * 20));
}

/// As [`refused_of_many_puts`], in the caller's world.
fn put_many(world: &mut World, shape: Shape, value_bytes: usize) -> Vec<Error> {
    let cores = world.boot(shape).unwrap();
    let answers = Rc::new(RefCell::new(Vec::new()));
    for client in 0..64 {
        let (core, answers) = (cores[client % 2].clone(), answers.clone());
        drop(spawn(async move {
            for n in 0..20 {
                let put = PutRequest {
                    key: format!("{client}/{n}").into(),
                    value: vec![b'v'; value_bytes].into(),
                    ..PutRequest::default()
                };
                let answer = core.writes.put(&put).await;
                answers.borrow_mut().push(answer.map(|_| ()));
            }
            let answer = core.leases.grant(0, 100, None).await;
            answers.borrow_mut().push(answer.map(|_| ()));
        }));
    }
    step_until(world, || answers.borrow().len() == 64 * 21);
    answers.take().into_iter().filter_map(Result::err).collect()
}

/// A tiny per-core load limit rejects many requests, but never part of a multi-shard operation.
/// That used to take a revision and lose its parts, after which nothing settled.
#[test]
fn overload_rejects_whole_requests_only() {
    let mut world = World::new(1);
    let load_max = Some(LoadMax {
        requests: 8,
        bytes: 1 << 10,
    });
    let cores = world
        .boot(Shape {
            shards: Some(6),
            load_max,
            ..two_cores()
        })
        .unwrap();
    let answers = Rc::new(RefCell::new(Vec::new()));
    for client in 0..32 {
        let (core, answers) = (cores[client % 2].clone(), answers.clone());
        drop(spawn(async move {
            for n in 0..20 {
                let put = |key: usize| {
                    Op::Put(PutRequest {
                        key: format!("{client}/{n}/{key}").into(),
                        value: "v".into(),
                        ..PutRequest::default()
                    })
                };
                let txn = TxnRequest {
                    success: (0..n % 3 + 1).map(put).collect(),
                    ..TxnRequest::default()
                };
                let answer = core.writes.txn(txn).await.map(|_| ());
                answers.borrow_mut().push(answer);
            }
        }));
    }
    step_until(&mut world, || answers.borrow().len() == 32 * 20);
    let answers = answers.take();
    let is_refusal = |answer: &&Result<(), Error>| **answer == Err(Error::TooManyRequests);
    let refused = answers.iter().filter(is_refusal).count();
    let taken = answers.iter().filter(|answer| answer.is_ok()).count();
    assert!(
        refused > 100 && taken > 10,
        "{refused} refused, {taken} taken"
    );
    assert_eq!(refused + taken, answers.len(), "{answers:?}");
}
