//! Per-core startup: opens the lane, loads the shards' indexes and groups, and spawns the
//! background tasks. See [`crate::node::startup`] for the sequence.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;

use crate::env::Disk;
use crate::env::task::yield_now;
use crate::error::Error;
use crate::format::identity::Identity;
use crate::format::manifest::Manifest;
use crate::format::superblock::Superblock;
use crate::group::recovered::GroupLog;
use crate::group::types::Peer;
use crate::group::{Owner, Start};
use crate::ids::{CoreId, Epoch, LaneId, MemberId, ShardId};
use crate::limits::LOG_CACHE_BYTES;
use crate::memory::{Pressure, ShardShare};
use crate::mvcc::directories::Listing;
use crate::mvcc::pages::PageOptions;
use crate::node::cluster::checkpoints::CheckpointState;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::services::Services;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::state::NodeState;
use crate::node::execution::shards::Shards;
use crate::node::execution::write::participant::Participant;
use crate::node::frontend::{Core, CoreParts};
use crate::node::options::{About, WAL_DIR};
use crate::node::resources::space::capacity::DiskCapacity;
use crate::node::shard::Shard;
use crate::node::shard::base::Base;
use crate::node::shard::data::ShardData;
use crate::node::shard::lane::{CoreLane, ShardLane};
use crate::node::shard::store::Store;
use crate::node::startup::cluster::Cluster;
use crate::node::startup::{BootError, CoreEnv, CoreImage, NodeOptions, stored_index};
use crate::wal::{BypassWriter, FrameReader, Lane, LaneTail, sync_lane};

/// Opens this core's lane, if it has one, and its shards with their groups.
///
/// # Errors
/// The data is damaged or unreadable.
pub fn prepare(
    image: CoreImage,
    outside: CoreEnv,
    options: &NodeOptions,
) -> LocalBoxFuture<'_, Result<Rc<Core>, BootError>> {
    // Boxed, or each calling crate would compile the node again.
    Box::pin(open_core(image, outside, options))
}

async fn open_core(
    image: CoreImage,
    outside: CoreEnv,
    options: &NodeOptions,
) -> Result<Rc<Core>, BootError> {
    let CoreImage {
        core,
        superblock,
        manifest,
        witnessed,
        logs,
        cluster,
        tail,
        era,
        foreign,
        capacity,
    } = image;
    let mut options = options.with_shards(superblock.shards);
    capacity.fit(&mut options);
    let options = &options;
    let identity = superblock.identity();
    for unused in &foreign {
        sync_lane(&outside.disk, WAL_DIR, *unused).await?;
    }
    let layout = options.layout(superblock.shards);
    let lane = match layout.written_by(core) {
        Some(id) => {
            CoreLane::Own(lane(&outside, id, era, identity, tail, capacity, options).await?)
        }
        None => bypass(&outside, layout.lane(ShardId(core.0)), options),
    };
    let manifest = manifest.as_deref();
    if let Some(witnessed) = witnessed {
        let (files, process) = ((&superblock, manifest), outside.entropy.next_u64());
        witnessed.open(&outside.shared, files, &cluster, options, process);
    }
    let context = context(core, &superblock, manifest, &cluster, &outside, options)?;
    let context = Rc::new(context);

    let mut shards = Vec::new();
    shards.resize_with(superblock.shards as usize, || None);
    for (id, log) in logs {
        let base = Base::of(manifest, id);
        let disk = outside.disk.clone();
        let mut store = load(&disk, &superblock, manifest, id, &context, options).await?;
        if context.shards > 1 {
            let listing = Listing::new(context.directories.clone(), id, context.shards);
            store.index.list_in(listing);
        }

        let lane = ShardLane::new(&context, id, &lane, options.lane);
        let data = ShardData::new(id, &context, store, disk, lane, &options.limits);
        let start = |data: &_, owner| group_start(data, owner, log, &cluster, &base, options);
        let shard = Shard::open(data, &base, identity, &options.limits, start).await?;
        shards[id.0 as usize] = Some(Rc::new(shard));
    }
    let shards = Rc::new(Shards::new(context, shards));
    let (about, limits) = (
        about(&superblock, &cluster, options),
        options.limits.clone(),
    );
    let checkpoints = CheckpointState::new(manifest, foreign);
    let participant = Rc::new(Participant::new(&shards));
    let local = LocalMember::new(participant.clone(), about.clone(), limits.clone());
    Ok(Rc::new(Core::new(CoreParts {
        services: local
            .map(|local| Services::new(local, checkpoints, cluster.contacts, cluster.fetched)),
        limits,
        about,
        shards,
        participant,
        lane,
        disk: outside.disk,
    })))
}

fn about(superblock: &Superblock, cluster: &Cluster, options: &NodeOptions) -> About {
    About {
        cluster: superblock.cluster,
        member: MemberId(superblock.member),
        store: superblock.store,
        peer: Peer {
            level: options.level(),
            ..options.peer.clone()
        },
        joins_existing: cluster.joins_existing,
        is_reduced: options.is_reduced,
        is_marked_to_jump: cluster.is_marked_to_jump,
    }
}

fn bypass(outside: &CoreEnv, id: LaneId, options: &NodeOptions) -> CoreLane {
    let (disk, room) = (
        outside.disk.clone(),
        outside.shared.space.room_in(id).clone(),
    );
    CoreLane::Remote(BypassWriter::new(disk, WAL_DIR, id, options.lane, room).into())
}

/// Opens the log, in the space of the reserve if necessary.
async fn lane(
    outside: &CoreEnv,
    id: LaneId,
    era: u64,
    identity: Identity,
    tail: Option<LaneTail>,
    mut capacity: DiskCapacity,
    options: &NodeOptions,
) -> Result<Lane, BootError> {
    let create = || {
        let (disk, dir, tail) = (outside.disk.clone(), WAL_DIR.to_owned(), tail.clone());
        Lane::create(disk, dir, id, era, identity, tail, options.lane)
    };
    let lane = match create().await {
        // A disk quota does not show in the free space that `capacity` went by.
        Err(error) if error.is_no_space() => {
            capacity.spend_reserve(&outside.disk).await?;
            create().await?
        }
        created => created?,
    };
    let space = &outside.shared.space;
    lane.report_to(space.room_in(id).clone());
    capacity
        .publish(space, (&outside.disk, &lane), options)
        .await?;
    Ok(lane)
}

fn context(
    core: CoreId,
    superblock: &Superblock,
    manifest: Option<&Manifest>,
    cluster: &Cluster,
    outside: &CoreEnv,
    options: &NodeOptions,
) -> Result<CoreContext, Error> {
    if core == CoreId(0) {
        // Must happen before any core replays its log.
        outside
            .shared
            .order
            .restart(manifest.map_or(1, |m| m.settled));
        outside
            .shared
            .order
            .set_epoch(Epoch(manifest.map_or(0, |m| m.epoch)));
        outside.shared.data_level.raise(cluster.level);

        if !cluster.is_joining {
            outside.shared.status.set_recovered();
        }
    }
    let mut node_state = match (core, manifest) {
        (CoreId(0), Some(manifest)) => Some(NodeState::decode(&manifest.meta, options.ttl_min_s)?),
        (CoreId(0), None) => Some(NodeState::new(options.ttl_min_s)),
        _ => None,
    };
    if let Some(node_state) = &mut node_state {
        node_state.leases.lend_to(outside.shared.deadlines.clone());
        let auth = &outside.shared.auth;
        auth.set_ttl_ns(options.limits.token_ttl.as_nanos() as u64);
        auth.set_logins(node_state.logins);
        auth.publish(node_state.accounts.clone());
    }
    let members = cluster.membership.reachable().with_peers(&cluster.contacts);
    Ok(CoreContext::new(
        core, outside, options, superblock, members, node_state,
    ))
}

/// Loads a shard's index from the checkpoint, and opens its pages.
async fn load(
    disk: &Disk,
    superblock: &Superblock,
    manifest: Option<&Manifest>,
    id: ShardId,
    context: &CoreContext,
    options: &NodeOptions,
) -> Result<Store, BootError> {
    let identity = superblock.identity();
    let mut page_options = PageOptions::new(id, identity);
    let share = options.page_cache_bytes / u64::from(superblock.shards.max(1));
    page_options.cache_bytes = usize::try_from(share).unwrap_or(usize::MAX);
    page_options.memory = ShardShare::new(context.memory.clone(), superblock.shards);
    page_options.file_bytes = options.limits.page_file_bytes;
    let handles = options.limits.page_handles_max / usize::from(superblock.shards.max(1));
    page_options.handles_max = handles;
    let pause = async || {
        yield_now().await;
        let memory = &context.memory;
        if memory.pressure() >= Pressure::Scarce {
            memory.release();
        }
        match memory.pressure() {
            Pressure::Overdrawn => Err(BootError::NoMemory(memory.limit() >> 20)),
            _ => Ok(()),
        }
    };
    let (index, pages) = stored_index::load(disk, page_options, manifest, pause).await?;
    Ok(Store::new(index, pages, context.writes.clone()))
}

fn group_start(
    shard: &ShardData,
    owner: Rc<dyn Owner>,
    log: GroupLog,
    cluster: &Cluster,
    base: &Base,
    options: &NodeOptions,
) -> Start {
    let (members, decreed) = match shard.id {
        ShardId(0) => (Some(cluster.first.clone()), cluster.decreed.clone()),
        _ => (base.members.clone().map(Arc::new), None),
    };
    Start {
        id: shard.id.group(),
        member: shard.context.member,
        timing: options.timing,
        lane: shard.lane.access.clone(),
        reader: FrameReader::new(shard.disk.clone(), WAL_DIR)
            .sharing(shard.context.log_extents.clone()),
        lockstep: shard.context.lockstep.clone(),
        log,
        covered: base.applied,
        members,
        decreed,
        unapplied_bytes_max: options.limits.staged_bytes_max,
        cache_bytes: LOG_CACHE_BYTES / usize::from(shard.context.shards),
        apply_step_bytes: options.limits.apply_step_bytes,
        seed: shard.context.entropy.next_u64(),
        owner,
    }
}
