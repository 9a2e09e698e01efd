//! Many leases expire together on a busy leader. It hands over, its successor renews one of them,
//! and the leadership returns while the first leader may still have their revokes queued.

use std::time::Duration;

use engine::keys::KeyRange;
use engine::node::request::PutRequest;
use engine::watch::{CreateRequest, Kind};

use super::Cluster;
use crate::sim::network::Member;
use crate::sim::tasks::spawn_in;
use crate::sim::workload::Request;

/// The leases that expire first and last. No workload has IDs this low.
const FIRST: i64 = 100;
const LAST: i64 = FIRST + 100;

/// Their keys, which sort before every range of the workloads.
const FIRST_KEY: &str = "first";
const LAST_KEY: &str = "held";

/// How long each task waits on the busy core, which every revoke has to ask.
const TURN: Duration = Duration::from_micros(200);

impl Cluster {
    pub(super) fn renew_among_expiries(
        &self,
        leader: &Member,
        next: &Member,
    ) -> Result<(), String> {
        self.grant_many(leader)?;
        self.executor.slow_core(leader.life.get(), 1, TURN);
        self.await_first_expiry(leader)?;
        if !self.move_leadership(leader, next)? {
            return Ok(());
        }
        let renewed = self.send(next, Request::KeepAlive(LAST));
        self.await_requests()?;
        if self.move_leadership(next, leader)? && renewed.get() {
            self.summary.borrow_mut().renewed += 1;
        }
        self.pass(self.election_timeout())?;
        self.send(leader, Request::KeepAlive(LAST));
        self.await_requests()
    }

    fn grant_many(&self, leader: &Member) -> Result<(), String> {
        for ids in [FIRST..=FIRST, FIRST + 1..=LAST - 1, LAST..=LAST] {
            for id in ids {
                self.send(leader, Request::Grant { id, ttl_s: 2 });
            }
            self.await_requests()?;
        }
        for (lease, key) in [(FIRST, FIRST_KEY), (LAST, LAST_KEY)] {
            let put = PutRequest {
                key: key.into(),
                lease,
                ..PutRequest::default()
            };
            self.send(leader, Request::Put(put));
        }
        self.await_requests()
    }

    /// Waits, for a while, until a watcher on `member` sees the first key go.
    fn await_first_expiry(&self, member: &Member) -> Result<(), String> {
        let Some(cores) = self.net.serving(member.id) else {
            return Ok(());
        };
        let seen = spawn_in(member.life.get(), async move {
            let stream = cores[0].watches.open(0);
            let request = CreateRequest::new(KeyRange::One(FIRST_KEY.into()), 0);
            if stream.create(&request).await.is_ok() {
                let mut responses = Vec::new();
                while !responses.iter().any(|it| matches!(it, Kind::Events { .. })) {
                    responses.extend(stream.next().await.into_iter().map(|it| it.kind));
                }
            }
        });
        self.pass_until(4 * self.election_timeout(), || seen.take().is_some())
            .map(drop)
    }

    /// Returns whether `from` was the leader, and `to` is now.
    fn move_leadership(&self, from: &Member, to: &Member) -> Result<bool, String> {
        if !from.leads() {
            return Ok(false);
        }
        drop(self.transfer(from, to));
        self.pass_until(4 * self.election_timeout(), || to.leads())
    }
}
