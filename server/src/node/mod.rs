//! Node startup and shutdown, called by `main`. This is the only module that wires together the
//! runtime, the engine, the network and the API.

mod broken;
mod common;
mod core_main;
mod credentials;
mod descriptors;
mod endpoints;
pub mod memory;
mod options;
mod pages;
mod publish;
pub mod segment;
mod serving;
mod startup_barrier;
mod status_page;
mod tuned;
mod volume;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use common::Common;
use core_main::Input;
use endpoints::Endpoints;
use engine::env::Entropy;
use engine::ids::CoreId;
use engine::node::cores::message::Message;
use engine::node::cores::shared::Shared;
use runtime::clock::ThreadEntropy;
use runtime::executor::{self, Ending, ExecutorConfig, Executors, Runtime, RuntimeError};
use runtime::mailbox::Mailboxes;
use runtime::watchdog::{self, WatchdogConfig};
use startup_barrier::StartupBarrier;
use tuning::Profile;

use crate::admission::MemberAdmission;
use crate::config::{ClusterState, Config};
use crate::fatal::lock::Locks;
use crate::fatal::{self, Exit};
use crate::log::READY;
use crate::metrics::Metrics;
use crate::net::slots::NodeSlots;
use crate::peer::founders::Founder;
use crate::peer::{accept, join, split};
use crate::shutdown::{self, Signals};
use crate::snapshot::copy;
use crate::snapshot::etcd;
use crate::snapshot::reshard::{self, Reshard};
use crate::store_dir::aside::Aside;
use crate::store_dir::relocate::settle;
use crate::store_dir::upgrade;
use crate::tls::Tls;
use crate::{discovery, healing, import, sizing, store_dir};

const STOP_GRACE: Duration = Duration::from_secs(15);

/// Runs the node until a signal stops it, which ends the process.
pub fn run(mut config: Config, signals: Signals) -> Result<Infallible, Exit> {
    config.notes.iter().for_each(|it| tracing::warn!("{it}"));
    config.flags.runtime.check().map_err(Exit::BadConfig)?;
    volume::check_locks_are_shared(&config)?;
    volume::check_is_not_inside(&config.data_dir)?;
    check_volume(&mut config, &signals)?;
    sizing::memory::share_with_store(&config.data_dir, config.wal_dir.as_deref());
    memory::tune_allocator(sizing::memory::usable());
    let mut locks = Locks::take(&config.data_dir, config.wal_dir.as_deref())?;
    discover(&mut config, &signals)?;
    // Detect configuration errors before modifying any data.
    let peer_tls = credentials::for_members(&config)?;
    let tls = credentials::for_clients(&config)?;
    let auth = credentials::for_users(&config)?;
    let places = Endpoints::new(&config)?;
    let peer_addresses = endpoints::of_members(&config)?;
    volume::discard_leftovers(&config)?;
    let _etcd = import::run(&mut config, peer_tls.as_ref(), &signals)?;
    skip_syncs_if_asked(&config);
    signals.exit_on_signal_during(|| healing::run(&mut config, peer_tls.as_ref()))?;
    volume::check_store_is_not_gone(&config)?;
    let founder = Founder::new(&config);
    join_cluster(&mut config, peer_tls.as_ref(), &signals)?;
    place_store(&config, &signals)?;
    copy::jump_if_in_place(&config.data_dir, &config.advertise_client_urls)?;
    locks.keep()?;
    volume::guard_if_filled(&config.data_dir, config.wal_dir.as_deref());
    let (tuning, why) = find_profile(&config)?;
    let (cores, shards) = size(&mut config, &tuning, founder, &signals)?;
    let (executors, slots) = fit_to_host(&config, (cores, shards), &tuning, &why)?;
    let (watchdog, pulses, stalls) =
        watchdog::watch(WatchdogConfig::default(), cores, exit_on_stall)
            .map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
    let (to_cores, accepted) = accept::handoff_channels(cores);
    let metrics = Metrics::new(cores, config.member_id.0).with_gates(&config.flags.feature_gates);
    metrics.integrity.set_aside_path(aside(&config).store());
    credentials::reload_on_change([&tls, &peer_tls], &metrics);
    let shared = shared_state(&config, cores);
    let limits = options::call_limits(&config).shared_by(cores.into(), shared.memory.clone());
    let common = Arc::new(Common {
        removal: Arc::default(),
        winners: Arc::default(),
        admission: MemberAdmission::new(&limits),
        limits,
        failures: flume::bounded(1),
        peer_addresses,
        to_cores,
        shared,
        clock: Default::default(),
        run: ThreadEntropy.next_u64(),
        home: Default::default(),
        metrics,
        config,
        tuning,
        shards,
        founder,
        places,
        tls,
        auth,
        peer_tls,
        stalls,
        slots,
    });
    let (mut barrier, serves) = (StartupBarrier::new(cores), Arc::<AtomicBool>::default());
    let mailboxes = Mailboxes::new::<Message>(cores).into_iter();
    let inputs = mailboxes.zip(pulses).zip(barrier.handles()).zip(accepted);
    let inputs = inputs.map(|(((mailbox, pulse), handle), accepted)| Input {
        accepted,
        mailbox,
        pulse,
        handle,
        common: common.clone(),
    });
    stop_on_signal(signals, barrier.stopper(), common.clone(), serves.clone())?;
    // Last, because disk I/O takes as many threads as the process may have.
    let running = executor::start(&executors, inputs.collect(), core_main::run).map_err(failed)?;
    barrier.wait_ready(|| {
        serves.store(true, SeqCst);
        announce_ready(&common.config);
    });
    wait_for_cores(&running)?;
    drop(watchdog);
    common.places.leave();
    fatal::exit_cleanly()
}

fn skip_syncs_if_asked(config: &Config) {
    if config.flags.unsafe_no_fsync {
        tracing::warn!("--unsafe-no-fsync is set: a crash of this host can lose or damage data");
        runtime::disk::syncs::skip();
    }
}

fn shared_state(config: &Config, cores: u16) -> Shared {
    let ledger = memory::ledger(cores, config.flags.page_cache_bytes);
    Shared::new(cores, config.quota_bytes.unwrap_or(0), ledger)
}

/// Marks the data directory as Stoa's, then tells the log and the supervisor that the node serves.
fn announce_ready(config: &Config) {
    etcd::create_layout(&config.data_dir, config.wal_dir.as_deref());
    aside(config).end_rejoin();
    tracing::info!("{READY}");
    let _ = shutdown::notify(shutdown::SERVING);
}

/// On the first signal, stops the cores, or exits at once if the node is not serving yet.
fn stop_on_signal(
    signals: Signals,
    stop: impl FnOnce() + Send + 'static,
    common: Arc<Common>,
    serves: Arc<AtomicBool>,
) -> Result<(), Exit> {
    let stopping = move |_: &str| {
        let _ = shutdown::notify(shutdown::STOPPING);
        if !serves.load(SeqCst) {
            // Startup may be blocked on other members, and there is nothing to hand over.
            common.places.leave();
            fatal::exit_cleanly();
        }
        stop();
    };
    let listens = signals.listen(STOP_GRACE, stopping);
    listens.map_err(|error| Exit::ExecutorsFailed(error.to_string()))
}

fn wait_for_cores(running: &Executors) -> Result<(), Exit> {
    while let Some(ended) = running.wait() {
        if let Ending::Panicked(message) = ended.ending {
            return Err(Exit::CorePanicked {
                core: ended.core.0,
                message,
            });
        }
    }
    Ok(())
}

/// Moves a store from the top of the data directory into place, upgrading its format first.
fn place_store(config: &Config, signals: &Signals) -> Result<(), Exit> {
    let (dir, wal) = (&config.data_dir, config.wal_dir.as_deref());
    if upgrade::may_apply(dir) {
        signals.exit_on_signal_during(|| upgrade::run(dir, wal, &options::own_peer(config)))?;
    }
    settle(dir, wal)
}

fn aside(config: &Config) -> Aside {
    Aside::of(&config.data_dir, config.wal_dir.as_deref())
}

fn is_new(config: &Config) -> bool {
    volume::is_new(&config.data_dir, config.wal_dir.as_deref())
}

/// Runs discovery if configured, or finishes a check of the flags that had to wait for DNS.
fn discover(config: &mut Config, signals: &Signals) -> Result<(), Exit> {
    let listed = config.initial_cluster.urls_of(&config.flags.name);
    if config.discovery.is_none() && listed == Some(&config.flags.initial_advertise_peer_urls) {
        return Ok(());
    }
    let is_new = is_new(config);
    signals.exit_on_signal_during(|| discovery::find(config, is_new))?;
    match config.discovery.is_some() {
        true => check_has_source(config, signals),
        false => Ok(()),
    }
}

/// A new member of an existing cluster fetches its identity from its peers.
fn join_cluster(
    config: &mut Config,
    tls: Option<&Arc<Tls>>,
    signals: &Signals,
) -> Result<(), Exit> {
    let joins = config.flags.initial_cluster_state == ClusterState::Existing;
    let lacks_store = volume::lacks_store(&config.data_dir, config.wal_dir.as_deref());
    match joins && !config.others.is_empty() && lacks_store {
        true => signals.exit_on_signal_during(|| join::join(config, tls)),
        false => check_nobody_calls(config, tls, signals),
    }
}

/// Runs before anything is created, unless discovery has yet to find the members.
fn check_volume(config: &mut Config, signals: &Signals) -> Result<(), Exit> {
    match config.discovery.is_some() {
        true => Ok(()),
        false => check_has_source(config, signals),
    }
}

/// Refuses to create a store if the flags say that one exists and no peer can provide it.
fn check_has_source(config: &mut Config, signals: &Signals) -> Result<(), Exit> {
    if config.is_cluster() {
        return Ok(());
    }
    let state = config.flags.initial_cluster_state;
    volume::check(&config.data_dir, config.wal_dir.as_deref(), state).or_else(|refusal| {
        let tls = credentials::for_members(config)?;
        let is_called = signals.exit_on_signal_during(|| join::learn_peers(config, tls.as_ref()));
        is_called.then_some(()).ok_or(refusal)
    })
}

/// Refuses to begin a single-member cluster in the place of a member of another one.
fn check_nobody_calls(
    config: &Config,
    tls: Option<&Arc<Tls>>,
    signals: &Signals,
) -> Result<(), Exit> {
    let begins_alone = config.others.is_empty() && !config.flags.force_new_cluster;
    if !begins_alone || !config.expects_members() || !is_new(config) {
        return Ok(());
    }
    signals.exit_on_signal_during(|| split::check_nobody_calls(config, tls, config.raft_timing()))
}

/// Watchdog callback: exits the process because a core has stalled.
fn exit_on_stall(core: CoreId, checks: u32) {
    let checked_ms = WatchdogConfig::default().check.as_millis() as u64;
    fatal::exit(&Exit::CoreStalled {
        core: core.0,
        stalled_ms: u64::from(checks) * checked_ms,
    })
}

/// Chooses CPU pinning and connection limits for this host, and logs the effective settings.
fn fit_to_host(
    config: &Config,
    (cores, shards): (u16, u16),
    tuning: &Profile,
    profile_reason: &str,
) -> Result<(ExecutorConfig, NodeSlots), Exit> {
    let lanes = sizing::lanes(&tuning.wal, cores, shards);
    let connections_max = connections_max(config, cores, shards, tuning)?;
    let cpus = sizing::pinning(sizing::pin_cores(&config.flags, Some(tuning)), cores);
    let (timing, runtime) = (config.raft_timing(), config.flags.runtime);
    let in_use = runtime_in_use(runtime);
    let cache_bytes = config
        .flags
        .page_cache_bytes
        .unwrap_or(sizing::memory::usable() / 4 * 3);
    tracing::info!(
        cores,
        shards,
        lanes = lanes.count,
        data_dir = %config.data_dir.display(),
        runtime = in_use.name(),
        profile = tuning.name,
        profile_reason,
        cpus = cpus.why,
        durable_writes = tuned::durable(tuning),
        segment_bytes = lanes.segment_bytes,
        segments = tuning.wal.segment_count,
        group_commit_delay_us = tuning.wal.group_commit_delay_us,
        spin_before_park_us = tuning.runtime.spin_before_park_us,
        page_cache_bytes = cache_bytes,
        connections_max = connections_max,
        heartbeat_ms = timing.heartbeat_ms,
        election_ms = timing.election_ms,
        version = crate::config::version::OWN,
        etcd_version = crate::config::version::ETCD,
        "starting"
    );
    pages::SETTINGS.get_or_init(|| {
        serde_json::json!({
            "runtime": in_use.name(),
            "profile": tuning.name,
            "cpus": cpus.why,
            "wals": lanes.count,
            "separate_wal_dir": config.wal_dir.is_some(),
            "durable_writes": tuned::durable(tuning),
            "segment_bytes": lanes.segment_bytes,
            "group_commit_delay_us": tuning.wal.group_commit_delay_us,
            "spin_before_park_us": tuning.runtime.spin_before_park_us,
            "page_cache_bytes": cache_bytes,
            "heartbeat_ms": timing.heartbeat_ms,
            "election_ms": timing.election_ms,
            "auto_compaction_retention": config.flags.auto_compaction_retention,
        })
    });
    let mut executors = ExecutorConfig::new(cores);
    executors.runtime = runtime;
    executors.pinning = cpus.pinning;
    executors.spin_before_park =
        Duration::from_micros(u64::from(tuning.runtime.spin_before_park_us));
    Ok((executors, NodeSlots::new(connections_max)))
}

/// The tuning profile, and why it was chosen.
fn find_profile(config: &Config) -> Result<(Profile, String), Exit> {
    let log_dir = config.wal_dir.as_deref();
    let tuned = tuned::find(&config.data_dir, log_dir, config.tuning.as_ref())?;
    Ok((tuned.profile, tuned.why))
}

/// Settles the numbers of executors and shards.
fn size(
    config: &mut Config,
    tuning: &Profile,
    founder: Founder,
    signals: &Signals,
) -> Result<(u16, u16), Exit> {
    let flags = &mut config.flags;
    let cores = sizing::executors(flags.cores, sizing::pin_cores(flags, Some(tuning)));
    flags.cores = Some(cores);
    let given = flags.shards.or(founder.shards());
    let (dir, wal, usual) = (
        &config.data_dir,
        config.wal_dir.as_deref(),
        sizing::shards(cores),
    );
    if reshard::is_allowed(dir) {
        signals.exit_on_signal_during(|| Reshard { dir, wal }.run(given, usual))?;
    }
    Ok((
        cores,
        given.or_else(|| store_dir::shards(dir)).unwrap_or(usual),
    ))
}

/// Raises the open file limit and returns the number of client connections it allows.
fn connections_max(
    config: &Config,
    cores: u16,
    shards: u16,
    tuning: &Profile,
) -> Result<usize, Exit> {
    let needs = descriptors::Needs {
        cores,
        lanes: sizing::lanes(&tuning.wal, cores, shards).count,
        segments: tuning.wal.segment_count,
        shards,
        pages: !config.listen_metrics_urls.is_empty(),
        quota_bytes: config.quota_bytes,
    };
    needs.connections_max(runtime::descriptors::raise())
}

/// What `auto` stands for on this host. Warns if that is the slower fallback.
fn runtime_in_use(asked: Runtime) -> Runtime {
    if asked != Runtime::Auto {
        return asked;
    }
    let Err(error) = executor::check_io_uring() else {
        return Runtime::Uring;
    };
    tracing::warn!(error, "running without io_uring; CPU usage will be higher");
    Runtime::Epoll
}

fn failed(error: RuntimeError) -> Exit {
    Exit::ExecutorsFailed(error.to_string())
}
