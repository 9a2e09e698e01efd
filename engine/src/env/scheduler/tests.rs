//! Who gets a core, by a clock that only the tests' work moves.

use std::pin::pin;

use futures::FutureExt;
use futures::future::join_all;

use super::*;

thread_local! {
    static NOW_NS: Cell<u64> = const { Cell::new(0) };
}

fn work(ns: u64) {
    NOW_NS.set(NOW_NS.get() + ns);
}

fn scheduler() -> Scheduler {
    let scheduler = Scheduler::new(|| NOW_NS.get());
    scheduler.resume();
    scheduler
}

/// Runs `turns` of `ns` each, and returns how many each class got.
fn compete(scheduler: &Scheduler, ready: &[Class], turns: u64, ns: u64) -> ByClass<u64> {
    let mut counts = ByClass::default();
    for _ in 0..turns {
        let class = scheduler
            .choose(Class::ALL.map(|it| ready.contains(&it)))
            .unwrap();
        scheduler.run(class, Activity::Request, || work(ns));
        counts[class as usize] += 1;
    }
    counts
}

#[test]
fn busy_classes_get_their_shares_however_long_one_was_alone() {
    for alone in Class::ALL {
        let scheduler = scheduler();
        compete(&scheduler, &[alone], 100_000, SLICE_NS);
        let counts = compete(&scheduler, &Class::ALL, 3200, SLICE_NS);
        let is_fair = counts
            .iter()
            .zip(SHARES)
            .all(|(got, due)| got.abs_diff(due) < 10);
        assert!(is_fair, "{counts:?} after {alone:?}");
    }
}

#[test]
fn all_steps_of_a_short_request_run_before_bulk_work_resumes() {
    let scheduler = scheduler();
    for _ in 0..100 {
        compete(&scheduler, &Class::ALL[2..], 10, SLICE_NS);
        assert_eq!(compete(&scheduler, &Class::ALL, 30, 20_000)[2..], [0; 3]);
    }
}

#[test]
fn upkeep_gains_shares_while_it_is_urgent() {
    let scheduler = scheduler();
    let upkeep_of = |turns| compete(&scheduler, &[Class::Short, Class::Upkeep], turns, SLICE_NS)[4];
    scheduler.run(Class::Upkeep, Activity::Sealing, turn::hurry);
    assert!(upkeep_of(400) > 190);
    assert!(upkeep_of(600) < 110);
}

#[test]
fn many_paced_futures_of_one_task_share_one_slice() {
    let scheduler = scheduler();
    let steps = async |_| {
        for _ in 0..25 {
            turn::pace().await;
            work(SLICE_NS / 10);
        }
    };
    let mut all = pin!(join_all((0..100).map(steps)));
    loop {
        let began_ns = NOW_NS.get();
        let ended = scheduler.run(Class::Bulk, Activity::LargeRead, || {
            all.as_mut().now_or_never()
        });
        assert!((1..2 * SLICE_NS).contains(&(NOW_NS.get() - began_ns)));
        if ended.is_some() {
            break;
        }
    }
    assert_eq!(scheduler.usage(Class::Bulk).run_ns, 250 * SLICE_NS);
}

#[test]
fn long_turns_are_summed_up_and_the_longest_is_named() {
    let scheduler = scheduler();
    for (call, times) in [("Put", 0), ("Range", 1), ("Txn", 3), ("Hash", 2)] {
        scheduler.run(Class::Short, Activity::Request, || {
            turn::name_call(call);
            work(times * LONG_TURN_NS);
        });
    }
    let long = scheduler.take_long_turns().unwrap();
    assert_eq!((long.count, long.call), (3, Some("Txn")));
    assert_eq!(scheduler.take_long_turns(), None);
}
