//! Node-wide checkpoints of all shards, coordinated by core 0.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;

use crate::env::Env;
use crate::error::{Class, Error};
use crate::format::checkpoint::{LogEnd, Manifest};
use crate::ids::LaneId;
use crate::limits::CHECKPOINT_WAL_BYTES;
use crate::mvcc::checkpoint;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::transfer::sum_over_logs;
use crate::node::counts;
use crate::node::message::{ReadProgress, ReleaseCheckpoint, ReleaseLog, WriteCheckpoint};
use crate::node::options::WAL_DIR;
use crate::wal::{self, Lsn};

/// How often to check whether a checkpoint is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Multiplier on the log size threshold while another member is copying the last checkpoint or the
/// log after it. Bounded because startup reads the whole log into memory.
const HELD_TIMES: u64 = 16;

/// The node's checkpoint state.
#[derive(Clone, Debug, Default)]
pub struct Checkpoints {
    /// Generation of the last checkpoint started.
    pub generation: u64,
    /// Generation of the current checkpoint, if any.
    pub in_force: Option<u64>,
    /// Until this time another member needs the current checkpoint and the log after it.
    pub held_until_ns: u64,
    /// Another member's checkpoint will be installed at the next start, so none may be written.
    pub is_install_pending: bool,
    /// Lanes of a former configuration, to be removed once nothing in them is needed.
    pub foreign: Vec<LaneId>,
}

impl Checkpoints {
    pub fn new(in_force: Option<u64>, foreign: Vec<LaneId>) -> Self {
        Self {
            generation: in_force.unwrap_or(0),
            in_force,
            foreign,
            ..Self::default()
        }
    }
}

impl<E: Env> Coordinator<E> {
    /// Task that checkpoints once the log has grown enough.
    pub async fn checkpoint_when_due(self: Rc<Self>) {
        let mut replicated = BTreeMap::new();
        loop {
            E::sleep(POLL_INTERVAL).await;
            if self.context.stopped().is_some() {
                return;
            }
            if !self.context.status.is_ready() {
                continue;
            }
            let is_held = {
                let state = self.checkpoints.lock().await;
                self.refill_reserve().await;
                state.held_until_ns > self.context.clock.now_ns()
            };
            if is_held && self.is_member_catching_up(&mut replicated).await {
                self.hold_checkpoint(&mut *self.checkpoints.lock().await);
            }
            let times = if is_held { HELD_TIMES } else { 1 };
            let most = self.limits.checkpoint_bytes.saturating_mul(times);
            let is_long = self.context.space.log_bytes() > most;
            // The cluster is downgrading to a release that cannot read the existing log.
            let is_newer = self.context.data_level.get() > self.context.members().level();
            if !is_long && !is_newer && !self.may_free() {
                continue;
            }
            if is_held && is_long {
                // A member that never catches up must not hold the log forever.
                self.checkpoints.lock().await.held_until_ns = 0;
            }
            let began_ns = self.context.clock.now_ns();
            let made = self.checkpoint_now().await;
            self.note_tried(began_ns, &made);
            if let Err(error) = made {
                tracing::warn!(%error, "checkpoint failed; keeping the previous one");
            }
        }
    }

    /// Whether a member has advanced since the last poll, but not to where the logs ended then.
    /// `replicated` holds that poll's entry counts and is updated.
    async fn is_member_catching_up(&self, replicated: &mut BTreeMap<u64, u64>) -> bool {
        let now = sum_over_logs(
            self.shards
                .ask_all(|| ReadProgress)
                .await
                .unwrap_or_default(),
        );
        let before = std::mem::replace(replicated, now);
        let end = before.get(&self.about.member).copied().unwrap_or(0);
        let is_on_its_way = |(member, had): (&u64, &u64)| {
            let has = replicated.get(member);
            has.is_some_and(|has| had < has && *has < end)
        };
        before.iter().any(is_on_its_way)
    }

    /// Writes a checkpoint, using the space reserve if the disk is full.
    ///
    /// # Errors
    /// The disk is full (the previous checkpoint stays current) or has failed (the node stops).
    /// `NoLeader` if the node has not caught up or is about to install a copied checkpoint.
    pub async fn checkpoint_now(&self) -> Result<(), Error> {
        let mut state = self.checkpoints.lock().await;
        // Log replay is incomplete until the node has caught up.
        if !self.context.status.is_ready() || state.is_install_pending {
            return Err(Error::NoLeader);
        }
        self.context.space.turn_checkpoint();
        let made = self.checkpoint_or_spend(&mut state).await;
        self.context.space.turn_checkpoint();
        if self.context.space.is_reserve_released() || self.context.space.reserve_shortfall() > 0 {
            self.refill_reserve().await;
        }
        made
    }

    async fn checkpoint_or_spend(&self, state: &mut Checkpoints) -> Result<(), Error> {
        let mut made = Err(Error::NoSpace);
        if !self.context.space.is_full() {
            made = self.try_checkpoint(state).await;
        }
        if made == Err(Error::NoSpace) {
            self.release_reserve().await?;
            made = self.try_checkpoint(state).await;
        }
        made
    }

    /// Makes one attempt for [`Coordinator::checkpoint_now`] in the currently free space. Removes
    /// the partial files if it runs out.
    async fn try_checkpoint(&self, state: &mut Checkpoints) -> Result<(), Error> {
        let made = self.make_checkpoint(state).await;
        if made == Err(Error::NoSpace) {
            checkpoint::remove_others(&self.disk, state.in_force).await?;
        }
        made
    }

    async fn make_checkpoint(&self, state: &mut Checkpoints) -> Result<(), Error> {
        state.generation += 1;
        let generation = state.generation;
        // Entries from earlier epochs above the settled revision are void.
        let epoch = self.context.order.epoch();
        let settled = self.context.order.settled();
        self.context.data_level.begin_checkpoint();
        // A downgrade that commits from now on does not change what this checkpoint needs.
        let begun_at = self.context.members().level();
        let write = WriteCheckpoint {
            generation,
            settled,
            epoch,
        };
        let parts = self.shards.ask_all(|| write.clone()).await?;
        let mut lanes: BTreeMap<u16, LogEnd> = BTreeMap::new();
        for part in &parts {
            let last = lanes.entry(part.end.lane).or_default();
            *last = part.end.max(*last);
        }
        let needed = parts.iter().map(|part| part.level).fold(begun_at, u16::max);
        self.context.take_metas();
        let meta = self.state.borrow().encode();
        let manifest = Manifest {
            cluster: self.about.cluster,
            member: self.about.member,
            generation,
            settled,
            epoch,
            compacted: self.context.order.compacted().max(0),
            shards: parts.iter().map(|part| part.shard).collect(),
            groups: parts.into_iter().map(|part| part.group).collect(),
            lanes: lanes.into_values().collect(),
            meta,
        };
        if let Err(error) = checkpoint::commit(&self.disk, &manifest).await {
            if error.class() != Class::Fatal {
                return Err(Error::NoSpace);
            }
            let error = Error::from(error);
            self.context.stop(&error);
            return Err(error);
        }
        state.in_force = Some(generation);
        let level = needed.max(self.context.members().level());
        self.context.data_level.end_checkpoint(level);
        counts::add(&self.context.counts.checkpoints, 1);
        self.release(generation, &mut state.foreign).await
    }

    /// Releases the files and log covered by a checkpoint that is now durable.
    async fn release(&self, generation: u64, foreign: &mut Vec<LaneId>) -> Result<(), Error> {
        let needs = self
            .shards
            .ask_all(|| ReleaseCheckpoint(generation))
            .await?;
        if self.context.space.is_reserve_released() {
            // Refill the reserve before the log can take the freed space: the next checkpoint has
            // priority.
            self.refill_reserve().await;
        }
        // A lane knows only what its present shards need.
        if needs.iter().any(|need| need.needs_other_lanes) {
            return Ok(());
        }
        // `None` is the least: entries from an earlier era are needed until the next checkpoint.
        let mut oldest: BTreeMap<LaneId, Option<Lsn>> = BTreeMap::new();
        for (shard, need) in self.shards.all().zip(&needs) {
            let least = oldest.entry(self.context.layout.lane(shard));
            let least = least.or_insert(need.oldest);
            *least = need.oldest.min(*least);
        }
        let released = oldest
            .iter()
            .filter_map(|(lane, lsn)| Some(self.context.ask_lane(*lane, ReleaseLog((*lsn)?))));
        join_all(released)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        if oldest.values().all(Option::is_some) {
            for lane in foreign.drain(..) {
                wal::remove_lane(&self.disk, WAL_DIR, lane).await?;
            }
        }
        Ok(())
    }
}

const _: () = assert!(CHECKPOINT_WAL_BYTES > 0);
