//! Leadership transfer. Writes stop only once the successor has shown that it is alive and in step,
//! and it is told to campaign only once it has every entry. A leader that cannot go on waits for
//! neither.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use crate::env::task::{sleep, within};
use crate::error::Error;
use crate::ids::MemberId;
use crate::node::cluster::reign::term::Term;

/// How often a transfer checks what its target has stored.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) struct Transfer {
    term: Rc<Term>,
    /// A transfer because of a slow disk is in progress.
    is_leaving: Cell<bool>,
}

impl Transfer {
    pub(super) fn new(term: &Rc<Term>) -> Self {
        let (term, is_leaving) = (term.clone(), Cell::new(false));
        Self { term, is_leaving }
    }

    /// Starts a transfer without waiting, because this node must stop. In-flight requests get no
    /// response.
    pub fn abdicate(&self) {
        if let Some(to) = self.term.successor() {
            tracing::warn!(
                to = format!("{to:x}"),
                to_name = self.term.member_name(to),
                "transferring leadership before stopping"
            );
            self.term.hand_over(to, true);
        }
    }

    /// Hands over because this node's disk holds writes up. If they cannot even finish, it leaves
    /// them to the others.
    pub(super) fn leave_slow_disk(self: &Rc<Self>) {
        if self.term.is_sole_voter() || self.is_leaving.replace(true) {
            return;
        }
        tracing::warn!("leader disk is slow; transferring leadership");
        let this = self.clone();
        self.term.spawn(async move {
            if this.to(None).await.is_err() && this.term.has_quorum_of_others() {
                this.term
                    .give_up(None, "the disk holds up writes".to_owned());
            }
            this.is_leaving.set(false);
        });
    }

    /// Hands over to a member that is not `full`, as this one is.
    pub fn leave_full_memory(self: &Rc<Self>, full: &BTreeSet<MemberId>) {
        let (this, mut progress) = (self.clone(), self.term.group.followers().progress());
        progress.retain(|member, _| !full.contains(member));
        if let Some(to) = self.term.successor_by(&progress) {
            tracing::warn!("the index is at its memory limit; transferring leadership");
            self.term
                .spawn(async move { drop(this.to(Some(to)).await) });
        }
    }

    /// See [`Cluster::hand_over`](crate::node::frontend::cluster::Cluster::hand_over).
    pub async fn to(&self, to: Option<MemberId>) -> Result<(), Error> {
        let (term, context) = (&self.term, &self.term.context);
        let patience = context.timing.election();
        let prepared = term.during(within(patience, self.prepare(to))).await?;
        let to = prepared.ok_or(Error::Timeout)??;
        context.order.end();
        let closed_ns = context.clock.now_ns();
        if term.during(self.drain_and_ask(to)).await.is_ok() {
            // No lease could be renewed meanwhile.
            let closed_for_ns = context.clock.now_ns().saturating_sub(closed_ns);
            term.state
                .borrow_mut()
                .leases
                .extend_deadlines(closed_ns, closed_for_ns);
            term.open();
            return Err(Error::Timeout);
        }
        context.check_running()?;
        // As in etcd, this node must know the new leader by the time the call returns.
        let is_known = || context.status.leader();
        within(patience, context.leader_changed.until(is_known)).await;
        Ok(())
    }

    /// Returns the target once it has responded and caught up, at a moment when the order is open.
    async fn prepare(&self, to: Option<MemberId>) -> Result<MemberId, Error> {
        let term = &self.term;
        term.wait_open().await;
        let to = match to {
            None => term
                .successor_by(&term.shards.progress().await?)
                .ok_or(Error::NoLeader)?,
            Some(to) => to,
        };
        if !term.probe_members(|answered| answered.contains(&to)).await {
            return Err(Error::Timeout);
        }
        self.wait_replicated_to(to).await?;
        // Another transfer may have closed it.
        term.wait_open().await;
        Ok(to)
    }

    /// Returns only if the transfer has failed. Otherwise the term ends.
    async fn drain_and_ask(&self, to: MemberId) {
        let (term, context) = (&self.term, &self.term.context);
        let drained = async {
            context.settler.wait_settled(context.order.last()).await;
            term.wait_for_proposals().await?;
            self.wait_replicated_to(to).await
        };
        if within(context.timing.election(), drained).await == Some(Ok(())) {
            within(context.timing.election(), term.ask_to_lead(to)).await;
        }
        if term.group.led_term() != Some(term.number) {
            pending().await
        }
    }

    /// Waits until `member` has stored the entries that the logs hold now.
    async fn wait_replicated_to(&self, member: MemberId) -> Result<(), Error> {
        let (shards, own) = (&self.term.shards, self.term.about.member);
        let mut logs = shards.progress_by_log().await?;
        let goal: Vec<_> = logs.iter().map(|log| log.get(&own).copied()).collect();
        while (logs.iter().zip(&goal)).any(|(log, goal)| log.get(&member) < goal.as_ref()) {
            sleep(PROGRESS_POLL_INTERVAL).await;
            logs = shards.progress_by_log().await?;
        }
        Ok(())
    }
}
