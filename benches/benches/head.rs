//! Benchmarks change evaluation on a shard with 100,000 keys (`engine/src/node/shard/mod.rs`,
//! `evaluate.rs`, `head.rs`): staging the change, building its event and appending its effects to
//! the Raft batch. Batches commit outside the timed section, on the simulator's executor and an
//! in-memory disk. Run with `cargo bench -p stoa-benches --bench head`.
#![allow(missing_docs)]

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use engine::keys::KeyRange;
use engine::node::request::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Op, PutRequest, TxnRequest,
};
use futures::FutureExt;
use tests::sim::node::{RESERVE_BYTES, Shape, SimCore};
use tests::sim::world::World;

const KEYS: usize = 100_000;

/// Changes evaluated before they are committed together.
const BATCH: usize = 64;

const VALUE: [u8; 256] = [b'v'; 256];

/// A single-shard node preloaded with all keys.
struct Filled {
    world: World,
    core: SimCore,
    /// Cursor into a fixed, unsorted permutation of the keys.
    at: Cell<usize>,
    /// Mod revision of each key.
    put_at: Vec<Cell<i64>>,
}

fn key(n: usize) -> Bytes {
    format!("/registry/pods/default/pod-{n:08}").into()
}

fn put(n: usize) -> PutRequest {
    PutRequest {
        key: key(n),
        value: Bytes::from_static(&VALUE),
        ..PutRequest::default()
    }
}

impl Filled {
    fn new() -> Self {
        let mut world = World::new(1);
        world.disk.set_immediate(true);
        let shape = Shape {
            shards: Some(1),
            cores: 1,
            lanes: 1,
            segment_bytes: 4 << 20,
            durable_writes: true,
            checkpoint_bytes: 16 << 20,
            // Disable sealing: the measured path reads no pages.
            seal_bytes: u64::MAX,
            staged_bytes_max: u64::MAX,
            reserve_bytes: RESERVE_BYTES,
            page_cache_bytes: 1 << 20,
            queue_bytes: engine::limits::WAL_QUEUE_BYTES,
            load_max: None,
        };
        let cores = world.boot(shape).expect("an empty node boots");
        let filled = Self {
            world,
            core: cores[0].clone(),
            at: Cell::new(0),
            put_at: (0..KEYS).map(|_| Cell::new(0)).collect(),
        };
        for from in (0..KEYS).step_by(BATCH) {
            let keys: Vec<usize> = (from..KEYS.min(from + BATCH)).collect();
            filled.run(&keys, |n| Op::Put(put(n)));
        }
        filled
    }

    /// Evaluates one change per key, then commits them. Returns the evaluation time only.
    fn run(&self, keys: &[usize], ask: impl Fn(usize) -> Op) -> Duration {
        let asks: Vec<Op> = keys.iter().map(|n| ask(*n)).collect();
        let writes = &self.core.writes;
        let order = &self.core.context().order;
        let before = order.last();
        let began = Instant::now();
        for ask in asks {
            // The first poll stages the change.
            match ask {
                Op::Put(request) => drop(writes.put(&request).now_or_never()),
                Op::Delete { request, .. } => drop(writes.delete(request).now_or_never()),
                Op::Txn(request) => drop(writes.txn(*request).now_or_never()),
                Op::Range(_) | Op::Refused(_) => unreachable!("only changes are measured"),
            }
        }
        let took = began.elapsed();
        assert_eq!(
            order.last() - before,
            keys.len() as i64,
            "all change something"
        );
        for (n, revision) in keys.iter().zip(before + 1..) {
            self.put_at[*n].set(revision);
        }
        while order.settled() < order.last() {
            assert!(
                self.world.executor.step(&|| self.world.disk.step()),
                "it goes on"
            );
        }
        took
    }

    fn keys(&self, count: usize) -> Vec<usize> {
        let next = || {
            self.at.set((self.at.get() + 7919) % KEYS);
            self.at.get()
        };
        std::iter::repeat_with(next).take(count).collect()
    }

    /// Times `count` changes in batches. `after` undoes each batch and is not timed.
    fn measure(&self, count: u64, ask: impl Fn(usize) -> Op, after: impl Fn(&[usize])) -> Duration {
        let mut took = Duration::ZERO;
        let mut left = count as usize;
        while left > 0 {
            let keys = self.keys(left.min(BATCH));
            left -= keys.len();
            took += self.run(&keys, &ask);
            after(&keys);
        }
        took
    }

    /// A put conditional on the key's last known mod revision.
    fn compare_and_put(&self, n: usize) -> Op {
        let compare = Compare {
            range: KeyRange::One(key(n)),
            result: CompareResult::Equal,
            target: CompareTarget::Mod(self.put_at[n].get()),
        };
        let request = TxnRequest {
            compare: vec![compare],
            success: vec![Op::Put(put(n))],
            failure: Vec::new(),
            stamp: 0,
        };
        Op::Txn(Box::new(request))
    }
}

fn delete(n: usize) -> Op {
    let request = DeleteRequest {
        range: KeyRange::One(key(n)),
        prev_kv: false,
        stamp: 0,
    };
    Op::Delete {
        request,
        raw_end: Bytes::new(),
    }
}

fn head(c: &mut Criterion) {
    let filled = Filled::new();
    let mut group = c.benchmark_group("head");
    // Keep runs short: every change stays in memory as history.
    group.sample_size(20);
    group.warm_up_time(Duration::from_millis(200));
    group.measurement_time(Duration::from_millis(500));
    group.throughput(Throughput::Elements(1));
    group.bench_function("put", |b| {
        b.iter_custom(|count| filled.measure(count, |n| Op::Put(put(n)), |_| {}));
    });
    group.bench_function("compare and put", |b| {
        b.iter_custom(|count| filled.measure(count, |n| filled.compare_and_put(n), |_| {}));
    });
    group.bench_function("delete", |b| {
        let again = |keys: &[usize]| {
            filled.run(keys, |n| Op::Put(put(n)));
        };
        b.iter_custom(|count| filled.measure(count, delete, again));
    });
    group.finish();
}

criterion_group!(benches, head);
criterion_main!(benches);
