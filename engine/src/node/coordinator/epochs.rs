//! Epoch transitions, identical on every node (docs/design.md, rules 6 and 7). Each shard applies
//! its log up to the new leader's fence and waits. Once all shards are there, no entry from an
//! earlier epoch can still commit, so anything unsettled is void. The shards then resume and the
//! leader starts assigning revisions.

use std::pin::pin;
use std::rc::Rc;

use futures::future::select;

use crate::env::Env;
use crate::error::Error;
use crate::ids::{Epoch, ShardId};
use crate::node::core::Core;
use crate::node::counts;
use crate::node::message::{DropVoid, EnterEpoch};

impl<E: Env> Core<E> {
    /// Records that `shard` has applied all entries from epochs before `epoch`.
    pub(crate) fn reached_epoch(self: &Rc<Self>, shard: ShardId, epoch: u64) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        if let Some(reached) = leadership
            .reached
            .borrow_mut()
            .get_mut(usize::from(shard.0))
        {
            *reached = epoch.max(*reached);
        }
        if !leadership.is_entering.replace(true) {
            E::spawn(self.clone().enter_epochs());
        }
    }

    async fn enter_epochs(self: Rc<Self>) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        loop {
            let next = leadership.reached.borrow().iter().min().copied();
            let next = next.filter(|next| *next > self.context.order.epoch());
            let Some(next) = next else {
                return leadership.is_entering.set(false);
            };
            if let Err(error) = self.enter_epoch(next).await {
                // Fatal: this node could never enter a later epoch.
                return self.context.stop(&error);
            }
        }
    }

    async fn enter_epoch(self: &Rc<Self>, epoch: u64) -> Result<(), Error> {
        let order = &self.context.order;
        let settled = order.settled();
        counts::add(&self.context.counts.voided, order.last().abs_diff(settled));
        order.restart(settled);
        // Every shard must drop its void changes before any shard resumes.
        self.ask_cores(|| DropVoid(settled)).await?;
        order.set_epoch(epoch);
        self.ask_cores(|| EnterEpoch(epoch)).await?;
        match self.own_term() {
            Some(term) if Epoch::of_term(term).0 == epoch => self.open(term).await,
            _ => Ok(()),
        }
    }

    /// Propagates leases, alarms and the last compaction to all cores, then starts assigning
    /// revisions.
    async fn open(self: &Rc<Self>, term: u64) -> Result<(), Error> {
        let order = &self.context.order;
        let (leases, compacted, no_space, corrupt) = {
            let mut node_state = self.node_state()?.borrow_mut();
            let now = self.context.clock.now_ns();
            node_state.leases.promote(now, 0);
            let leases: Vec<i64> = node_state.leases.list().iter().map(|id| id.0).collect();
            (
                leases,
                node_state.compacted,
                node_state.no_space(),
                node_state.corrupt(),
            )
        };
        order.set_no_space(no_space);
        order.set_corrupt(corrupt);
        self.publish_leases(&leases, true).await?;
        if compacted > 0 {
            self.propagate_compaction(compacted, false).await?;
        }
        if self.own_term() == Some(term) {
            self.take_over_members()?;
            order.open();
            let (revision, epoch) = (order.settled(), order.epoch());
            let leadership = self.leadership()?;
            let silence_ms = leadership.change.silence(self.now_ms());
            order.set_fail_over_ms(silence_ms.unwrap_or(0));
            tracing::info!(revision, epoch, silence_ms, "this node leads every group");
            leadership.changed.notify();
            self.notify_leader_change();
        }
        Ok(())
    }

    /// Waits until this node has caught up with the cluster and can serve clients. Call on core 0
    /// once every core is running.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn catch_up_with_cluster(self: &Rc<Self>) -> Result<(), Error> {
        while let Err(error) = self.context.leader_revision::<E>().await {
            self.context.check_running()?;
            if self.context.is_alone() {
                let is_open = || self.context.order.is_open().then_some(());
                let open = pin!(self.leadership()?.changed.until(is_open));
                // The single-member configuration may be stale after a restart, with another member
                // now leading.
                let has_others = || (!self.context.is_alone()).then_some(());
                let others = pin!(self.context.members_changed.until(has_others));
                let stopped = pin!(self.context.wait_stopped());
                select(select(open, others), stopped).await;
            } else {
                tracing::warn!(
                    %error,
                    peer_urls = ?self.about().peer.peer_urls,
                    "this node waits for a quorum of the members; they have to reach it, too"
                );
            }
        }
        self.finish_joining().await?;
        self.wait_published().await?;
        self.leadership()?.sooner.notify();
        let order = &self.context.order;
        // Loop because another compaction may commit meanwhile. After `set_ready`, each is
        // propagated as it commits.
        let mut spread = 0;
        loop {
            let compacted = self.node_state()?.borrow().compacted;
            if compacted <= spread || order.is_open() {
                break;
            }
            self.propagate_compaction(compacted, false).await?;
            spread = compacted;
        }
        order.set_ready();
        self.context.log_active_alarms();
        if order.is_reserve_released() {
            if let Err(error) = self.checkpoint_now().await {
                let what = "the disk was full at the start, and a checkpoint was not made";
                tracing::warn!(%error, "{what}");
            }
        } else {
            // Allocate the reserve before clients can fill the disk.
            let _only = self.checkpoints.lock().await;
            self.refill_reserve().await;
        }
        Ok(())
    }
}
