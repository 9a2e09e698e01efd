//! The main task of each core: start in step with the others, serve connections, shut down.

use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Disk;
use engine::env::task::sleep;
use engine::env::turn;
use engine::error::Error;
use engine::format::fault::Fault;
use engine::ids::CoreId;
use engine::node::cores::message::Message;
use engine::node::startup::{self, BootError, NodeOptions, prepare};
use futures::future::select;
use runtime::clock::ThreadEntropy;
use runtime::disk::DirectDisk;
use runtime::executor::spawn_scheduled;
use runtime::listen::{Listener, LocalTime};
use runtime::mailbox::{Mailbox, MailboxReceiver, MailboxSender};
use runtime::seam::Time;
use runtime::watchdog::Pulse;
use tuning::{DurableWrites, Profile};

use super::broken::stop_when_broken;
use super::common::Common;
use super::options;
use super::serving::Serving;
use super::startup_barrier::{Coordinator, CoreHandle, StartupMessage};
use crate::api::forwarded;
use crate::config::{Config, Destination};
use crate::fatal::boot::boot_exit;
use crate::fatal::{self, Exit};
use crate::metrics::transfers;
use crate::net::drain::Drain;
use crate::net::endpoint;
use crate::peer::accept::{self as members, Accepted};
use crate::peer::backup_heartbeat;
use crate::peer::dial::Links;
use crate::peer::founders::Founder;
use crate::peer::home::Home;
use crate::peer::link::Local;
use crate::peer::others::Others;
use crate::peer::split;
use crate::tls::Tls;
use crate::{Core, healing, store_dir};

/// Timeout for draining clients; slightly longer than a connection's grace period for its calls.
const DRAIN_MAX: Duration = Duration::from_secs(7);

/// Retry interval for binding the peer port on a node that started alone.
const LISTEN_AGAIN: Duration = Duration::from_secs(1);

/// So many messages from other cores are handled between two looks at the clock.
const MESSAGES_PER_STEP: u64 = 32;

pub(super) struct Input {
    /// Incoming peer connections.
    pub accepted: flume::Receiver<Accepted>,
    pub mailbox: Mailbox<Message>,
    pub pulse: Pulse,
    pub handle: CoreHandle,
    pub common: Arc<Common>,
}

pub(super) async fn run(id: CoreId, input: Input) {
    let Input {
        accepted,
        mailbox,
        pulse,
        handle,
        common,
    } = input;
    let config = &common.config;
    program::allocator::open_credit();
    drop(spawn_scheduled(pulse.run()));
    let (outbox, inbox) = mailbox.open();
    let cores = config.flags.cores.unwrap_or(1);
    let options = options::node_options(config, &common.tuning, cores, common.shards);
    let started = async {
        let disk = open_disk(config, &common.tuning).await?;
        let outside = Outside {
            outbox,
            inbox,
            accepted,
        };
        start(id, disk, &options, &common, outside, &handle).await
    };
    let (core, serving) = match started.await {
        Ok(started) => started,
        Err(error) => fatal::exit(&boot_exit(&error)),
    };
    serving.open_to_clients(&common);
    let drain = serving.drain();
    // The node's main thread waits for every core.
    let _ = handle.serving.send(());
    // The sender is dropped only when the process exits.
    let _ = handle.stop.recv_async().await;
    if id == CoreId(0) {
        give_up_lead(&core).await;
    }
    drain.begin();
    drain_clients(&drain, &handle).await;
    core.stop().await;
}

/// Transfers leadership, if this node has it, so that the peers need not wait for an election
/// timeout.
async fn give_up_lead(core: &Core) {
    let context = core.context();
    if context.is_alone() || context.status.leader() != Some(core.about().member) {
        return;
    }
    // The call also fails if another transfer was faster.
    if let Err(error) = core.cluster.hand_over(None).await
        && context.status.leader() == Some(core.about().member)
    {
        return tracing::warn!(%error, "leadership transfer failed at shutdown");
    }
    // The successor may need this node for the quorum of its first entries.
    let late = sleep(Duration::from_millis(context.timing.election_ms));
    select(pin!(core.leader.catch_up()), pin!(late)).await;
}

/// Waits until all cores have drained, since any core's last requests may need this core's shards.
async fn drain_clients(drain: &Drain, handle: &CoreHandle) {
    let late = LocalTime::default().sleep(DRAIN_MAX);
    select(pin!(drain.left()), pin!(late)).await;
    handle.meet(|| StartupMessage::Stop).await;
}

async fn open_disk(config: &Config, tuning: &Profile) -> Result<Disk, BootError> {
    let dir = store_dir::of(&config.data_dir);
    let disk = DirectDisk::open_with(&dir, store_dir::wal_mount(config.wal_dir.as_deref()))
        .await
        .map_err(|error| {
            let dir = dir.display().to_string();
            BootError::Fault(Fault::io(&dir, "open the data directory", &error))
        })?;
    let disk = disk.with_memory_limit(crate::sizing::memory::for_files);
    Ok(match tuning.wal.durable_writes {
        DurableWrites::Auto => disk.with_adaptive_sync().shared(),
        DurableWrites::Dsync | DurableWrites::WriteSync => disk.shared(),
    })
}

/// A core's mailboxes and incoming peer connections.
struct Outside {
    outbox: MailboxSender<Message>,
    inbox: MailboxReceiver<Message>,
    accepted: flume::Receiver<Accepted>,
}

/// Creates a core's peer links. Core 0 also starts a thread that sends heartbeats while it is busy.
fn create_links(id: CoreId, options: &NodeOptions, common: &Common) -> Rc<Links> {
    let others = (id == CoreId(0)).then(Others::default);
    let tls = common.peer_tls.clone();
    let links = Rc::new(Links::new(others.clone()));
    if let Some(others) = others {
        let interval = Duration::from_millis(options.timing.heartbeat_ms);
        if let Err(error) =
            backup_heartbeat::watch(common.shared.status.clone(), others, tls, interval)
        {
            tracing::warn!(%error, "failed to start the backup heartbeat thread");
        }
    }
    links
}

/// Starts dialing the other members and serving their connections.
fn connect(
    core: &Rc<Core>,
    links: &Rc<Links>,
    common: &Common,
    accepted: flume::Receiver<Accepted>,
) {
    let (config, flags) = (&common.config, &common.config.flags);
    let urls = &flags.initial_advertise_peer_urls;
    let home = || Arc::new(Home::read(&config.data_dir, core.about().member, urls));
    let metrics = common.metrics.core(core.context().core.0);
    let request_bytes_max = flags.max_request_bytes as usize;
    let local = Rc::new(Local {
        core: core.clone(),
        run: common.run,
        token: crate::peer::introduction::token_digest(config),
        home: common.home.get_or_init(home).clone(),
        tls: common.peer_tls.clone(),
        metrics: metrics.cloned().unwrap_or_default(),
        calls: forwarded::server(core.clone(), request_bytes_max, common.auth.clone()),
        founder: common.founder,
        mismatched: Default::default(),
    });
    drop(spawn_scheduled(links.clone().keep(local.clone())));
    drop(spawn_scheduled(members::serve(
        local,
        links.clone(),
        accepted,
    )));
}

async fn start(
    id: CoreId,
    disk: Disk,
    options: &NodeOptions,
    common: &Arc<Common>,
    outside: Outside,
    handle: &CoreHandle,
) -> Result<(Rc<Core>, Serving), BootError> {
    if let Some(coordinator) = &handle.coordinator
        && let Err(error) = distribute_shares(coordinator, &disk, options, common.founder).await
    {
        healing::on_failed_start(&common.config, &boot_exit(&error));
    }
    let StartupMessage::Share(share) = handle.next().await else {
        unreachable!("the first startup message is always a share");
    };
    let links = create_links(id, options, common);
    let place = startup::CoreEnv {
        disk,
        shared: common.shared.clone(),
        mail: Rc::new(outside.outbox),
        peers: links.clone(),
        clock: Rc::new(common.clock),
        entropy: Rc::new(ThreadEntropy),
    };
    let core = match prepare::prepare(*share, place, options).await {
        Ok(core) => core,
        Err(error) => healing::on_failed_start(&common.config, &boot_exit(&error)),
    };
    handle.meet(|| StartupMessage::Run).await;
    if id == CoreId(0) {
        healing::on_opened();
    }
    drop(spawn_scheduled(stop_when_broken(
        core.clone(),
        common.clone(),
    )));
    connect(&core, &links, common, outside.accepted);
    if id == CoreId(0) {
        *core.context().counts.checkpoints_received.borrow_mut() = transfers::inherited();
        open_to_members(&core, common).await;
    }
    core.run();
    drop(spawn_scheduled(receive(core.clone(), outside.inbox)));
    let serving = Serving::new(&core, links, common);
    // Serve metrics before there is a leader, as etcd does, so that its absence can be monitored.
    serving.open_to_monitoring(common);
    if let Some(coordinator) = &handle.coordinator {
        if let Err(error) = core.cluster.catch_up().await {
            if core
                .context()
                .stopped()
                .is_some_and(|why| why != Error::Stopped)
            {
                // `stop_when_broken` handles this error.
                pending::<()>().await;
            }
            return Err(error.into());
        }
        coordinator.send(|| StartupMessage::Serve);
    }
    handle.next().await;
    tracing::info!(target: "debug", core = id.0, "core started");
    Ok((core, serving))
}

/// Opens the peer ports, and returns when this member may take part in elections.
async fn open_to_members(core: &Rc<Core>, common: &Common) {
    let addresses = common.peer_addresses.iter();
    let tls = |is_tls: &bool| common.peer_tls.clone().filter(|_| *is_tls);
    let addresses = addresses.map(|(addr, is_tls)| (addr.clone(), tls(is_tls)));
    let listening = listen_to_members(
        core.clone(),
        common.config.expects_members(),
        addresses.collect(),
        common.to_cores.clone().into(),
        common.founder,
    );
    drop(spawn_scheduled(listening));
    let limit = match common.config.expects_members() {
        true => split::call_interval(common.config.raft_timing(), true),
        false => Duration::ZERO,
    };
    split::wait_if_restored(core, limit).await;
}

/// Core 0: listens for peers. If the port is taken and no peers are expected, binding is deferred
/// until the cluster has other members, or removed ones that must learn of their removal.
async fn listen_to_members(
    core: Rc<Core>,
    expects_members: bool,
    addresses: Vec<(Destination, Option<Arc<Tls>>)>,
    to_cores: Rc<[flume::Sender<Accepted>]>,
    founder: Founder,
) {
    let context = core.context();
    let has_others = || !context.is_alone() || !context.members().removed.is_empty();
    let has_others = || has_others().then_some(());
    let was_alone = has_others().is_none() && !expects_members;
    let listen = |listener, addr: Destination, tls| {
        let listening = members::listen(listener, to_cores.clone(), core.clone(), tls, founder);
        drop(spawn_scheduled(listening));
        tracing::info!(address = %addr, "serving peer traffic");
    };
    let bind = |addr: &Destination| match addr {
        Destination::Address(addr) => Listener::bind_exclusive(*addr),
        Destination::File(path) => Listener::shared(&endpoint::bind_file(path)?),
    };
    let mut taken = Vec::new();
    for (addr, tls) in addresses {
        match bind(&addr) {
            Ok(listener) => listen(listener, addr, tls),
            // Another process has the default port, and this node may never need it.
            Err(error) if was_alone => {
                tracing::info!(
                    address = %addr,
                    %error,
                    "cannot listen for peers; will retry when a member is added"
                );
                taken.push((addr, tls));
            }
            Err(error) => fatal::exit(&Exit::of_listener(addr, &error, "--listen-peer-urls")),
        }
    }
    context.member_view.changed.until(has_others).await;
    for (addr, tls) in taken {
        let listener = loop {
            match bind(&addr) {
                Ok(listener) => break listener,
                // Retry instead of exiting, since the node is already serving clients.
                Err(error) => {
                    tracing::error!(address = %addr, %error, "cannot listen for peers; retrying");
                    sleep(LISTEN_AGAIN).await;
                }
            }
        };
        listen(listener, addr, tls);
    }
}

/// Core 0: reads the data directory and gives each core its share.
async fn distribute_shares(
    coordinator: &Coordinator,
    disk: &Disk,
    options: &NodeOptions,
    founder: Founder,
) -> Result<(), BootError> {
    let mut image = startup::read_node(disk, options).await?;
    if let Some(shards) = founder.shards() {
        image.reshard_if_unused(disk, shards).await?;
    }
    tracing::info!(
        shards = image.superblock.shards,
        cluster_id = format!("{:x}", image.superblock.cluster),
        member_id = format!("{:x}", image.superblock.member),
        "loaded data directory"
    );
    let shares = image.split(options);
    for (messages, share) in coordinator.messages.iter().zip(shares) {
        let _ = messages.send(StartupMessage::Share(Box::new(share)));
    }
    Ok(())
}

async fn receive(core: Rc<Core>, mut inbox: MailboxReceiver<Message>) {
    let mut messages = Vec::new();
    let mut count = 0;
    loop {
        inbox.receive(&mut messages).await;
        for message in messages.drain(..) {
            core.receive(message);
            count += 1;
            if count % MESSAGES_PER_STEP == 0 {
                turn::pace().await;
            }
        }
    }
}
