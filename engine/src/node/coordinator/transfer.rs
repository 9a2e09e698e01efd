//! Leadership transfer, run by the leader. Writes stop only once the successor has shown that it is
//! alive and in step, and it is told to campaign only once it has every entry. A leader that cannot
//! go on waits for neither.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::env::Env;
use crate::env::raft_runtime::within;
use crate::error::Error;
use crate::ids::ShardId;
use crate::node::coordinator::Coordinator;
use crate::node::message::ReadProgress;

/// How often a transfer checks what its target has stored.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl<E: Env> Coordinator<E> {
    /// Starts a leadership transfer without waiting, because this node must stop. In-flight
    /// requests get no response.
    pub(crate) fn abdicate(&self) {
        if let Some(to) = self.successor(&self.group.progress()) {
            tracing::warn!(
                to = format!("{to:x}"),
                to_name = self.member_name(to),
                "transferring leadership before stopping"
            );
            self.leadership.asked.set(Some(to));
            self.group.hand_over(to, true);
        }
    }

    /// Handles a shard's report that this node cannot commit in its group.
    pub(crate) fn on_group_lost(self: &Rc<Self>, shard: ShardId, reign: u64) {
        let why = format!("cannot commit to the log of shard {shard}");
        E::spawn(self.clone().give_up(reign, None, why));
    }

    /// Ends the leadership in `term`, in favor of `to` if possible.
    pub(super) async fn give_up(self: Rc<Self>, term: u64, to: Option<u64>, why: String) {
        if self.own_term() != Some(term) {
            return;
        }
        let to = to.or_else(|| self.successor(&self.group.progress()));
        self.step_down(term, &why);
        if let Some(to) = to {
            within(self.context.timing.election(), self.ask_to_lead(term, to)).await;
        }
        self.resign(term);
    }

    /// Asks `to` to campaign, until group 0 has left `term`.
    async fn ask_to_lead(&self, term: u64, to: u64) {
        let is_over = || (self.group.led_term() != Some(term)).then_some(());
        loop {
            self.group.hand_over(to, false);
            let over = self.group.log().changed().until(is_over);
            if within(self.context.timing.heartbeat(), over)
                .await
                .is_some()
            {
                return;
            }
        }
    }

    /// Picks the transfer target from `has` (entry count by member): the voter with the most
    /// entries, preferring reachable voters.
    fn successor(&self, has: &BTreeMap<u64, u64>) -> Option<u64> {
        let (members, responsive) = (self.membership().logged, self.responsive_members());
        let is_there = |member: &u64| {
            responsive.contains(member) && !self.context.peers.connected_for(*member).is_zero()
        };
        let voters = members.last_voters();
        let others = has.iter().filter(|(member, _)| voters.contains(member));
        let others = others.filter(|(member, _)| **member != self.about.member);
        let next =
            others.max_by_key(|(id, len)| (is_there(id), members.is_full_voter(**id), **len));
        next.map(|(member, _)| *member)
    }

    pub(super) async fn do_transfer(self: &Rc<Self>, to: u64) -> Result<(), Error> {
        let (order, leadership) = (&self.context.order, &self.leadership);
        let term = self.own_term().ok_or(Error::NoLeader)?;
        let patience = self.context.timing.election();
        let to = match within(patience, self.prepare_transfer(term, to)).await {
            Some(to) => to?,
            None if self.own_term() == Some(term) => return Err(Error::Timeout),
            None => return Err(Error::NoLeader),
        };
        order.end();
        let closed_ns = self.context.clock.now_ns();
        let drained = async {
            self.context.wait_settled(order.last()).await;
            self.wait_replicated_to(term, to).await
        };
        if let Some(drained) = within(patience, drained).await {
            leadership.asked.set(Some(to));
            // As in etcd, this node must know the new leader by the time the call returns.
            let is_over = || {
                (self.own_term() != Some(term) && self.context.status.leader() != 0).then_some(())
            };
            let over = async {
                if drained.is_ok() {
                    self.ask_to_lead(term, to).await;
                }
                leadership.changed.until(is_over).await;
            };
            within(patience, over).await;
        }
        self.observe_leader();
        if self.own_term() != Some(term) {
            return Ok(());
        }
        // No lease could be renewed meanwhile.
        let closed_for_ns = self.context.clock.now_ns().saturating_sub(closed_ns);
        let mut node_state = self.state.borrow_mut();
        node_state.leases.extend_deadlines(closed_ns, closed_for_ns);
        drop(node_state);
        order.open();
        self.notify_leader_change();
        leadership.asked.set(None);
        leadership.changed.notify();
        Err(Error::Timeout)
    }

    /// Returns the target once it has responded and caught up, at a moment when the order is open.
    async fn prepare_transfer(self: &Rc<Self>, term: u64, to: u64) -> Result<u64, Error> {
        self.wait_open(term).await?;
        let to = match to {
            0 => {
                let has = sum_over_logs(self.shards.ask_all(|| ReadProgress).await?);
                self.successor(&has).ok_or(Error::NoLeader)?
            }
            to => to,
        };
        if !self
            .probe_members(term, |answered| answered.contains(&to))
            .await?
        {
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
        self.leadership.changed.until(look).await
    }

    /// Waits until `member` has stored the entries that the logs hold now.
    async fn wait_replicated_to(&self, term: u64, member: u64) -> Result<(), Error> {
        let lens = |logs: &[BTreeMap<u64, u64>], of: u64| -> Vec<u64> {
            let len = |log: &BTreeMap<u64, u64>| log.get(&of).copied().unwrap_or(0);
            logs.iter().map(len).collect()
        };
        let mut logs = self.shards.ask_all(|| ReadProgress).await?;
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
            logs = self.shards.ask_all(|| ReadProgress).await?;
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
