//! Order, completeness and liveness of the mailboxes, with timers running on every core.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::*;
use crate::executor::{Ending, ExecutorConfig, start};
use crate::seam::yield_now;
use crate::timer::Sleep;

type Note = (CoreId, u64);

/// Runs `body` on every core of a node with mailboxes; fails if a core panicked.
fn on_cores<F, B>(cores: u16, body: B)
where
    F: Future<Output = ()> + 'static,
    B: Fn(CoreId, MailboxSender<Note>, MailboxReceiver<Note>) -> F + Send + Sync + 'static,
{
    let mailboxes = Mailboxes::new::<Note>(cores);
    // The body runs inside the executor's task, where a mailbox can be opened.
    let body = Arc::new(body);
    let executors = start(
        &ExecutorConfig::new(cores),
        mailboxes,
        move |core, mailbox| {
            let body = body.clone();
            async move {
                let (outbox, inbox) = mailbox.open();
                body(core, outbox, inbox).await;
            }
        },
    )
    .unwrap();
    for exit in executors.join() {
        assert_eq!(exit.ending, Ending::Returned, "core {}", exit.core);
    }
}

#[test]
fn all_to_all_delivery_is_ordered_and_exactly_once() {
    const EACH: u64 = 5000;
    const CORES: u16 = 3;
    on_cores(CORES, |core, outbox, mut inbox| async move {
        spawn_scheduled(async move {
            for number in 0..EACH {
                for to in 0..CORES {
                    outbox.send(CoreId(to), (core, number));
                }
                if number % (7 + u64::from(core.0)) == 0 {
                    yield_now().await;
                }
            }
        });
        let mut next = [0; CORES as usize];
        let mut batch = Vec::new();
        while next.iter().any(|n| *n < EACH) {
            inbox.receive(&mut batch).await;
            for (from, number) in batch.drain(..) {
                assert_eq!(number, next[usize::from(from.0)], "from core {from}");
                next[usize::from(from.0)] += 1;
            }
        }
    });
}

#[test]
fn sends_in_one_turn_arrive_as_one_batch() {
    on_cores(2, |core, outbox, mut inbox| async move {
        let mut batch = Vec::new();
        if core == CoreId(0) {
            for number in 0..100 {
                outbox.send(CoreId(1), (core, number));
            }
            inbox.receive(&mut batch).await;
        } else {
            inbox.receive(&mut batch).await;
            assert_eq!(batch.len(), 100);
            outbox.send(CoreId(0), (core, 0));
        }
    });
}

#[test]
fn messages_arrive_after_sender_is_dropped() {
    on_cores(2, |core, outbox, mut inbox| async move {
        if core == CoreId(0) {
            outbox.send(CoreId(1), (core, 42));
        } else {
            let mut batch = Vec::new();
            inbox.receive(&mut batch).await;
            assert_eq!(batch, [(CoreId(0), 42)]);
        }
    });
}

#[test]
fn sending_never_runs_the_receiver() {
    on_cores(1, |core, outbox, mut inbox| async move {
        let seen = Rc::new(Cell::new(0));
        let count = seen.clone();
        let receiver = spawn_scheduled(async move {
            let mut batch = Vec::new();
            inbox.receive(&mut batch).await;
            count.set(batch.len());
        });
        yield_now().await;
        outbox.send(core, (core, 1));
        outbox.send(core, (core, 2));
        assert_eq!(seen.get(), 0);
        receiver.await.unwrap();
        assert_eq!(seen.get(), 2);
    });
}

/// Runs round trips between two cores while timers fire on both, to catch an executor parking with
/// work pending. `STOA_ROUND_TRIPS` overrides the count; millions take minutes.
#[test]
fn round_trips_progress_while_timers_fire() {
    let trips = std::env::var("STOA_ROUND_TRIPS")
        .ok()
        .and_then(|n| n.parse().ok());
    let trips: u64 = trips.unwrap_or(50_000);
    on_cores(2, move |core, outbox, mut inbox| async move {
        let has_fired = std::rc::Rc::new([const { std::cell::Cell::new(false) }; 3]);
        for (timer, period_us) in [50, 130, 1000].into_iter().enumerate() {
            let has_fired = has_fired.clone();
            spawn_scheduled(async move {
                loop {
                    Sleep::new(Duration::from_micros(period_us)).await;
                    has_fired[timer].set(true);
                }
            });
        }
        let other = CoreId(1 - core.0);
        // Keep several messages in flight so that they hit busy, parked and parking receivers.
        if core == CoreId(0) {
            for ball in 0..4 {
                outbox.send(other, (core, ball));
            }
        }
        let mut batch = Vec::new();
        let mut seen = 0;
        while seen < trips {
            inbox.receive(&mut batch).await;
            for note in batch.drain(..) {
                seen += 1;
                outbox.send(other, note);
            }
        }
        assert!(
            has_fired.iter().all(|it| it.get()),
            "mail has starved a timer"
        );
        // Flush the last replies, which the other core may need to reach its count.
        yield_now().await;
    });
}

#[test]
fn parked_receiver_is_woken() {
    on_cores(2, |core, outbox, mut inbox| async move {
        let mut batch = Vec::new();
        if core == CoreId(0) {
            // Send long after the receiver has parked.
            Sleep::new(Duration::from_millis(30)).await;
            outbox.send(CoreId(1), (core, 1));
            inbox.receive(&mut batch).await;
            assert_eq!(batch, [(CoreId(1), 2)]);
        } else {
            inbox.receive(&mut batch).await;
            assert_eq!(batch, [(CoreId(0), 1)]);
            spawn_scheduled(async move { outbox.send(CoreId(0), (core, 2)) })
                .await
                .unwrap();
        }
    });
}
