//! Leadership transfer, run by the leader's core 0. Writes stop only once the successor has shown
//! that it is alive and in step, and it is told to campaign only once it has every entry.
//! [`Core::abdicate`] waits for neither.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select};

use crate::env::Env;
use crate::error::Error;
use crate::node::core::Core;
use crate::node::message::{ReadProgress, TransferLeadership};

/// How often a transfer checks what its target has stored.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl<E: Env> Core<E> {
    /// Transfers leadership to `to`, or to the member with the most complete logs if `to` is 0.
    /// In-flight requests complete first; new requests wait for the next leader. The target has an
    /// election timeout for each step: catching up, storing the last entries, and taking over. `Ok`
    /// means that this node no longer leads; its successor may be another member, or not known yet.
    ///
    /// # Errors
    /// This node is not the leader, or it still is when the time is up.
    pub async fn hand_over(&self, to: u64) -> Result<(), Error> {
        self.ask_node(TransferLeadership { to }).await
    }

    /// Starts a leadership transfer without waiting, because this node must stop. In-flight
    /// requests get no response.
    pub(crate) fn abdicate(self: &Rc<Self>) {
        let has = self.group_0().map(|group| group.progress());
        if let Some(to) = self.successor(&has.unwrap_or_default())
            && self.own_term().is_some()
        {
            tracing::warn!(to = format!("{to:x}"), "another member is asked to lead");
            self.elect(|election, _, out| election.hand_over(to, out));
        }
    }

    /// Picks the transfer target from `has` (entry count by member): the voter with the most
    /// entries, preferring reachable voters.
    fn successor(self: &Rc<Self>, has: &BTreeMap<u64, u64>) -> Option<u64> {
        let voters = self.context.newest_members.borrow().last_voters();
        let heard = self.elect(|election, now, _| election.heard(now));
        let heard = heard.unwrap_or_default();
        let is_there = |member: &u64| {
            heard.contains(member) && !self.context.peers.connected_for(*member).is_zero()
        };
        let others = has.iter().filter(|(member, _)| voters.contains(member));
        let others = others.filter(|(member, _)| **member != self.about.member);
        let next = others.max_by_key(|(member, len)| (is_there(member), **len));
        next.map(|(member, _)| *member)
    }

    pub(super) async fn do_transfer(self: &Rc<Self>, to: u64) -> Result<(), Error> {
        let (order, leadership) = (&self.context.order, self.leadership()?);
        let term = self.own_term().ok_or(Error::NoLeader)?;
        let patience = Duration::from_millis(self.context.timing.election_ms);
        let prepared = pin!(self.prepare_transfer(term, to));
        let to = match select(prepared, pin!(E::sleep(patience))).await {
            Either::Left((to, _)) => to?,
            Either::Right(_) if self.own_term() == Some(term) => return Err(Error::Timeout),
            Either::Right(_) => return Err(Error::NoLeader),
        };
        order.end();
        let closed_ns = self.context.clock.now_ns();
        // As in etcd, this node must know the new leader by the time the call returns.
        let is_over = || (self.own_term() != Some(term) && order.leader() != 0).then_some(());
        let drained = pin!(async {
            self.context.wait_settled(order.last()).await;
            self.wait_replicated_to(term, to).await
        });
        if let Either::Left((drained, _)) = select(drained, pin!(E::sleep(patience))).await {
            if drained.is_ok() {
                self.elect(|election, _, out| election.hand_over(to, out));
            }
            let over = pin!(leadership.changed.until(is_over));
            select(over, pin!(E::sleep(patience))).await;
        }
        if self.own_term() != Some(term) {
            return Ok(());
        }
        // No lease could be renewed meanwhile.
        let closed_for_ns = self.context.clock.now_ns().saturating_sub(closed_ns);
        let mut node_state = self.node_state()?.borrow_mut();
        node_state.leases.extend_deadlines(closed_ns, closed_for_ns);
        drop(node_state);
        order.open();
        self.notify_leader_change();
        leadership.change.keeps_lead();
        leadership.changed.notify();
        Err(Error::Timeout)
    }

    /// Returns the target once it has responded and caught up, at a moment when the order is open.
    async fn prepare_transfer(self: &Rc<Self>, term: u64, to: u64) -> Result<u64, Error> {
        self.wait_open(term).await?;
        let to = match to {
            0 => {
                let has = sum_over_logs(self.ask_all(|| ReadProgress).await?);
                self.successor(&has).ok_or(Error::NoLeader)?
            }
            to => to,
        };
        if !self.has_quorum_of(&[to].into()).await? {
            return Err(Error::Timeout);
        }
        self.wait_replicated_to(term, to).await?;
        // Another transfer may have closed it.
        self.wait_open(term).await?;
        Ok(to)
    }

    async fn wait_open(&self, term: u64) -> Result<(), Error> {
        let look = || match self.own_term() == Some(term) {
            true => self.context.order.is_open().then_some(Ok(())),
            false => Some(Err(Error::NoLeader)),
        };
        self.leadership()?.changed.until(look).await
    }

    /// Waits until `member` has stored the entries that the logs hold now.
    async fn wait_replicated_to(&self, term: u64, member: u64) -> Result<(), Error> {
        let lens = |logs: &[BTreeMap<u64, u64>], of: u64| -> Vec<u64> {
            let len = |log: &BTreeMap<u64, u64>| log.get(&of).copied().unwrap_or(0);
            logs.iter().map(len).collect()
        };
        let mut logs = self.ask_all(|| ReadProgress).await?;
        let goal = lens(&logs, self.about.member);
        while self.own_term() == Some(term) {
            if lens(&logs, member)
                .iter()
                .zip(&goal)
                .all(|(has, goal)| has >= goal)
            {
                return Ok(());
            }
            E::sleep(PROGRESS_POLL_INTERVAL).await;
            logs = self.ask_all(|| ReadProgress).await?;
        }
        Err(Error::NoLeader)
    }
}

/// Adds up each member's entries over all logs.
pub(super) fn sum_over_logs(logs: Vec<BTreeMap<u64, u64>>) -> BTreeMap<u64, u64> {
    let mut sums = BTreeMap::new();
    for (member, len) in logs.into_iter().flatten() {
        *sums.entry(member).or_default() += len;
    }
    sums
}
