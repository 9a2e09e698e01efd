//! Tests of an open loop with fake operations.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::net::TcpListener;
use tokio::task::LocalSet;

use super::*;
use crate::client::Options;
use crate::session::results::Results;
use crate::session::schedule::Schedule;
use crate::threads::Share;

/// Answers the first `answers` calls, each tenth with an error.
struct Fake {
    answers: u64,
    calls: AtomicU64,
}

impl Source for Fake {
    type Client = Arc<Fake>;

    fn client(self: &Arc<Self>, _: &Rc<Slot>, _: u64) -> Arc<Fake> {
        self.clone()
    }
}

impl Caller for Arc<Fake> {
    async fn call(&mut self, due: Instant) -> Called {
        let result = match self.calls.fetch_add(1, Ordering::Relaxed) {
            number if number >= self.answers => std::future::pending().await,
            number if number.is_multiple_of(10) => Err(Status::unavailable("gone")),
            _ => Ok(Some(due)),
        };
        Called {
            name: "fake",
            result,
        }
    }
}

/// Follows `schedule` on the second of two threads. Returns whether it did so to the end.
async fn follow(
    schedule: Schedule,
    millis: u64,
    answers: u64,
    behind_max: Option<usize>,
) -> (bool, Results) {
    let run = async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = vec![listener.local_addr().unwrap().to_string()];
        let options = Options {
            endpoints,
            ..Options::default()
        };
        let slot = Slot::open(&options, 0).await.unwrap();
        let (warmup, duration) = (Duration::from_millis(20), Duration::from_millis(millis));
        let (record, start) = (Rc::new(Record::default()), Instant::now() + warmup);
        record.begin(start, duration, &schedule);
        let timetable = Timetable {
            schedule,
            share: Share::new(1, 2),
            warmup,
            start,
            duration,
        };
        let fake = Arc::new(Fake {
            answers,
            calls: AtomicU64::new(0),
        });
        let clients = Clients::new(fake, record.clone(), vec![slot], timetable);
        let ended = clients.follow(&Timer::new().unwrap(), behind_max).await;
        clients.finish(Duration::from_secs(answers)).await;
        (ended.unwrap(), record.take())
    };
    LocalSet::new().run_until(run).await
}

#[tokio::test]
async fn runs_its_share_of_the_due_operations_and_counts_errors() {
    let (ended, results) = follow(Schedule::Rate(2000.0), 100, 1000, None).await;
    assert!(ended);
    assert_eq!((results.operations(), results.errors_total()), (90, 10));
    assert_eq!(results.lateness.len(), 100);
}

#[tokio::test]
async fn growing_backlog_aborts_the_rate() {
    let (ended, results) = follow(Schedule::Rate(10_000.0), 3_600_000, 0, Some(600)).await;
    assert!(!ended);
    // This thread may have 300 outstanding, of which the warm-up has 100.
    assert!(results.errors_total() > 200);
}

#[tokio::test]
async fn a_backlog_of_millions_is_counted_in_its_steps() {
    let (_, results) = follow(Schedule::Steps(vec![4e7, 1e8]), 250, 0, None).await;
    let errors = Vec::from_iter(results.steps.iter().map(|step| step.errors));
    assert_eq!(errors, [2_500_000, 6_250_000]);
}
