//! Simulator tests: random seeds, a crash at every disk operation, and disabled fsyncs. For more,
//! run `cargo run -p stoa-tests -- sim SEED`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod cluster;
mod costs;
mod full_disk;
mod group;
mod growth;
mod log_store;
mod pace;
mod rewrites;
mod salvage;
mod txns;

use std::cell::RefCell;
use std::rc::Rc;

use clap::ValueEnum;
use engine::limits::WAL_QUEUE_BYTES;
use tests::sim::faults::SyncClass;
use tests::sim::node::{RESERVE_BYTES, Shape};
use tests::sim::run::{Failure, Plan, Summary, crash_every_boot, crash_everywhere, run};
use tests::sim::tasks::{self, spawn};
use tests::sim::world::World;

fn must_hold(plan: &Plan) -> Summary {
    match run(plan) {
        Ok(summary) => summary,
        Err(failure) => panic!("{failure}\nshown again by {plan:?}"),
    }
}

fn must_hold_all(done: Result<u64, (Plan, Failure)>) -> u64 {
    match done {
        Ok(runs) => runs,
        Err((plan, failure)) => panic!("{failure}\nshown again by {plan:?}"),
    }
}

/// A run short enough to repeat once per disk operation.
fn short(seed: u64) -> Plan {
    let mut plan = Plan::new(seed);
    plan.lives = 2;
    plan.service.clients = 3;
    plan.service.requests = 8;
    plan
}

#[test]
fn run_is_deterministic_per_seed() {
    let plan = Plan::new(1);
    let (first, second) = (must_hold(&plan), must_hold(&plan));
    assert_eq!(first, second);
    assert_ne!(first.trace, must_hold(&Plan::new(2)).trace);
}

#[test]
#[ignore = "tests/run release"]
fn invariants_hold_over_many_seeds() {
    let runs: Vec<Summary> = (0..24).map(|seed| must_hold(&Plan::new(seed))).collect();
    let sum = |of: fn(&Summary) -> u64| runs.iter().map(of).sum::<u64>();
    assert!(sum(|run| run.crashes) > 24, "too few crashes prove little");
    assert!(sum(|run| run.boot_crashes) > 0, "no boot was interrupted");
    assert!(sum(|run| run.kills) > 0, "no process was killed");
    assert!(
        sum(|run| run.answers) > 2400,
        "too few answers prove little"
    );
}

#[test]
#[ignore = "tests/run system"]
fn crash_at_any_disk_operation_loses_no_acked_write() {
    let mut runs = 0;
    for (seed, stride) in [(1, 7), (5, 11)] {
        runs += must_hold_all(crash_everywhere(&short(seed), stride));
    }
    assert!(runs > 20, "{runs} crashes prove little");
}

#[test]
#[ignore = "tests/run system"]
fn kill_at_any_disk_operation_loses_no_acked_write() {
    let plan = Plan {
        kill: true,
        ..short(3)
    };
    assert!(must_hold_all(crash_everywhere(&plan, 9)) > 5);
}

#[test]
#[ignore = "tests/run system"]
fn crash_during_boot_loses_no_acked_write() {
    assert!(must_hold_all(crash_every_boot(&short(1))) > 5);
}

/// Two cores with one shard each and generous limits.
fn two_cores() -> Shape {
    Shape {
        shards: Some(2),
        cores: 2,
        lanes: 2,
        segment_bytes: 1 << 20,
        queue_bytes: WAL_QUEUE_BYTES,
        durable_writes: true,
        checkpoint_bytes: 64 << 20,
        seal_bytes: 8 << 20,
        staged_bytes_max: u64::MAX,
        reserve_bytes: RESERVE_BYTES,
        load_max: None,
        page_cache_bytes: 0,
    }
}

/// A restarted leader may have lost entries that others committed. It must not resume its old term:
/// it is re-elected, and its first write has the new term.
#[test]
#[ignore = "tests/run system"]
fn restarted_leader_uses_new_term() {
    let mut world = World::new(1);
    let mut last = world.boot(two_cores()).unwrap()[0].context().status.term();
    for _ in 0..3 {
        world.kill();
        let term = world.boot(two_cores()).unwrap()[0].context().status.term();
        assert!(term > last, "term {term} after {last}");
        last = term;
    }
}

/// Steps the node until `done`. Treats an implausibly long run as a hang.
fn step_until(world: &mut World, done: impl Fn() -> bool) {
    for _ in 0..2_000_000 {
        if done() {
            return;
        }
        assert!(
            world.executor.step(&|| world.disk.step()),
            "nothing goes on"
        );
    }
    panic!("it hangs");
}

/// Where to find a run that detects a disabled class of syncs.
enum Shown {
    /// In a whole run of this seed or one soon after it.
    BySeed(u64),
    /// In a short run of this seed with a crash at this operation or one soon after it.
    ByCrash(u64, u64),
    /// The same with a process kill there, and a power loss after the next start.
    ByKill(u64, u64),
    /// Undetectable; the text names the other sync that covers the same data.
    Nowhere(&'static str),
}

fn shown(class: SyncClass) -> Shown {
    match class {
        SyncClass::LogWrite => Shown::BySeed(0),
        SyncClass::LogFill => Shown::BySeed(1),
        SyncClass::LogDir => Shown::BySeed(0),
        SyncClass::LogRoot => Shown::BySeed(0),
        SyncClass::LogReread => Shown::ByKill(2, 40),
        SyncClass::Page => Shown::BySeed(0),
        SyncClass::PageDir => Shown::BySeed(0),
        SyncClass::Index => Shown::BySeed(0),
        SyncClass::IndexDir => Shown::ByCrash(0, 170),
        SyncClass::Manifest => Shown::BySeed(0),
        SyncClass::ManifestDir => Shown::BySeed(0),
        SyncClass::ManifestReread => Shown::ByKill(24, 100),
        SyncClass::Superblock => Shown::BySeed(0),
        SyncClass::RootMark => Shown::ByCrash(1, 2),
        SyncClass::RootBefore => Shown::ByCrash(1, 8),
        SyncClass::RootAfter => Shown::Nowhere("the first lane to be opened syncs the root again"),
        SyncClass::RootAgain => Shown::Nowhere("the root was synced after the superblock"),
        SyncClass::RootAfterAndAgain => Shown::BySeed(12),
        SyncClass::PageRoot => Shown::BySeed(0),
    }
}

/// Whether a run near `shown` fails, as it should, with `class` disabled.
fn is_missed(class: SyncClass, shown: &Shown) -> bool {
    let broken = |plan: Plan| {
        let broken = Some(class);
        run(&Plan { broken, ..plan }).is_err()
    };
    let at = |seed, operation, kill| {
        let mut plan = short(seed);
        plan.service.clients = 2;
        plan.service.requests = 6;
        plan.crash_at = Some(operation);
        plan.kill = kill;
        plan
    };
    match *shown {
        Shown::BySeed(from) => (from..from + 12).any(|seed| broken(Plan::new(seed))),
        Shown::ByCrash(seed, from) => near(seed, from, &|seed, op| broken(at(seed, op, false))),
        Shown::ByKill(seed, from) => near(seed, from, &|seed, op| broken(at(seed, op, true))),
        Shown::Nowhere(why) => {
            let fails = (0..4).any(|seed| broken(Plan::new(seed)));
            assert!(!fails, "{class:?} shows, though it is said that {why}");
            true
        }
    }
}

/// Whether a run fails at an operation soon after `from`. Falls back to the following seeds, in
/// case the engine has changed since the table was written.
fn near(seed: u64, from: u64, fails: &dyn Fn(u64, u64) -> bool) -> bool {
    let further = (seed + 1..seed + 13).flat_map(|seed| (1..240).map(move |op| (seed, op)));
    let here = (from..from + 60).map(|op| (seed, op));
    here.chain(further).any(|(seed, op)| fails(seed, op))
}

#[test]
#[ignore = "tests/run release"]
fn every_omitted_sync_is_detected() {
    let unnoticed: Vec<SyncClass> = SyncClass::value_variants()
        .iter()
        .copied()
        .filter(|class| !is_missed(*class, &shown(*class)))
        .collect();
    assert!(
        unnoticed.is_empty(),
        "broken, and nothing shows it: {unnoticed:?}"
    );
}

/// No lost wake-up when a request arrives just as the background task goes idle.
#[test]
#[ignore = "tests/run system"]
fn defragment_always_completes() {
    let mut world = World::new(3);
    let shape = Shape {
        shards: Some(2),
        seal_bytes: 1 << 30,
        ..two_cores()
    };
    let cores = world.boot(shape).unwrap();
    let done = Rc::new(RefCell::new(0));
    for client in 0..3 {
        let (core, done) = (cores[client % 2].clone(), done.clone());
        drop(spawn(async move {
            for n in 0..200 {
                core.maintenance.defragment().await.unwrap();
                // Vary the delay after the previous defragmentation.
                for _ in 0..n % 7 {
                    tasks::sleep(std::time::Duration::ZERO).await;
                }
                *done.borrow_mut() += 1;
            }
        }));
    }
    let limit_ns = world.executor.now_ns() + 3_600_000_000_000;
    while *done.borrow() < 3 * 200 {
        assert!(world.executor.step(&|| world.disk.step()), "it goes on");
        assert!(
            world.executor.now_ns() < limit_ns,
            "{} ended",
            done.borrow()
        );
    }
}

#[test]
fn undecodable_committed_entry_stops_the_node_as_damaged() {
    let mut world = World::new(1);
    let core = world.boot(two_cores()).unwrap()[0].clone();
    let group = core.owned().next().unwrap().group.clone();
    let term = core.context().status.term();
    drop(spawn(async move {
        let _ = group.proposals().propose(term, "x".into()).await;
    }));
    step_until(&mut world, || core.context().stopped().is_some());
    let stopped = core.context().stopped();
    assert!(
        matches!(stopped, Some(engine::error::Error::Damaged(_))),
        "{stopped:?}"
    );
}
