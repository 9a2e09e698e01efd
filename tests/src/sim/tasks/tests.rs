//! Tests which tasks a crash drops, and the order of timers.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn crash_drops_only_its_own_tasks() {
    let executor = Executor::new(1);
    let (dying, living) = (Rc::new(()), Rc::new(()));
    for (life, held) in [(1, dying.clone()), (2, living.clone())] {
        executor.set_life(life);
        drop(spawn(async move {
            let inner = held.clone();
            // A task started by a task belongs to the same life.
            drop(spawn(async move {
                std::future::pending::<()>().await;
                drop(inner);
            }));
            sleep(Duration::from_secs(3600)).await;
            drop(held);
        }));
    }
    for _ in 0..8 {
        executor.step(&|| false);
    }
    executor.kill(1);
    assert_eq!(Rc::strong_count(&dying), 1);
    assert!(Rc::strong_count(&living) > 1);
}

#[test]
fn timers_fire_in_deadline_order() {
    run(async {
        let woken = Rc::new(RefCell::new(Vec::new()));
        let sleepers = [30, 10, 20].map(|ms| {
            let woken = woken.clone();
            spawn(async move {
                sleep(Duration::from_millis(ms)).await;
                woken.borrow_mut().push(ms);
            })
        });
        for sleeper in sleepers {
            sleeper.await.unwrap();
        }
        assert_eq!(*woken.borrow(), [10, 20, 30]);
    });
}

#[test]
fn simulator_passes_openraft_runtime_suite() {
    engine::env::raft_runtime::check(|future| run(future));
}

#[test]
fn far_timer_overtakes_the_disk_only_without_a_limit() {
    for (limit_s, is_overtaken) in [(3600, true), (1, false)] {
        let executor = Executor::new(1);
        executor.limit_disk_delay(Duration::from_secs(limit_s));
        let sleeper = spawn(sleep(Duration::from_secs(60)));
        for _ in 0..1000 {
            executor.step(&|| true);
        }
        assert_eq!(sleeper.take().is_some(), is_overtaken);
    }
}
