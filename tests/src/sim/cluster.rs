//! Simulated clusters: one disk per node, a network that delays, drops, duplicates and partitions,
//! and seeded faults and membership changes. Clients read from any node and write to the leader or
//! through any node. Finally all faults are healed, and every node must hold one history that
//! explains all responses. Some runs put the healed cluster through a trial, or end by forcing one
//! member.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::env::MemoryDisk;
use engine::error::{Error, Obstacle};
use engine::group::types::Members;
use engine::ids::MemberId;
use engine::keys::KeyRange;
use engine::level;
use engine::node::options::Checks;
use engine::request::{ChangeMembers, RangeRequest};
use futures::future::RemoteHandle;
use testkit::random::Random;

use crate::sim::client::Recorder;
use crate::sim::clients::users;
use crate::sim::coverage::Rare;
use crate::sim::executor::Executor;
use crate::sim::invariants::healing::Deadline;
use crate::sim::invariants::log_matching::Logs;
use crate::sim::invariants::one_leader::Leaders;
use crate::sim::invariants::voters;
use crate::sim::member::{Member, Server};
use crate::sim::network::{Network, OUTSIDE};
use crate::sim::node::{RESERVE_BYTES, Shape, SimCore};
use crate::sim::stream::Stream;
use crate::sim::tasks::{self, JoinHandle, spawn_in};
use crate::sim::{audit, heap};

mod age;
mod amnesia;
mod backlog;
mod disturbances;
mod expiries;
mod forced;
mod hangs;
mod healing;
mod hosts;
mod leftovers;
mod lives;
mod load;
mod members;
mod minorities;
mod outages;
mod plan;
mod progress;
mod releases;
mod remedies;
mod requests;
#[cfg(test)]
mod scenarios;
mod settings;
mod shortages;
mod slips;
mod stalls;
mod steady;
mod summary;
mod takeovers;
mod trials;

pub use plan::{ClusterPlan, Shortage, Trial};
use settings::Settings;
pub use summary::{ClusterSummary, summarize};

/// Spare nodes that can join later.
const SPARES: u64 = 3;

/// The bandwidth of each link in one run of eleven: a burst of writes takes some seconds.
const SLOW_LINK_BYTES_PER_S: u64 = 30_000;

/// Every run has at least this many faults.
const FAULTS_MIN: u64 = 3;

/// How often copies of checkpoints may interrupt the audit of one member.
const AUDITS_MAX: u64 = 10;

/// Steps between checks of leaders and logs; shorter than any leader's tenure.
const OBSERVE_EVERY: u64 = 64;

/// A pending membership change; yields the change and the resulting members.
type Changing = JoinHandle<(ChangeMembers, Result<Members, Error>)>;

struct Cluster {
    executor: Executor,
    net: Rc<Network>,
    book: Recorder,
    shape: Shape,
    settings: Cell<Settings>,
    kept_log_bytes: Cell<u64>,
    checks: Cell<Checks>,
    checkpoints_leases: Cell<bool>,
    /// New members join as learners.
    learners: Cell<bool>,
    /// The next member to start does so with `--force-new-cluster`.
    forces: Cell<bool>,
    lives: Cell<u64>,
    /// What earlier runs on this thread have left of their members.
    heap_before: i64,
    fate: RefCell<Random>,
    clocks: RefCell<Random>,
    summary: RefCell<ClusterSummary>,
    leaders: RefCell<Leaders>,
    logs: RefCell<Logs>,
    bursts: Rc<load::Bursts>,
    /// Dropping it ends the watch of all keys.
    observer: RefCell<Option<RemoteHandle<()>>>,
    /// Requests outside the clients' workloads that may not have ended yet.
    requests: RefCell<Vec<JoinHandle<()>>>,
    /// The membership change in flight, if any.
    changing: RefCell<Option<Changing>>,
    /// A copy of a member's files that an operator may put back.
    copy: RefCell<Option<slips::Copy>>,
    /// Fault injection has ended.
    is_healed: Cell<bool>,
    /// The last observed cluster level.
    level: Cell<u16>,
    /// The release level that members are being moved to.
    wanted: Cell<u16>,
}

impl Drop for Cluster {
    /// Breaks the reference cycle from nodes through peers and the network back to nodes.
    fn drop(&mut self) {
        self.net.members.iter().for_each(Member::forget_process);
    }
}

/// Runs a plan to completion.
///
/// # Errors
/// A description of the first failure.
pub fn run(plan: &ClusterPlan) -> Result<ClusterSummary, String> {
    let mut cluster = Cluster::new(plan);
    cluster.draw_settings(plan);
    if plan.checks {
        cluster.checks.set(plan::frequent_checks());
    }
    cluster.run(plan)?;
    cluster
        .net
        .members
        .iter()
        .for_each(|member| cluster.collect_counts(member));
    let mut summary = *cluster.summary.borrow();
    summary.trace = cluster.executor.trace();
    summary.leaders += cluster.leaders.borrow().epochs();
    summary.coverage = cluster.book.coverage();
    summary.requests = cluster.book.with(|model| model.requests());
    summary.answers = cluster.book.with(|model| model.answers());
    summary.revision = cluster.book.with(|model| model.shown_through());
    Ok(summary)
}

impl Cluster {
    fn new(plan: &ClusterPlan) -> Self {
        let executor = Executor::new(plan.seed);
        let mut disks = Stream::Disk.of(plan.seed);
        let mut fate = Stream::Fate.of(plan.seed);
        let level = if plan.releases {
            level::OLDEST
        } else {
            level::LEVEL
        };
        let member = |id: u64| Member {
            is_member: Cell::new(id < 11 + plan.nodes),
            level: Cell::new(level),
            // Every other member has one lane, which its cores share.
            executors: Cell::new((2, 1 + ((plan.seed + id) % 2) as u16)),
            ..Member::new(MemberId(id), MemoryDisk::new(disks.bits()))
        };
        let shape = Shape {
            shards: Some(1 + fate.below(4) as u16),
            cores: 2,
            lanes: u16::MAX,
            segment_bytes: 32 << 12,
            queue_bytes: engine::limits::WAL_QUEUE_BYTES,
            durable_writes: plan.seed % 5 < 3,
            checkpoint_bytes: [32, 256][fate.below(2) as usize] << 10,
            seal_bytes: [2 << 10, 1 << 30][fate.below(2) as usize],
            staged_bytes_max: [u64::MAX, 4 << 10][usize::from(plan.seed % 7 == 3)],
            reserve_bytes: RESERVE_BYTES,
            load_max: None,
            page_cache_bytes: 3 << 20,
        };
        let members = (11..11 + plan.nodes + SPARES).map(member).collect();
        let net = Network::new(members, Stream::Network.of(plan.seed));
        net.loss.set([20, 200, 2000][fate.below(3) as usize]);
        net.bytes_per_s
            .set((plan.seed % 11 == 5).then_some(SLOW_LINK_BYTES_PER_S));
        Self {
            executor,
            book: net.book.clone(),
            net,
            observer: RefCell::default(),
            shape,
            settings: Cell::default(),
            kept_log_bytes: Cell::new([1 << 10, 1 << 30][fate.below(2) as usize]),
            learners: Cell::new(plan.learners),
            forces: Cell::new(false),
            checks: Cell::default(),
            checkpoints_leases: Cell::new(false),
            lives: Cell::new(OUTSIDE),
            heap_before: heap::members_bytes(),
            fate: RefCell::new(fate),
            clocks: RefCell::new(Stream::Clocks.of(plan.seed)),
            summary: RefCell::default(),
            leaders: RefCell::default(),
            logs: RefCell::default(),
            bursts: Rc::default(),
            requests: RefCell::default(),
            changing: RefCell::default(),
            copy: RefCell::default(),
            is_healed: Cell::new(false),
            level: Cell::new(level),
            wanted: Cell::new(level::LEVEL),
        }
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        let all = self.net.members.iter();
        all.filter(|member| member.is_member.get())
    }

    fn run(&self, plan: &ClusterPlan) -> Result<(), String> {
        if plan.clocks_jump {
            self.set_clocks();
        }
        self.start_all();
        if plan.is_slow {
            // Or most faults would be over before the cluster has begun.
            self.await_members()?;
        }
        let mut clients = self.start_load(plan);
        for round in 0.. {
            // Some rounds only end earlier faults.
            if round >= plan.faults && self.summary.borrow().faults() >= FAULTS_MIN {
                break;
            }
            self.pass_up_to(2500)?;
            self.end_change();
            self.lead_up_to_fault(plan)?;
            if plan.strikes_takeovers && self.fate.borrow_mut().one_in(2) {
                takeovers::strike(self)?;
            } else if plan.hosts_fail && self.fate.borrow_mut().one_in(2) {
                self.fail_host();
            } else {
                self.fault(plan);
            }
            if plan.parts_hang {
                self.hang_any_part()?;
            }
            if plan.resizes {
                self.resize_host();
            }
            if plan.logs_lag {
                self.starve_log();
            }
            if plan.disks_fill {
                self.fill_disk();
            }
            if plan.disks_rot && !plan.reconfigures {
                self.damage_any();
            }
            if plan.operator_slips {
                self.slip(plan)?;
            }
            if plan.releases {
                self.change_releases();
            }
            if plan.clocks_jump {
                self.jump_clock();
            }
        }
        if let Some(shortage) = plan.shortage {
            shortages::exhaust_and_end(self, shortage, &mut clients)?;
        }
        self.heal_and_settle(clients)?;
        if plan.disks_fill || plan.shortage.is_some() {
            remedies::disarm(self)?;
        }
        if let Some(trial) = plan.trial {
            self.run_trial(trial, plan)?;
        }
        self.audit(plan.seed)?;
        if plan.grows_old {
            age::grow_old(self, plan)?;
            self.disturb_in_every_way()?;
        }
        if plan.has_users {
            let mut client = self.balancer(0, plan.seed);
            let disabled = spawn_in(OUTSIDE, async move { users::disable(&mut client).await });
            self.drive("the users", disabled)?;
        }
        age::check_rest(self)?;
        if plan.ends_forced {
            self.force_any_survivor(plan)?;
        } else if plan.ends_in_amnesia && !plan.releases && plan.shortage.is_none() {
            self.forget_in_any_way()?;
        }
        Ok(())
    }

    /// Ends all faults, and waits for the membership and for every request.
    fn heal_and_settle(&self, clients: Vec<JoinHandle<()>>) -> Result<(), String> {
        self.heal();
        self.reveal_damage();
        self.start_all();
        self.settle_members()?;
        for client in clients {
            self.drive("a client", client)?;
        }
        self.await_requests()
    }

    /// Waits until all members serve, and returns the leader.
    fn await_members(&self) -> Result<&Member, String> {
        self.drive_until("every member serves", || {
            let all_serve = self.members().all(|it| it.serves.get() && it.is_fit());
            all_serve.then(|| self.sole_leader())?
        })
    }

    /// The member that assigns revisions, if exactly one does.
    fn sole_leader(&self) -> Option<&Member> {
        let mut leaders = self.members().filter(|it| it.leads());
        leaders.next().filter(|_| leaders.next().is_none())
    }

    /// Puts requests, a watcher and perhaps a change of members or of the leader in flight.
    fn lead_up_to_fault(&self, plan: &ClusterPlan) -> Result<(), String> {
        // Faults add up, and a cluster without a leader has nothing in flight.
        if self.net.choose(true).is_none() && !self.fate.borrow_mut().one_in(3) {
            self.net.cut.borrow_mut().clear();
            self.net.starved.take();
            self.net.refused.take();
            self.start_all();
            self.pass_up_to(3500)?;
        }
        let may_change = plan.reconfigures && self.changing.borrow().is_none();
        if may_change && self.fate.borrow_mut().one_in(12) {
            self.stall_change_of_voters()?;
            self.pass_up_to(500)?;
            self.end_change();
        }
        self.begin_burst(plan.seed);
        self.pass_up_to(40)?;
        if plan.reconfigures && self.changing.borrow().is_none() {
            let member = self.any_member().id;
            let kind = self.fate.borrow_mut().below(4);
            match kind {
                0..3 => self.change_members(member, kind < 2),
                _ => self.update_member(member),
            }
            self.pass_up_to(20)?;
            self.end_change();
        }
        let writes = spawn_in(OUTSIDE, load::writes_in_flight(self.net.clone()));
        self.drive("writes", writes)?;
        if self.fate.borrow_mut().one_in(6) {
            self.move_leader();
            self.pass_up_to(4)?;
        }
        Ok(())
    }

    /// Lets a random time pass: at most `most_ms`, or more if the cluster is slow.
    fn pass_up_to(&self, most_ms: u64) -> Result<(), String> {
        let time = self.fate.borrow_mut().between(1, most_ms);
        self.pass(Duration::from_millis(time) * self.settings.get().stretch())
    }

    /// Runs the simulation until `is_done`, for `limit` at most. Returns whether it is done.
    fn pass_until(&self, limit: Duration, is_done: impl Fn() -> bool) -> Result<bool, String> {
        let timer = spawn_in(OUTSIDE, tasks::sleep(limit));
        self.drive_until("time", || match is_done() {
            true => Some(true),
            false => timer.take().map(|()| false),
        })
    }

    fn deadline(&self) -> Deadline {
        Deadline::stretched(&self.executor, self.settings.get().stretch())
    }

    fn heal(&self) {
        self.net.cut.borrow_mut().clear();
        self.net.starved.take();
        self.net.drops.take();
        self.net.loss.set(10_000);
        self.repair_hosts();
        self.is_healed.set(true);
    }

    /// Runs the simulation for `time` of virtual time.
    fn pass(&self, time: Duration) -> Result<(), String> {
        self.drive("time", spawn_in(OUTSIDE, tasks::sleep(time)))
    }

    fn drive<T>(&self, what: &str, task: JoinHandle<T>) -> Result<T, String> {
        self.drive_until(what, || task.take())
    }

    /// Runs the simulation until `look` finds something.
    fn drive_until<T>(&self, what: &str, look: impl Fn() -> Option<T>) -> Result<T, String> {
        let deadline = self.deadline();
        let step = || {
            let from = self.fate.borrow_mut().below(self.net.members.len() as u64) as usize;
            let (before, after) = self.net.members.split_at(from);
            after
                .iter()
                .chain(before)
                .filter(|member| !member.disk_hangs.get())
                .any(|member| member.disk.borrow().step())
        };
        loop {
            if self.has_stopped() {
                self.heal_damaged();
                self.undo_slips();
                self.confirm_joins();
                self.end_diverged();
                self.end_failed();
                self.start_replaced();
                self.end_removed();
                self.renew_outdated();
                if let Some(failure) = self.stopped() {
                    return Err(failure);
                }
            }
            if let Some(failure) = self.book.failure() {
                return Err(failure);
            }
            if self.executor.steps().is_multiple_of(OBSERVE_EVERY) {
                self.observe_nodes();
            }
            if let Some(output) = look() {
                return Ok(output);
            }
            let stepped = deadline.step(&self.executor, &step);
            stepped.map_err(|error| format!("{what}: {error}\n{}", self.describe()))?;
        }
    }

    /// The state of all nodes.
    fn describe(&self) -> String {
        let state: Vec<String> = self.net.members.iter().map(describe).collect();
        state.join("\n")
    }

    /// Whether any node stopped or failed to start and needs handling.
    fn has_stopped(&self) -> bool {
        self.net.members.iter().any(|member| {
            let has_ended = member.has_failed.get()
                || member.has_found_quorum.get()
                || member.slip.is_refused.get();
            member.is_outdated.get() || has_ended || member.has_stopped()
        })
    }

    /// The error of a stopped node, if any.
    fn stopped(&self) -> Option<String> {
        self.net.members.iter().find_map(|member| {
            let stopped = member.stopped();
            let error = stopped.first()?;
            Some(format!("node {} stopped: {error}", member.id))
        })
    }

    /// Checks the leaders, voters, terms and logs, and records the levels that the cluster had.
    fn observe_nodes(&self) {
        for (from, to) in self
            .members()
            .flat_map(|a| self.members().map(move |b| (a.id, b.id)))
        {
            if from != to {
                self.net.meet_if_connected(from, to);
            }
        }
        if self.net.may_fork.get() {
            return;
        }
        self.book.reach_if(
            self.members().filter(|it| it.leads()).count() > 1,
            Rare::TwoLeaders,
        );
        for member in &self.net.members {
            note_rare_states(member, &self.book);
            if let Some(cores) = &*member.cores.borrow()
                && cores[0].context().order.is_open()
            {
                self.book.check(voters::check(cores));
            }
            for core in member.cores.borrow().iter().flat_map(|cores| cores.iter()) {
                let order = &core.context().order;
                let life = member.life.get();
                if core.context().counts.checks.differed.get() > 0 {
                    self.book.check(Err("a hash check failed".to_owned()));
                }
                self.book.check(self.logs.borrow_mut().observe(life, core));
                for shard in core.owned() {
                    let term = shard.group.ballot().leader_id.term;
                    let votes = self.net.votes.borrow();
                    self.book.check(votes.observe(member.id, shard.id, term));
                }
                if order.is_open() {
                    let mut leaders = self.leaders.borrow_mut();
                    self.book
                        .check(leaders.observe(order.epoch(), member.id, life));
                    self.note_level(core.context().members().level());
                }
            }
        }
    }

    /// Compares every node with the model.
    fn audit(&self, seed: u64) -> Result<(), String> {
        self.check_nothing_is_left()?;
        for member in self.members() {
            let mut attempts = (0..AUDITS_MAX).map(|_| self.audit_member(member, seed));
            let copies_go_on = || {
                Err(format!(
                    "members keep copying checkpoints\n{}",
                    self.describe()
                ))
            };
            attempts
                .find(|it| *it != Ok(false))
                .unwrap_or_else(copies_go_on)?;
        }
        let leader = self.net.choose(true);
        leader.map_or(Ok(()), |(_, cores)| voters::check_quiet(&cores))
    }

    /// Returns false if the member had to copy a checkpoint during the audit, or had no quorum
    /// while others started anew with theirs.
    fn audit_member(&self, member: &Member, seed: u64) -> Result<bool, String> {
        let (net, id) = (self.net.clone(), member.id);
        let serving = spawn_in(OUTSIDE, async move {
            loop {
                if let Some(cores) = net.serving(id) {
                    return cores;
                }
                tasks::sleep(Duration::from_millis(10)).await;
            }
        });
        let cores = self.drive(&format!("node {id} begins to serve"), serving)?;
        let lives = Vec::from_iter(
            self.members()
                .map(|it| (it, it.life.get(), it.serves.get())),
        );
        let has_restarted =
            |(it, life, served): &(&Member, _, bool)| !served || it.life.get() != *life;
        let lacked_quorum = |error: &str| {
            error.ends_with(&Error::Timeout.to_string()) && lives.iter().any(has_restarted)
        };
        let random = Stream::Audit(member.id.0).of(seed);
        let book = self.book.clone();
        let auditing = spawn_in(member.life.get(), async move {
            cores[0].context().fitness.wait_for_change(false).await;
            // After a linearizable read the node has caught up with the leader.
            let request = RangeRequest::all(KeyRange::One("k00".into()));
            let read = cores[0].reads.range(&request).await;
            read.map_err(|error| format!("it cannot be read: {error}"))?;
            tasks::sleep(Duration::from_secs(1)).await;
            audit::audit(cores, book, random).await
        });
        let ended = spawn_in(OUTSIDE, async move { auditing.await.ok() });
        match self.drive("the audit", ended)? {
            Some(Err(error)) if error.contains(&Obstacle::PurgedLog.to_string()) => Ok(false),
            Some(Err(error)) if lacked_quorum(&error) => Ok(false),
            Some(audited) => audited
                .map_err(|error| format!("node {id}: {error}"))
                .map(|()| true),
            None => Ok(false),
        }
    }
}

fn note_rare_states(member: &Member, book: &Recorder) {
    let Some(cores) = &*member.cores.borrow() else {
        return;
    };
    for obstacle in cores
        .iter()
        .filter_map(|it| it.context().fitness.obstacle())
    {
        member.unfit_at.set(tasks::now());
        let state = match obstacle {
            Obstacle::FullMemory => Rare::BehindForMemory,
            Obstacle::FullDisk => Rare::BehindForSpace,
            Obstacle::PurgedLog => Rare::BehindForLog,
            Obstacle::HungDisk => Rare::HungDisk,
            Obstacle::HungCore => Rare::HungCore,
            Obstacle::Slowness => Rare::BehindForSlowness,
        };
        book.reach_if(true, state);
    }
    let context = cores[0].context();
    let takes_over = context.status.reign().is_some() && !context.order.is_open();
    book.reach_if(
        takes_over && logged_members(cores).voters.len() > 1,
        Rare::JointTakeover,
    );
    book.reach_if(
        cores[0].owned().any(|it| it.group.is_refused()),
        Rare::RefusedCandidate,
    );
    let has_queue = |server: &Rc<Server>| server.clients.admission.writes.stats().waiting_bytes > 0;
    book.reach_if(
        member.servers.borrow().iter().any(has_queue),
        Rare::WritesQueued,
    );
    book.reach_if(
        context.status.leader().is_none() && member.servers.borrow().iter().any(has_queue),
        Rare::QueuedWithoutLeader,
    );
    book.reach_if(context.space.is_reserve_released(), Rare::ReserveReleased);
}

/// The newest membership in a node's log.
fn logged_members(cores: &[SimCore]) -> Arc<Members> {
    cores[0].cluster.membership().expect("it is core 0").logged
}

/// Describes a node's state for failure messages.
fn describe(member: &Member) -> String {
    let cores = member.cores.borrow().clone();
    let Some(cores) = cores else {
        return format!("node {} is not there", member.id);
    };
    let (order, status) = (&cores[0].context().order, &cores[0].context().status);
    let groups = cores.iter().flat_map(|core| core.owned());
    let groups: Vec<String> = groups.map(|shard| shard.describe()).collect();
    format!(
        "node {}: term {}, leader {}, settled {} of {}, {}, caught up: {}, {:?}, index {} of {}, \
         disk {}; {:?}; {}",
        member.id,
        status.term(),
        status.leader().unwrap_or_default(),
        order.settled(),
        order.last(),
        if order.is_open() { "open" } else { "closed" },
        status.is_recovered(),
        cores[0].context().fitness.obstacle(),
        cores[0].context().index_memory.bytes(),
        cores[0].context().index_memory.limit(),
        if cores[0].context().space.is_full() {
            format!(
                "full: {:?} of {:?}",
                member.disk.borrow().sizes(),
                member.volume_bytes.get()
            )
        } else {
            "not full".to_owned()
        },
        cores[0].cluster.membership(),
        groups.join("; ")
    )
}
