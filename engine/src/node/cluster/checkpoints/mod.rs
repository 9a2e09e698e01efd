//! Node-wide checkpoints of all shards, and their transfer between members.

mod catch_up;
pub(crate) mod fetch;
pub(crate) mod pace;
mod renewal;
pub(crate) mod send;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::lock::Mutex;

use crate::env::activity::Activity;
use crate::env::task::{next_period, sleep};
use crate::env::turn;
use crate::error::{Class, Error};
use crate::format::document;
use crate::format::fault::Fault;
use crate::format::manifest::{LogEnd, Manifest, ShardImage};
use crate::ids::{LaneId, ShardId};
use crate::limits::CHECKPOINT_WAL_BYTES;
use crate::mvcc::checkpoint;
use crate::node::cluster::checkpoints::catch_up::{CatchUp, Progress};
use crate::node::cluster::checkpoints::pace::ReclaimPace;
use crate::node::cluster::install::HELD;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cores::context::counts;
use crate::node::cores::context::full_disk::record_space_check;
use crate::node::cores::message::Urgency;
use crate::node::options::WAL_DIR;
use crate::node::resources::space::reserve::Reserve;
use crate::node::resources::space::shortage::SpaceShortage;
use crate::node::shard::lane::writer::LaneWriter;
use crate::node::shard::upkeep::checkpoint::WriteCheckpoint;
use crate::wal::{self, Lsn};

/// How often to check whether a checkpoint is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Multiplier on the log size threshold while another member is copying the last checkpoint or the
/// log after it. Bounded because each entry takes memory, and a start takes time for each.
const HELD_TIMES: u64 = 16;

/// The manifest may take 1/N of what was logged for it.
const META_PARTS: u64 = 8;

/// The node's checkpoint state.
#[derive(Default)]
pub(crate) struct CheckpointState {
    /// Generation of the last checkpoint started.
    generation: u64,
    /// Generation of the current checkpoint, if any.
    in_force: Option<u64>,
    shards: Arc<[ShardImage]>,
    /// The shards know what has changed since the current checkpoint, and its files are sound.
    allows_deltas: bool,
    /// The size of the leases and users, which each checkpoint writes whole.
    meta_bytes: u64,
    /// See [`WriteCheckpoint`].
    urgent_log_bytes: u64,
    /// Until this time another member needs the current checkpoint and the log after it.
    held_until_ns: u64,
    /// Another member's checkpoint will be installed at the next start, so none may be written.
    is_install_pending: bool,
    /// Lanes of a former configuration, to be removed once nothing in them is needed.
    foreign: Vec<LaneId>,
}

impl CheckpointState {
    pub fn new(manifest: Option<&Manifest>, foreign: Vec<LaneId>) -> Self {
        let in_force = manifest.map(|it| it.generation);
        Self {
            shards: manifest.map(|it| it.shards[..].into()).unwrap_or_default(),
            allows_deltas: manifest.is_some(),
            generation: in_force.unwrap_or(0),
            in_force,
            foreign,
            ..Self::default()
        }
    }

    /// Defers the next checkpoint, and with it the purge, for [`HELD`] from now. Returns whether it
    /// was deferred already.
    fn hold(&mut self, now_ns: u64) -> bool {
        std::mem::replace(&mut self.held_until_ns, now_ns + HELD.as_nanos() as u64) > now_ns
    }
}

pub(crate) struct Checkpoints {
    local: Rc<LocalMember>,
    /// Locked while a checkpoint is written, read or replaced, and while the reserve changes.
    state: Mutex<CheckpointState>,
    /// A member has finished its copy, and none has asked for a part since.
    is_copied: Cell<bool>,
    reserve: Reserve,
    reserve_shortage: SpaceShortage,
    pace: ReclaimPace,
}

impl Checkpoints {
    pub fn new(local: &Rc<LocalMember>, state: CheckpointState) -> Self {
        Self {
            local: local.clone(),
            state: Mutex::new(state),
            is_copied: Cell::new(false),
            reserve: Reserve::new(local.disk.clone(), local.context.space.clone()),
            reserve_shortage: SpaceShortage::default(),
            pace: ReclaimPace::default(),
        }
    }

    /// Allocates the reserve before clients can fill the disk.
    pub async fn prepare_for_clients(&self) {
        if !self.local.context.space.is_reserve_released() {
            let _only = self.state.lock().await;
            self.refill_reserve().await;
        } else if let Err(error) = self.make().await {
            tracing::warn!(%error, "checkpoint failed after starting on a full disk");
        }
    }

    /// Task that checkpoints once the log has grown enough.
    pub async fn run(self: Rc<Self>) {
        let (context, mut catch_up) = (&self.local.context, CatchUp::default());
        let (order, space, now) = (&context.order, &context.space, || context.clock.now_ns());
        loop {
            next_period(POLL_INTERVAL, context.core).await;
            if context.stopped().is_some() {
                return;
            }
            if !context.status.is_ready() {
                continue;
            }
            let (is_held, meta_bytes) = {
                let state = self.state.lock().await;
                self.refill_reserve().await;
                (state.held_until_ns > now(), state.meta_bytes)
            };
            match is_held {
                true => self.follow(&mut catch_up).await,
                false => catch_up = CatchUp::default(),
            }
            let times = if is_held && context.memory.room() > 0 {
                HELD_TIMES
            } else {
                1
            };
            let most = self
                .local
                .limits
                .checkpoint_bytes
                .saturating_mul(times)
                .max(META_PARTS * meta_bytes);
            let is_long = context.space.log_bytes() > most;
            // The cluster is downgrading to a release that cannot read the existing log.
            let is_newer = context.data_level.get() > context.members().level();
            if !is_long && !is_newer && !self.pace.is_due(order, space, is_held, now()) {
                continue;
            }
            if is_held && is_long {
                // A member that never catches up must not hold the log forever.
                self.state.lock().await.held_until_ns = 0;
            }
            let began_ns = now();
            let made = self.make_within(most.saturating_mul(2)).await;
            let took_ns = made.is_ok().then(|| now().saturating_sub(began_ns));
            self.pace.record(order, space, took_ns, now());
            if let Err(error) = made {
                tracing::warn!(%error, "checkpoint failed; keeping the previous one");
            }
        }
    }

    /// Holds the log while a member catches up from it, and ends the hold once the last member to
    /// copy the checkpoint has caught up. Retired files stay on the disk for as long as it lasts.
    async fn follow(&self, catch_up: &mut CatchUp) {
        let logs = self.local.shards.progress_by_log().await;
        let progress = catch_up.poll(self.local.about.member, logs.unwrap_or_default());
        let mut state = self.state.lock().await;
        match progress {
            Progress::Advancing => _ = state.hold(self.local.context.clock.now_ns()),
            Progress::Complete if self.is_copied.take() => state.held_until_ns = 0,
            Progress::Complete | Progress::Stalled => {}
        }
    }

    /// Writes a checkpoint, using the space reserve if the disk is full.
    ///
    /// # Errors
    /// The disk is full (the previous checkpoint stays current) or has failed (the node stops).
    /// `NoLeader` if the node has not caught up or is about to install a copied checkpoint.
    pub async fn make(&self) -> Result<(), Error> {
        self.make_within(0).await
    }

    /// Writes a checkpoint, which becomes urgent once the log has grown to `log_bytes`.
    async fn make_within(&self, log_bytes: u64) -> Result<(), Error> {
        let mut state = self.state.lock().await;
        state.urgent_log_bytes = log_bytes;
        // Log replay is incomplete until the node has caught up.
        if !self.local.context.status.is_ready() || state.is_install_pending {
            return Err(Error::NoLeader);
        }
        self.local.context.space.turn_checkpoint();
        let made = self.checkpoint_or_spend(&mut state).await;
        self.local.context.space.turn_checkpoint();
        if self.local.context.space.is_reserve_released()
            || self.local.context.space.reserve_shortfall() > 0
        {
            self.refill_reserve().await;
        }
        made
    }

    /// Writes a checkpoint with new index files.
    async fn make_whole(&self) -> Result<(), Error> {
        self.state.lock().await.allows_deltas = false;
        self.make().await
    }

    /// Reads the manifest back.
    pub async fn verify_manifest(&self) -> Result<(), Fault> {
        let (state, path) = (self.state.lock().await, checkpoint::manifest_path());
        let Some(generation) = state.in_force else {
            return Ok(());
        };
        let image = document::read(&self.local.disk, &path).await?;
        let manifest = image.map(|it| Manifest::decode(&path, &it)).transpose()?;
        match manifest.is_some_and(|it| it.generation == generation) {
            true => Ok(()),
            false => Err(Fault::corrupt(&path, 0, "the file is missing or outdated")),
        }
    }

    /// Reads a shard's index file at about `rate` bytes per second, and replaces it if it is
    /// damaged. Otherwise only the next start would notice, and fail.
    pub async fn scrub_index(&self, shard: ShardId, rate: NonZeroU64) {
        let current = async || {
            self.state
                .lock()
                .await
                .shards
                .get(usize::from(shard.0))
                .cloned()
        };
        let Some(image) = current().await else { return };
        let identity = self.local.about.identity();
        let pause = async |bytes| sleep(Duration::from_nanos(bytes * 1_000_000_000 / rate)).await;
        if let Err(error) =
            checkpoint::verify(&self.local.disk, identity, shard, &image, pause).await
            && current()
                .await
                .is_some_and(|it| it.file_generation() == image.file_generation())
        {
            let is_replaced = self.make_whole().await.is_ok();
            self.local.report_damaged_file(&error, is_replaced);
        }
    }

    async fn checkpoint_or_spend(&self, state: &mut CheckpointState) -> Result<(), Error> {
        let mut made = Err(Error::NoSpace);
        if !self.local.context.space.is_full() {
            made = self.try_checkpoint(state).await;
        }
        if made == Err(Error::NoSpace) {
            self.release_reserve().await?;
            made = self.try_checkpoint(state).await;
        }
        made
    }

    /// Makes one attempt for [`Self::make`] in the currently free space. Removes
    /// the partial files if it runs out.
    async fn try_checkpoint(&self, state: &mut CheckpointState) -> Result<(), Error> {
        let made = self.make_checkpoint(state).await;
        if made == Err(Error::NoSpace) {
            checkpoint::remove_others(&self.local.disk, &state.shards).await?;
        }
        made
    }

    async fn make_checkpoint(&self, state: &mut CheckpointState) -> Result<(), Error> {
        state.generation += 1;
        let generation = state.generation;
        // Entries from earlier epochs above the settled revision are void.
        let epoch = self.local.context.order.epoch();
        let settled = self.local.context.order.settled();
        self.local.context.data_level.begin_checkpoint();
        // A downgrade that commits from now on does not change what this checkpoint needs.
        let begun_at = self.local.context.members().level();
        // A failed attempt leaves it off: its blocks must not be written again.
        let allows_deltas = std::mem::take(&mut state.allows_deltas);
        let write = WriteCheckpoint {
            generation,
            settled,
            epoch,
            urgent_log_bytes: state.urgent_log_bytes,
            last: allows_deltas.then(|| state.shards.clone()),
        };
        let parts = self
            .local
            .shards
            .every()
            .call(async move |shard| shard.checkpointer.write(&write).await);
        let parts = turn::scope(Activity::Checkpoint, parts).await?;
        let mut lanes: BTreeMap<u16, LogEnd> = BTreeMap::new();
        for part in &parts {
            let last = lanes.entry(part.end.lane).or_default();
            *last = part.end.max(*last);
        }
        let needed = parts.iter().map(|part| part.level).fold(begun_at, u16::max);
        self.local.context.settler.take_metas();
        let meta = self.local.state.borrow().encode();
        let manifest = Manifest {
            cluster: self.local.about.cluster,
            member: self.local.about.member.0,
            generation,
            settled,
            epoch: epoch.0,
            compacted: self.local.context.order.compacted().max(0),
            shards: parts.iter().map(|part| part.shard.clone()).collect(),
            groups: parts.into_iter().map(|part| part.group).collect(),
            lanes: lanes.into_values().collect(),
            meta,
            store: self.local.about.store,
        };
        if let Err(error) = checkpoint::commit(&self.local.disk, &manifest).await {
            if error.class() != Class::Fatal {
                return Err(Error::NoSpace);
            }
            let error = Error::from(error);
            self.local.context.stop(&error);
            return Err(error);
        }
        state.in_force = Some(generation);
        (state.shards, state.allows_deltas) = (manifest.shards.into(), true);
        state.meta_bytes = manifest.meta.len() as u64;
        self.local.context.witness.draft().witness.checkpoint = Some(settled);
        self.local.context.drafted(Urgency::Usual);
        let needed = needed.max(self.local.context.witness.level().await);
        let level = needed.max(self.local.context.members().level());
        if self.local.context.data_level.end_checkpoint(level) {
            tracing::info!("the previous release can open the data directory");
        }
        counts::add(&self.local.context.counts.checkpoints, 1);
        self.release(generation, &mut state.foreign).await
    }

    /// Releases the files and log covered by a checkpoint that is now durable.
    async fn release(&self, generation: u64, foreign: &mut Vec<LaneId>) -> Result<(), Error> {
        let needs = self
            .local
            .shards
            .every()
            .call(async move |shard| shard.checkpointer.release(generation).await)
            .await?;
        if self.local.context.space.is_reserve_released() {
            // Refill the reserve before the log can take the freed space: the next checkpoint has
            // priority.
            self.refill_reserve().await;
        }
        // A lane knows only what its present shards need.
        let has_moved = needs.iter().any(|need| need.needs_other_lanes);
        // `None` is the least: entries from an earlier era are needed until the next checkpoint.
        let mut oldest: BTreeMap<LaneId, Option<Lsn>> = BTreeMap::new();
        for (shard, need) in self.local.shards.ids().zip(&needs) {
            let least = oldest.entry(self.local.context.layout.lane(shard));
            let least = least.or_insert(need.oldest);
            *least = need.oldest.min(*least);
        }
        let released = oldest.iter().map(|(lane, lsn)| {
            let needed = lsn.filter(|_| !has_moved);
            LaneWriter::remote(&self.local.context, *lane).call(async move |lane| {
                lane.release(needed).await;
                Ok(())
            })
        });
        join_all(released)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        if oldest.values().all(Option::is_some) && !foreign.is_empty() {
            (self.local.context.witness)
                .forget_lanes(&self.local.disk, foreign)
                .await?;
            for lane in foreign.drain(..) {
                wal::remove_lane(&self.local.disk, WAL_DIR, lane).await?;
            }
        }
        Ok(())
    }

    /// Releases the disk reserve. The caller must hold the checkpoint lock.
    async fn release_reserve(&self) -> Result<(), Error> {
        Ok(self.reserve.release(&self.local.limits).await?)
    }

    /// Refills the disk reserve as far as space allows. The caller must hold the checkpoint lock.
    async fn refill_reserve(&self) {
        if let Some(is_complete) = self.reserve.refill(&self.local.limits).await {
            let what = "the checkpoint reserve";
            let shortage = &self.reserve_shortage;
            record_space_check(&self.local.context, shortage, is_complete, what);
        }
    }

    /// Rewrites fragmented pages and frees the space. On a full disk it uses the reserve, one shard
    /// at a time, and repeats while that frees space.
    ///
    /// # Errors
    /// The disk has too little space or has failed.
    pub async fn defragment(&self) -> Result<(), Error> {
        loop {
            let before = self.local.context.space.used_bytes();
            let rewritten = match self.local.context.space.is_full() {
                true => self.rewrite_in_reserve().await,
                false => self.rewrite_all().await,
            };
            self.make_whole().await?;
            match rewritten {
                Err(Error::NoSpace) if self.local.context.space.used_bytes() < before => {}
                rewritten => return rewritten,
            }
        }
    }

    async fn rewrite_all(&self) -> Result<(), Error> {
        self.local
            .shards
            .every()
            .limited(0)
            .call(async |shard| shard.reclaimer.defragment().await)
            .await
            .map(drop)
    }

    async fn rewrite_in_reserve(&self) -> Result<(), Error> {
        let _only = self.state.lock().await;
        self.release_reserve().await?;
        let mut all = Ok(());
        for shard in self.local.shards.ids() {
            let shard = self.local.shards.at(shard).limited(0);
            let rewritten = shard.call(async |shard| shard.reclaimer.defragment().await);
            all = all.and(rewritten.await);
        }
        all
    }
}

const _: () = assert!(CHECKPOINT_WAL_BYTES > 0);
