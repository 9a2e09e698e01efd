//! What the page files of a store cost after many compactions: the reads of a list and of a
//! snapshot, and their garbage.

use std::cell::Cell;
use std::rc::Rc;

use engine::env::NoPeers;
use engine::error::Error;
use engine::node::cores::shared::Shared;
use testkit::random::mix;
use tests::sim::clock::SimClock;
use tests::sim::node;
use tests::sim::tasks::spawn;
use tests::sim::world::World;

use super::*;
use crate::sim::step_until;

/// Runs are a twelfth of the memory that is left: about 0.9 MiB in this much, for one shard.
const MEMORY_BYTES: u64 = 16 << 20;
/// A file has a few runs, and the store a few files.
const FILE_BYTES: u64 = 4 << 20;

fn key(name: &str, number: u64) -> String {
    format!("{name}/{number:06}")
}

/// `count` of the first `keys` keys. With a `skew` above 1, some are far likelier than others.
fn some(name: &str, keys: u64, count: u64, round: u64, skew: i32) -> Vec<String> {
    let (mut taken, mut order) = (BTreeSet::new(), Vec::new());
    for draw in 0.. {
        let part = mix(round << 32 | draw) as f64 / u64::MAX as f64;
        let rank = (part.powi(skew) * keys as f64) as u64;
        if taken.insert(rank) {
            order.push(key(name, rank * 7919 % keys));
        }
        if order.len() as u64 == count {
            break;
        }
    }
    order
}

/// Compacts, and gives the collector its time.
async fn compact(core: &SimCore, revision: i64) {
    core.maintenance
        .compact(revision, true, None)
        .await
        .unwrap();
    sleep(Duration::from_secs(10)).await;
}

/// The number of reads from page files.
async fn reads_of(disk: &MemoryDisk, work: impl Future<Output = ()>) -> usize {
    disk.take_transfers();
    work.await;
    let is_read = |it: &&Transfer| it.kind == OpKind::Read && it.path.starts_with("pages");
    disk.take_transfers().iter().filter(is_read).count()
}

async fn list(core: &SimCore, name: &str, keys: u64) {
    for from in (0..keys).step_by(500) {
        let range = KeyRange::Span(key(name, from).into(), format!("{name}0").into());
        let page = RangeRequest {
            limit: 500,
            ..RangeRequest::all(range)
        };
        assert_eq!(core.reads.range(&page).await.unwrap().len, 500);
    }
}

async fn snapshot(core: &SimCore) {
    let send = async |_, _| Ok::<_, Error>(());
    server::snapshot::export::run(core, send).await.unwrap();
}

fn with_cache(page_cache_bytes: u64) -> Shape {
    Shape {
        page_cache_bytes,
        seal_bytes: 512 << 10,
        checkpoint_bytes: 4 << 20,
        ..shape(1, 1)
    }
}

#[test]
fn values_are_sorted_whatever_the_size_of_those_in_the_history() {
    const PODS: u64 = 2500;
    on_node(with_cache(4 << 20), async |cores, disk| {
        let core = &cores[0];
        fill(core, some("pods", PODS, PODS, 0, 1), 4000).await;
        let mut earlier = core.revision();
        for round in 0..2 {
            for _ in 0..100 {
                fill(core, some("leases", 128, 128, round, 1), 40).await;
            }
            compact(core, std::mem::replace(&mut earlier, core.revision())).await;
        }
        let reads = reads_of(&disk, list(core, "pods", PODS)).await;
        assert!(reads < PODS as usize / 20, "{reads} reads");
    });
}

/// Runs `script` on a node whose runs and files are a few times smaller than usual.
fn on_small_node(cache_bytes: u64, script: impl AsyncFnOnce(&SimCore, &MemoryDisk) + 'static) {
    let (mut world, is_done) = (World::new(1), Rc::new(Cell::new(false)));
    let (disk, done) = (world.disk.clone(), is_done.clone());
    drop(spawn(async move {
        let mut options = node::options(&with_cache(cache_bytes));
        options.limits.page_file_bytes = FILE_BYTES;
        let (shared, clock) = (Shared::new(1, 0, Default::default()), SimClock::default());
        shared.memory.set_limit(MEMORY_BYTES, u64::MAX);
        let cores = node::start(disk.clone(), options, shared, &clock, |_| Rc::new(NoPeers));
        let core = cores.await.unwrap().remove(0);
        core.cluster.catch_up().await.unwrap();
        script(&core, &disk).await;
        done.set(true);
    }));
    step_until(&mut world, || is_done.get());
}

#[test]
fn snapshots_take_no_more_reads_with_age() {
    const PODS: u64 = 5000;
    on_small_node(1 << 20, async |core, disk| {
        fill(core, some("pods", PODS, PODS, 0, 1), 2450).await;
        core.maintenance.defragment().await.unwrap();
        let young = reads_of(disk, snapshot(core)).await;
        for round in 1..=48 {
            fill(core, some("pods", PODS, 500, round, 6), 2450).await;
            compact(core, core.revision()).await;
            // Garbage and the ends of runs about double the reads.
            if round % 12 == 0 {
                let reads = reads_of(disk, snapshot(core)).await;
                assert!(reads < 3 * young, "{young} reads, {reads} in round {round}");
            }
        }
    });
}

/// etcd's stock alert fires if `dbSizeInUse` is under half of `dbSize`.
#[test]
fn store_of_steady_size_always_uses_over_half_of_its_size() {
    const PODS: u64 = 6000;
    on_node(with_cache(64 << 20), async |cores, disk| {
        let (core, least) = (&cores[0], Rc::new(Cell::new(100)));
        // So that the status is also asked in the middle of a rewrite.
        let pause = Duration::from_millis(2);
        disk.delay_path("pages", Rc::new(move || Box::pin(sleep(pause))));
        fill(core, some("pods", PODS, PODS, 0, 1), 2450).await;
        let (watched, seen) = (core.clone(), least.clone());
        drop(spawn(async move {
            while let Ok(status) = watched.maintenance.status().await {
                seen.update(|it| it.min(100 * status.db_size_in_use / status.db_size));
                sleep(10 * pause).await;
            }
        }));
        for round in 1..8 {
            fill(core, some("pods", PODS, PODS / 4, round, 1), 2450).await;
            compact(core, core.revision()).await;
        }
        assert!(least.get() >= 50, "{}% in use", least.get());
    });
}
