//! Per-core startup: opens the lane, loads the shards' indexes and groups, and spawns the
//! background tasks. See [`crate::node::startup`] for the sequence.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;

use crate::env::Env;
use crate::error::Error;
use crate::format::checkpoint::Manifest;
use crate::format::identity::Identity;
use crate::format::superblock::Superblock;
use crate::group::codec::{self, position};
use crate::group::recovered::GroupLog;
use crate::group::types::{LogId, Members, Peer};
use crate::group::{Group, Start};
use crate::ids::{CoreId, LaneId, ShardId};
use crate::limits::{NODE_STAGED_BYTES, PAGE_HANDLES_MAX, PAGE_HANDLES_NODE, STAGED_BYTES_MIN};
use crate::mvcc::pages::PageOptions;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::checkpoints::Checkpoints;
use crate::node::coordinator::state::NodeState;
use crate::node::core::context::{ContextParts, CoreContext};
use crate::node::core::load::LoadMax;
use crate::node::core::log_usage::run_lane;
use crate::node::core::shards::Shards;
use crate::node::core::status::About;
use crate::node::core::{Core, CoreParts};
use crate::node::options::WAL_DIR;
use crate::node::shard::Shard;
use crate::node::shard::replicate::GroupOwner;
use crate::node::shard::store::{Leases, Store};
use crate::node::startup::cluster::Cluster;
use crate::node::startup::small_volume::{DiskCapacity, free_bytes};
use crate::node::startup::{BootError, CoreEnv, CoreImage, NodeOptions, stored_index};
use crate::node::task::yield_now;
use crate::node::upkeep::reserve;
use crate::wal::{Lane, LaneTail, sync_lane};

/// Timeout for closing the log at shutdown.
const CLOSE_MAX: Duration = Duration::from_secs(2);

/// Opens this core's lane, if it has one, and its shards with their groups.
///
/// # Errors
/// The data is damaged or unreadable.
pub async fn prepare<E: Env>(
    image: CoreImage,
    outside: CoreEnv<E>,
    options: &NodeOptions,
) -> Result<Rc<Core<E>>, BootError> {
    let CoreImage {
        core,
        superblock,
        manifest,
        logs,
        cluster,
        tail,
        era,
        foreign,
        room,
    } = image;
    let mut options = options.clone();
    options.shards = Some(superblock.shards);
    room.fit(&mut options);
    let options = &options;
    let identity = superblock.identity();
    for unused in &foreign {
        sync_lane(&outside.disk, WAL_DIR, *unused).await?;
    }
    let lane = if core.0 < options.lanes {
        Some(lane(&outside, core, era, identity, tail, room, options).await?)
    } else {
        None
    };
    let manifest = manifest.as_deref();
    let context = context(core, &superblock, manifest, &cluster, &outside, options)?;
    let context = Rc::new(context);

    let leases: Leases = Rc::default();
    let mut shards = Vec::new();
    shards.resize_with(superblock.shards as usize, || None);
    for (id, log) in logs {
        let base = Base::of(manifest, id);
        let disk = outside.disk.clone();
        let store = load::<E>(&disk, &superblock, manifest, id, &leases, options).await?;
        let floor = (base.settled, base.epoch);
        let lane = lane.clone().expect("shards are dealt to cores with a log");
        let shard = Shard::new(id, context.clone(), (disk, lane), identity, store, floor);
        let shard = Rc::new(shard);
        open_group(&shard, log, &cluster, base, options).await?;
        shards[id.0 as usize] = Some(shard);
    }
    let shards = Rc::new(Shards::new(context, shards));
    let (about, limits) = (about(&superblock, options), options.limits.clone());
    let checkpoints = Checkpoints::new(manifest.map(|manifest| manifest.generation), foreign);
    let (own, contacts) = (shards.clone(), cluster.contacts);
    Ok(Rc::new(Core::new(CoreParts {
        coordinator: Coordinator::new(own, about.clone(), limits.clone(), checkpoints, contacts),
        limits,
        about,
        shards,
        leases,
        lane,
        disk: outside.disk,
    })))
}

fn about(superblock: &Superblock, options: &NodeOptions) -> About {
    About {
        cluster: superblock.cluster,
        member: superblock.member,
        peer: Peer {
            level: options.level(),
            ..options.peer.clone()
        },
        joins_existing: options.joins_existing,
        is_reduced: options.is_reduced,
    }
}

/// Opens the log. Each start creates a segment, so repeated restarts could fill the disk. If this
/// start used the reserve, or there is no space to refill it and create another segment, schedules
/// a checkpoint to release old segments before serving clients.
async fn lane<E: Env>(
    outside: &CoreEnv<E>,
    core: CoreId,
    era: u64,
    identity: Identity,
    tail: Option<LaneTail>,
    mut room: DiskCapacity,
    options: &NodeOptions,
) -> Result<Lane<E::Disk>, BootError> {
    let create = || {
        let (disk, dir, tail) = (outside.disk.clone(), WAL_DIR.to_owned(), tail.clone());
        Lane::create(disk, dir, LaneId(core.0), era, identity, tail, options.lane)
    };
    let lane = match create().await {
        // A disk quota does not show in the free space that `room` went by.
        Err(error) if error.is_no_space() => {
            reserve::spend(&outside.disk).await?;
            (room.kept, room.is_spent) = (0, true);
            create().await?
        }
        created => created?,
    };
    let missing = options
        .limits
        .reserve_total_bytes()
        .saturating_sub(room.kept);
    let spare = match lane.stats().ready {
        0 => options.lane.segment_bytes,
        _ => 0,
    };
    let free = free_bytes(&outside.disk, WAL_DIR).await?;
    if room.is_spent || free < missing.saturating_add(spare) {
        outside.order.set_reserve_released(true);
    }
    outside.order.set_reserve_shortfall(missing);
    Ok(lane)
}

/// A shard's position in the checkpoint.
struct Base {
    settled: i64,
    epoch: u64,
    generation: u64,
    applied: Option<LogId>,
    members: Option<Members>,
}

impl Base {
    fn of(manifest: Option<&Manifest>, id: ShardId) -> Self {
        let Some(manifest) = manifest else {
            return Self {
                settled: 1,
                epoch: 0,
                generation: 0,
                applied: None,
                members: None,
            };
        };
        let group = manifest.groups.get(id.0 as usize);
        let applied = group.and_then(|group| group.last.as_ref()).map(position);
        Self {
            settled: manifest.settled,
            epoch: manifest.epoch,
            generation: manifest.generation,
            applied,
            members: group.and_then(|it| codec::read_checkpointed(id.group(), &it.membership)),
        }
    }
}

fn context<E: Env>(
    core: CoreId,
    superblock: &Superblock,
    manifest: Option<&Manifest>,
    cluster: &Cluster,
    outside: &CoreEnv<E>,
    options: &NodeOptions,
) -> Result<CoreContext, Error> {
    if core == CoreId(0) {
        // Must happen before any core replays its log.
        outside.order.restart(manifest.map_or(1, |m| m.settled));
        outside.order.set_epoch(manifest.map_or(0, |m| m.epoch));
        outside.order.raise_level(cluster.level);
        if !cluster.is_joining {
            outside.order.set_whole();
        }
    }
    let node_state = match (core, manifest) {
        (CoreId(0), Some(manifest)) => Some(NodeState::decode(&manifest.meta, options.ttl_min_s)?),
        (CoreId(0), None) => Some(NodeState::new(options.ttl_min_s)),
        _ => None,
    };
    if let Some(node_state) = &node_state {
        let auth = outside.order.auth();
        auth.set_ttl_ns(options.limits.token_ttl.as_nanos() as u64);
        auth.set_logins(node_state.logins);
        auth.publish(node_state.accounts.clone());
    }
    Ok(CoreContext::new(ContextParts {
        core,
        cores: options.cores,
        lanes: options.lanes,
        shards: superblock.shards,
        order: Arc::clone(&outside.order),
        mail: outside.mail.clone(),
        timing: options.timing,
        kept_log_bytes: options.limits.kept_log_bytes,
        quota_bytes: options.limits.quota_bytes,
        level: options.level(),
        member: superblock.member,
        members: Arc::new(cluster.membership.reachable().with_peers(&cluster.contacts)),
        peers: outside.peers.clone(),
        clock: outside.clock.clone(),
        entropy: outside.entropy.clone(),
        batch_delay: options.batch_delay,
        watch: options.watch,
        node_state,
        load_max: options
            .limits
            .load_max
            .unwrap_or(LoadMax::of_core(options.cores)),
    }))
}

/// Loads a shard's index from the checkpoint, and opens its pages.
async fn load<E: Env>(
    disk: &E::Disk,
    superblock: &Superblock,
    manifest: Option<&Manifest>,
    id: ShardId,
    leases: &Leases,
    options: &NodeOptions,
) -> Result<Store<E::Disk>, BootError> {
    let identity = superblock.identity();
    let mut page_options = PageOptions::new(id, identity);
    let share = options.page_cache_bytes / u64::from(superblock.shards.max(1));
    page_options.cache_bytes = usize::try_from(share).unwrap_or(usize::MAX);
    page_options.file_bytes = options.limits.page_file_bytes;
    let handles = PAGE_HANDLES_NODE / usize::from(superblock.shards.max(1));
    page_options.handles_max = handles.clamp(1, PAGE_HANDLES_MAX);
    let pause = async || yield_now::<E>().await;
    let (index, pages, attached) = stored_index::load(disk, page_options, manifest, pause).await?;
    let mut store = Store::new(index, pages, leases.clone());
    for (key, lease) in attached {
        store.attach(&key, lease);
    }
    Ok(store)
}

async fn open_group<E: Env>(
    shard: &Rc<Shard<E>>,
    log: GroupLog,
    cluster: &Cluster,
    base: Base,
    options: &NodeOptions,
) -> Result<(), BootError> {
    shard.upkeep.set_covered(base.applied);
    shard.upkeep.begun.set(base.generation);
    // Sealing starts well before the backpressure threshold.
    let share = NODE_STAGED_BYTES / usize::from(shard.context.shards.max(1));
    let share = share.max(STAGED_BYTES_MIN) as u64;
    let staged_max = options.limits.staged_bytes_max.min(share);
    let seal_bytes = options.limits.seal_bytes.min(staged_max / 4);
    shard.upkeep.seal_bytes.set(seal_bytes);
    shard.upkeep.staged_bytes_max.set(staged_max);
    let (members, decreed) = match shard.id {
        ShardId(0) => (Some(cluster.first.clone()), cluster.decreed.clone()),
        _ => (base.members.map(Arc::new), None),
    };
    let start = Start::<E> {
        id: shard.id.group(),
        member: shard.identity.member.0,
        timing: options.timing,
        lane: shard.lane.clone(),
        log,
        covered: base.applied,
        members,
        decreed,
        unapplied_bytes_max: staged_max,
        seed: shard.context.entropy.next_u64(),
        owner: Rc::new(GroupOwner(Rc::downgrade(shard))),
    };
    let group = Group::open(start).await?;
    shard.group.replace(Some(group));
    Ok(())
}

impl<E: Env> Core<E> {
    /// Spawns this core's tasks, which run until the node stops. Call only once all cores are
    /// prepared, or their writes could use the space that another lane needs to open.
    pub fn run(self: &Rc<Self>) {
        if let Some(lane) = &self.lane {
            let order = self.context.order.clone();
            lane.leave_free(move || order.missing());
            let context = self.context.clone();
            E::spawn(run_lane::<E>(lane.clone(), context));
        }
        for shard in self.owned() {
            E::spawn(shard.clone().propose());
            E::spawn(shard.clone().maintain());
        }
        E::spawn(self.clone().catch_up());
        E::spawn(self.clone().notify_progress());
        E::spawn(self.clone().watch_log());
        E::spawn(self.clone().run_ticks());
        self.coordinator.iter().for_each(Coordinator::run);
    }

    /// Stops this core: fails all pending requests and marks the end of the log. Gives up after a
    /// timeout if the disk hangs.
    pub async fn stop(&self) {
        self.context.stop(&Error::Stopped);
        self.let_go();
        if let Some(lane) = &self.lane {
            lane.stop();
            select(pin!(lane.ended()), pin!(E::sleep(CLOSE_MAX))).await;
        }
    }
}
