//! Tests of the client pool with fake operations.
#![allow(clippy::unwrap_used)]

use clap::Parser;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

use super::*;
use crate::client::Options;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: Options,
}

/// Fake operations that block until `answers` is set. Every `fails_every`-th one fails.
struct FakeSource {
    answers: Cell<bool>,
    fails_every: u64,
    told: Notify,
    made: Cell<u64>,
}

struct One(Rc<FakeSource>);

impl Source for FakeSource {
    type Client = One;

    fn client(self: &Rc<Self>, _: &Rc<Slot>, _: u64) -> One {
        One(self.clone())
    }
}

impl Caller for One {
    async fn call(&mut self, due: Instant) -> Called {
        while !self.0.answers.get() {
            self.0.told.notified().await;
        }
        self.0.made.set(self.0.made.get() + 1);
        let fails = self.0.made.get().is_multiple_of(self.0.fails_every);
        let refused = Status::new(Status::RESOURCE_EXHAUSTED, "full");
        Called {
            name: "paper",
            result: if fails { Err(refused) } else { Ok(Some(due)) },
        }
    }
}

const LENGTH: Duration = Duration::from_millis(100);

async fn clients(answers: bool, fails_every: u64) -> Rc<Clients<FakeSource>> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let line = Line::parse_from(["test", "--endpoints", &endpoint]);
    let slot = Slot::open(&Rc::new(line.options), 0).await.unwrap();
    let paper = Rc::new(FakeSource {
        answers: Cell::new(answers),
        fails_every,
        told: Notify::new(),
        made: Cell::new(0),
    });
    let record = Rc::new(Record::new());
    Clients::new(&paper, &record, vec![slot])
}

/// Runs `schedule` for `LENGTH`. The measurement window and the schedule share one start time, so
/// every operation counts even on a slow machine.
async fn follow(clients: &Rc<Clients<FakeSource>>, schedule: &Schedule, most: usize) -> RunEnd {
    let from = Instant::now();
    clients.record.begin(from, LENGTH, schedule);
    let driven = clients.follow(schedule, from, LENGTH, Some(most), Stop::without_signals());
    driven.await.unwrap()
}

#[tokio::test]
async fn runs_all_due_operations_and_counts_errors() {
    let test = async {
        let schedule = Schedule::Rate(1000.0);
        let clients = clients(true, 10).await;
        assert_eq!(follow(&clients, &schedule, 1000).await, RunEnd::ToTheEnd);
        clients.finish(Duration::from_secs(20)).await;
        assert_eq!(clients.record.all().len(), 90);
        let full = (10, "full".to_owned());
        assert_eq!(clients.record.errors.borrow()["RESOURCE_EXHAUSTED"], full);
        assert_eq!(clients.record.lateness.borrow().len(), 100);
        assert_eq!(clients.outstanding(), 0);
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn growing_backlog_aborts_the_rate() {
    let test = async {
        let schedule = Schedule::Rate(10_000.0);
        let clients = clients(false, u64::MAX).await;
        let driven = follow(&clients, &schedule, 300).await;
        assert!(matches!(driven, RunEnd::Aborted(_)), "{driven:?}");
        clients.finish(Duration::from_millis(1)).await;
        // All operations failed: those in flight timed out and queued ones were cancelled.
        let errors = clients.record.errors.borrow();
        let all = errors.iter().map(|(code, (count, _))| (*code, count));
        let known = |code: &str| matches!(code, "DEADLINE_EXCEEDED" | "CANCELLED");
        assert!(all.clone().all(|(code, _)| known(code)), "{errors:?}");
        assert_eq!(all.map(|(_, count)| count).sum::<u64>(), 301, "{errors:?}");
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn idle_clients_are_reused() {
    let test = async {
        let schedule = Schedule::Rate(1000.0);
        let clients = clients(false, u64::MAX).await;
        follow(&clients, &schedule, 1000).await;
        assert_eq!(clients.count(), 100, "each waits for an answer");
        clients.source.answers.set(true);
        clients.source.told.notify_waiters();
        while clients.outstanding() > 0 {
            tokio::task::yield_now().await;
        }
        follow(&clients, &schedule, 1000).await;
        clients.finish(Duration::from_secs(20)).await;
        assert_eq!(clients.count(), 100, "nobody new was needed");
        assert_eq!(clients.source.made.get(), 200);
    };
    LocalSet::new().run_until(test).await;
}
