//! Simulated nodes whose disk is full temporarily or at startup.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::{PutRequest, RangeRequest};
use tests::sim::node::Shape;
use tests::sim::tasks::{self, spawn};
use tests::sim::world::World;

use super::{step_until, two_cores};

/// The disk fills up and is freed again: no acknowledged write is lost, no request hangs, and the
/// node accepts puts again without a restart.
#[test]
#[ignore = "tests/run system"]
fn temporary_full_disk_loses_and_hangs_nothing() {
    let mut refused = 0;
    for seed in 0..48 {
        refused += full_for_a_while(seed);
    }
    assert!(refused > 50, "{refused} refusals prove little");
}

fn full_for_a_while(seed: u64) -> usize {
    let mut world = World::new(seed);
    let shape = Shape {
        shards: Some(1 + seed as u16 % 3),
        segment_bytes: 64 << 10,
        durable_writes: seed.is_multiple_of(2),
        checkpoint_bytes: 128 << 10,
        seal_bytes: 16 << 10,
        staged_bytes_max: 96 << 10,
        ..two_cores()
    };
    let cores = world.boot(shape).unwrap();
    world.disk.set_free_bytes(600_000 + 10_000 * (seed % 24));
    let told = Rc::new(RefCell::new((BTreeSet::new(), 0, 0)));
    for client in 0..4 {
        let (core, told) = (cores[client % 2].clone(), told.clone());
        drop(spawn(async move {
            for n in 0..80 {
                let key = format!("{client}/{n}");
                match core.writes.put(&sized_put(&key, 4096)).await {
                    Ok(_) => drop(told.borrow_mut().0.insert(key)),
                    Err(error) => {
                        assert_eq!(error, Error::NoSpace);
                        told.borrow_mut().1 += 1;
                    }
                }
                if n % 20 == 7 {
                    // These may fail for lack of space, but must not hang.
                    let _ = core.maintenance.defragment().await;
                    let at = core.revision();
                    let _ = core.maintenance.compact(at, true, None).await;
                }
            }
            told.borrow_mut().2 += 1;
        }));
    }
    let hour_ns = 3_600_000_000_000;
    let until = |done: &dyn Fn() -> bool, what: &str| {
        let limit_ns = world.executor.now_ns() + hour_ns;
        while !done() {
            assert!(
                world.executor.step(&|| world.disk.step()),
                "{what}: it goes on"
            );
            let stopped = cores.iter().find_map(|core| core.context().stopped());
            assert_eq!(stopped, None, "seed {seed}: {what}");
            assert!(world.executor.now_ns() < limit_ns, "seed {seed}: {what}");
        }
    };
    until(&|| told.borrow().2 == 4, "clients of a full disk");
    world.disk.set_free_bytes(1 << 30);
    let space = cores[0].context().space.clone();
    until(&|| !space.is_full(), "there is room again");
    let after = spawn({
        let (core, keys) = (cores[0].clone(), told.borrow().0.clone());
        async move {
            // Another shard may still be about to report the full disk.
            let mut put = Err(Error::NoSpace);
            while put == Err(Error::NoSpace) {
                for (member, kind) in core.maintenance.alarms().await.unwrap() {
                    core.maintenance
                        .set_alarm(kind, member, false)
                        .await
                        .unwrap();
                }
                put = core.writes.put(&sized_put("after", 10)).await.map(drop);
                tasks::sleep(std::time::Duration::from_millis(100)).await;
            }
            put.unwrap();
            core.maintenance.defragment().await.unwrap();
            let count = async |range| {
                let found = core.reads.range(&RangeRequest::all(range)).await;
                found.unwrap().count as usize
            };
            assert_eq!(count(KeyRange::From("0".into())).await, keys.len() + 1);
            for key in keys {
                assert_eq!(count(KeyRange::One(key.clone().into())).await, 1, "{key}");
            }
        }
    });
    until(&|| after.take().is_some(), "as before");
    told.borrow().1
}

fn sized_put(key: &str, bytes: usize) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: vec![b'v'; bytes].into(),
        ..PutRequest::default()
    }
}

/// Each start opens a segment per log, using the reserve if needed. No log may preallocate later
/// segments in space that another log needs.
#[test]
#[ignore = "tests/run release"]
fn repeated_restarts_succeed_on_full_disk() {
    for seed in 0..60 {
        start_full(seed);
    }
}

fn start_full(seed: u64) {
    let mut world = World::new(seed);
    let shape = Shape {
        segment_bytes: 16 << 10,
        checkpoint_bytes: 64 << 10,
        seal_bytes: 8 << 10,
        staged_bytes_max: 32 << 10,
        // One segment per log, and for each shard a page plus the staging limit.
        reserve_bytes: 384 << 10,
        ..two_cores()
    };
    let cores = world.boot_unaudited(shape).unwrap();
    world.disk.set_free_bytes(600_000 + 4096 * (seed % 50));
    let filling = spawn({
        let core = cores[0].clone();
        async move {
            let mut taken = 0;
            while core
                .writes
                .put(&sized_put(&format!("{taken}"), 4096))
                .await
                .is_ok()
            {
                taken += 1;
            }
            taken
        }
    });
    let taken = Cell::new(None);
    step_until(&mut world, || {
        taken.set(filling.take());
        taken.get().is_some()
    });
    let taken: u64 = taken.get().unwrap();
    assert!(taken > 10, "seed {seed}: {taken} puts prove little");
    for start in 0..6 {
        world.kill();
        if let Err(end) = world.boot_unaudited(shape) {
            panic!("seed {seed}, start {start}: {end:?}");
        }
    }
}
