//! The guard's own connections, one to each endpoint. Their calls pass no gate.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use futures::future::join_all;
use proto::etcdserverpb as pb;

use super::leaders::Leaders;
use crate::client::{Channel, Options, Slot, Status, calls, within};

const PAUSE: Duration = Duration::from_millis(200);

pub struct Servers {
    lines: Vec<Slot>,
    /// The line that answered last.
    current: Cell<usize>,
    /// The line whose server is meant to be down.
    pub absent: Cell<Option<usize>>,
    /// How long a call is retried while no server takes it.
    patience: Duration,
    pub leaders: RefCell<Leaders>,
}

impl Servers {
    pub fn new(options: &Options) -> Result<Servers, String> {
        let numbers = 0..options.parsed_endpoints()?.len();
        Ok(Servers {
            lines: numbers.map(|n| Slot::fixed(options, n)).collect(),
            current: Cell::new(0),
            absent: Cell::new(None),
            patience: options.dial_limit(),
            leaders: RefCell::default(),
        })
    }

    /// Makes a call that is safe to repeat, on any server that takes it.
    pub async fn call<T>(
        &self,
        call: impl AsyncFn(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let began = Instant::now();
        let mut attempts = 0;
        loop {
            let line = &self.lines[self.current.get()];
            let status = match line.call(&call).await {
                Ok(answer) => return Ok(answer),
                Err(status) => status,
            };
            // A new connection also replaces an expired token.
            line.close();
            attempts += 1;
            self.current
                .set((self.current.get() + 1) % self.lines.len());
            let passing = [Status::UNAVAILABLE, Status::RESOURCE_EXHAUSTED];
            let may_pass = passing.contains(&status.code) && began.elapsed() < self.patience;
            if may_pass {
                tokio::time::sleep(PAUSE).await;
            } else if attempts > self.lines.len() {
                return Err(status);
            }
        }
    }

    pub async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.call(async |channel| channel.range(request).await)
            .await
    }

    /// Asks all servers at once for their status, in the order of the endpoints.
    pub async fn statuses(&self, limit: Duration) -> Vec<Result<pb::StatusResponse, Status>> {
        let ask = async |line: &Slot| {
            let status = line.call(async |channel| channel.status(&pb::StatusRequest {}).await);
            let see = |status: &_| self.leaders.borrow_mut().see(status);
            within(limit, status)
                .await
                .inspect(see)
                .inspect_err(|status| {
                    if status.code != Status::DEADLINE_EXCEEDED {
                        line.close();
                    }
                })
        };
        join_all(self.lines.iter().map(ask)).await
    }

    /// Drops the history before `revision`, and waits until it is gone.
    pub async fn compact(&self, revision: i64) -> Result<(), Status> {
        let request = pb::CompactionRequest {
            revision,
            physical: true,
        };
        let compact = async |channel: Channel| channel.compact(&request).await;
        match self.call(compact).await {
            // It is compacted that far already.
            Err(status) if status.code == Status::OUT_OF_RANGE => Ok(()),
            compacted => compacted.map(drop),
        }
    }

    /// Drops all history and defragments each server that answers, one at a time.
    pub async fn reclaim(&self) -> Result<(), Status> {
        let now = self.range(&calls::read("\0")).await?.header;
        self.compact(now.unwrap_or_default().revision).await?;
        let mut all = Ok(());
        for (number, line) in self.lines.iter().enumerate() {
            if self.absent.get() == Some(number) {
                continue;
            }
            let defragment = async |channel: Channel| {
                // A linearizable read waits until this member has applied the compaction.
                channel.range(&calls::read("\0")).await?;
                channel.defragment(&pb::DefragmentRequest {}).await
            };
            all = all.and(line.call(defragment).await.map(drop));
        }
        all
    }

    /// Clears the NOSPACE alarm of every member.
    pub async fn disarm(&self) -> Result<(), Status> {
        let ask = async |request: pb::AlarmRequest| {
            self.call(async |channel| channel.alarm(&request).await)
                .await
        };
        for raised in ask(pb::AlarmRequest::default()).await?.alarms {
            if raised.alarm == pb::AlarmType::Nospace as i32 {
                let request = pb::AlarmRequest {
                    action: pb::alarm_request::AlarmAction::Deactivate as i32,
                    member_id: raised.member_id,
                    alarm: raised.alarm,
                };
                ask(request).await?;
            }
        }
        Ok(())
    }
}
