//! A lease expires on a busy leader, which hands over before it has proposed the revoke. Its
//! successor renews the lease, and the leadership returns.

use std::time::Duration;

use engine::request::PutRequest;

use super::Cluster;
use super::requests::first_in;
use crate::sim::member::Member;
use crate::sim::workload::Request;

/// No workload has an ID this low.
const LEASE: i64 = 100;
const TTL_S: i64 = 2;

/// The shard of the lease's key, and the core that is busy.
const BUSY: u16 = 1;

/// How long each task waits there. A revoke asks that core more often than a transfer does before
/// it stops the writes.
const TURN: Duration = Duration::from_millis(10);

impl Cluster {
    pub(super) fn renew_during_expiry(&self, leader: &Member, next: &Member) -> Result<(), String> {
        let (id, ttl_s) = (LEASE, TTL_S);
        for request in [Request::Grant { id, ttl_s }, self.attach_key()] {
            self.send(leader, request);
            self.await_requests()?;
        }
        let before = self.expiries_begun(leader);
        let limit = Duration::from_secs(TTL_S as u64) + 2 * self.election_timeout();
        if !self.pass_until(limit, || self.expiries_begun(leader) > before)? {
            return Ok(());
        }
        self.executor
            .slow_core(leader.life.get(), BUSY.into(), TURN);
        if !self.move_leadership(leader, next)? {
            return Ok(());
        }
        self.executor.resume();
        let renewed = self.send(next, Request::KeepAlive(LEASE));
        self.await_requests()?;
        // A keep-alive succeeds without a lease too.
        let exists = self.send(next, self.attach_key());
        self.await_requests()?;
        if self.move_leadership(next, leader)? && renewed.get() && exists.get() {
            self.summary.borrow_mut().renewed += 1;
        }
        self.pass(self.election_timeout())?;
        self.send(leader, Request::KeepAlive(LEASE));
        self.await_requests()
    }

    fn attach_key(&self) -> Request {
        // These sort before every range of the workloads.
        let keys = (0..).map(|number| format!("held{number}"));
        Request::Put(PutRequest {
            key: first_in(BUSY % self.shards(), self.shards(), keys).into(),
            value: self.executor.steps().to_string().into(),
            lease: LEASE,
            ..PutRequest::default()
        })
    }

    fn expiries_begun(&self, member: &Member) -> Option<u64> {
        let cores = self.net.serving(member.id)?;
        Some(cores[0].context().counts.leases_expired.get())
    }

    /// Returns whether `from` was the leader, and `to` is now.
    pub(super) fn move_leadership(&self, from: &Member, to: &Member) -> Result<bool, String> {
        if !from.leads() {
            return Ok(false);
        }
        drop(self.transfer(from, to));
        self.pass_until(4 * self.election_timeout(), || to.leads())
    }
}
