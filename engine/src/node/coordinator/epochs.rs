//! Epoch transitions, identical on every node (protocol.md, rules 6 and 7). Each shard applies
//! its log up to the new leader's fence and waits. Once all shards are there, no entry from an
//! earlier epoch can still commit, so anything unsettled is void. The shards then resume and the
//! leader starts assigning revisions.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;

use futures::StreamExt;
use futures::future::select;
use futures::stream::FuturesUnordered;

use crate::env::Env;
use crate::error::Error;
use crate::format::fault::Fault;
use crate::ids::ShardId;
use crate::node::coordinator::Coordinator;
use crate::node::counts;
use crate::node::markers;
use crate::node::message::{DropVoid, EnterEpoch, TakeLead};

/// How often a winner's patience with its own lag is doubled, from half an election timeout.
const DOUBLINGS_MAX: u32 = 4;

pub(super) struct Epochs {
    /// The epoch that each shard has reached.
    reached: RefCell<Vec<u64>>,
    is_entering: Cell<bool>,
    /// Takeovers that this node has given up since the last epoch began.
    failed_takeovers: Cell<u32>,
}

impl Epochs {
    pub fn new(shards: u16, epoch: u64) -> Self {
        Self {
            reached: RefCell::new(vec![epoch; usize::from(shards)]),
            is_entering: Cell::new(false),
            failed_takeovers: Cell::new(0),
        }
    }
}

impl<E: Env> Coordinator<E> {
    /// Records that `shard` has applied all entries from epochs before `epoch`.
    pub(crate) fn reached_epoch(self: &Rc<Self>, shard: ShardId, epoch: u64) {
        if let Some(reached) = self
            .epochs
            .reached
            .borrow_mut()
            .get_mut(usize::from(shard.0))
        {
            *reached = epoch.max(*reached);
        }
        if !self.epochs.is_entering.replace(true) {
            E::spawn(self.clone().enter_epochs());
        }
    }

    async fn enter_epochs(self: Rc<Self>) {
        loop {
            let next = self.epochs.reached.borrow().iter().min().copied();
            let next = next.filter(|next| *next > self.context.order.epoch());
            let Some(next) = next else {
                return self.epochs.is_entering.set(false);
            };
            if let Err(error) = self.enter_epoch(next).await {
                // Fatal: this node could never enter a later epoch.
                return self.context.stop(&error);
            }
        }
    }

    async fn enter_epoch(self: &Rc<Self>, epoch: u64) -> Result<(), Error> {
        // If the epoch is another leader's, this node has to stop assigning revisions first.
        self.observe_leader();
        let order = &self.context.order;
        let settled = order.settled();
        counts::add(&self.context.counts.voided, order.last().abs_diff(settled));
        order.restart(settled);
        // Every shard must drop its void changes before any shard resumes.
        self.shards.ask_cores(|| DropVoid(settled)).await?;
        order.set_epoch(epoch);
        self.epochs.failed_takeovers.set(0);
        self.shards.ask_cores(|| EnterEpoch(epoch)).await.map(drop)
    }

    /// Task of the winner of group 0 in `term`: it takes over the other groups, or gives way.
    pub(super) async fn lead(self: Rc<Self>, term: u64) {
        let (to, why) = match self.while_leading(term, self.take_groups(term)).await {
            Err(_) => return,
            Ok(Ok(None)) => match self.open(term).await {
                Ok(()) => return,
                Err(error) => return self.context.stop(&error),
            },
            Ok(Ok(Some(better))) => (Some(better), "timed out catching up on shard logs"),
            Ok(Err(_)) => (None, "failed to win the election in every shard"),
        };
        self.epochs.failed_takeovers.update(|count| count + 1);
        self.give_up(term, to, why.to_owned()).await;
    }

    /// Returns `None` once every shard has applied this leader's fence, or a member that is ahead
    /// of this one in some log.
    async fn take_groups(&self, term: u64) -> Result<Option<u64>, Error> {
        let doublings = self.epochs.failed_takeovers.get().min(DOUBLINGS_MAX);
        let lead = TakeLead {
            reign: term,
            members: self.membership().logged,
            patience: self.context.timing.election() / 2 * (1 << doublings),
        };
        let taken = self
            .shards
            .all()
            .map(|shard| self.shards.ask(shard, lead.clone()));
        let mut taken: FuturesUnordered<_> = taken.collect();
        while let Some(better) = taken.next().await {
            if let Some(better) = better? {
                return Ok(Some(better));
            }
        }
        Ok(None)
    }

    /// Propagates leases, alarms and the last compaction to all cores, then starts assigning
    /// revisions.
    async fn open(self: &Rc<Self>, term: u64) -> Result<(), Error> {
        let order = &self.context.order;
        if self.about.is_reduced && self.context.is_alone() {
            // The forced membership has committed in every log.
            let unmarked = markers::unmark_forced(&self.disk).await;
            unmarked.map_err(Fault::into_fatal)?;
        }
        if self.own_term() != Some(term) {
            return Ok(());
        }
        let (leases, compacted) = {
            let silence_ms = self.silence_ms();
            let mut state = self.state.borrow_mut();
            let now = self.context.clock.now_ns();
            let led_until = silence_ms.map_or(0, |ms| now.saturating_sub(ms * 1_000_000));
            self.context.alarms.publish(&state.alarms);
            // A standby's leases end when those of its source do.
            if !self.context.alarms.is_standby() {
                state.leases.promote_after(led_until, now, 0);
            }
            let leases: Vec<i64> = state.leases.list().iter().map(|id| id.0).collect();
            (leases, state.compacted)
        };
        self.publish_leases(&leases, true).await?;
        if compacted > 0 {
            self.propagate_compaction(compacted, false).await?;
        }
        if self.own_term() == Some(term) {
            order.open();
            let (revision, epoch, silence_ms) = (order.settled(), order.epoch(), self.silence_ms());
            self.context
                .status
                .set_fail_over_ms(silence_ms.unwrap_or(0));
            tracing::info!(
                revision,
                epoch,
                silence_ms,
                "leader is ready to accept writes"
            );
            self.notify_leader_change();
            E::spawn(self.clone().complete_changes(term));
        }
        Ok(())
    }

    /// Waits until this node has caught up with the cluster and can serve clients.
    pub(crate) async fn catch_up_with_cluster(self: &Rc<Self>) -> Result<(), Error> {
        let (context, order) = (&self.context, &self.context.order);
        while let Err(error) = context.leader_revision::<E>().await {
            context.check_running()?;
            if context.is_alone() {
                let is_open = || order.is_open().then_some(());
                let open = pin!(self.leadership.changed.until(is_open));
                // The single-member configuration may be stale after a restart, with another member
                // now leading.
                let has_others = || (!context.is_alone()).then_some(());
                let others = pin!(context.members_changed.until(has_others));
                select(select(open, others), pin!(context.wait_stopped())).await;
            } else {
                tracing::warn!(
                    %error,
                    peer_urls = ?self.about.peer.peer_urls,
                    remedy = "start a majority of the voters and check that they reach \
                              each other's peer URLs; members that lost their data \
                              cannot vote, so if a majority did, use \
                              --force-new-cluster or restore from a snapshot",
                    "waiting for a quorum"
                );
            }
        }
        self.wait_published().await?;
        // Loop because another compaction may commit meanwhile. After `set_ready`, each is
        // propagated as it commits.
        let mut spread = 0;
        loop {
            let compacted = self.state.borrow().compacted;
            if compacted <= spread || order.is_open() {
                break;
            }
            self.propagate_compaction(compacted, false).await?;
            spread = compacted;
        }
        self.log_membership();
        context.alarms.publish(&self.state.borrow().alarms);
        context.status.set_ready();
        context.log_active_alarms();
        if context.space.is_reserve_released() {
            if let Err(error) = self.checkpoint_now().await {
                tracing::warn!(%error, "checkpoint failed after starting on a full disk");
            }
        } else {
            // Allocate the reserve before clients can fill the disk.
            let _only = self.checkpoints.lock().await;
            self.refill_reserve().await;
        }
        self.check_before_serving().await
    }
}
