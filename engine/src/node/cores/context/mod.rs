//! What every part of one core has at hand: its identity, its environment, and the owners of its
//! state. Not generic over the environment.

pub(crate) mod claims;
pub mod counts;
mod fitness;
pub(crate) mod full_disk;
mod log_waits;
pub(crate) mod mailbox;
mod meetings;
mod member_view;
pub(crate) mod metas;
pub mod remote;
mod settler;
pub(crate) mod state;
pub(crate) mod watching;

use std::cell::RefCell;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use self::fitness::Fitness;
use self::log_waits::LogWaits;
use self::meetings::Meetings;
use self::member_view::MemberView;
use self::settler::Settler;
use crate::auth::Guard;
use crate::env::signal::{Notify, Signal};
use crate::env::turn;
use crate::env::{Clock, Disk, Entropy, Mail, Peers};
use crate::error::{AuthError, Error, Obstacle};
use crate::format::superblock::Superblock;
use crate::group::Timing;
use crate::group::types::Members;
use crate::ids::{CoreId, MemberId};
use crate::level::WITNESSES;
use crate::node::cores::context::claims::Claims;
use crate::node::cores::context::counts::Counts;
use crate::node::cores::context::mailbox::Mailbox;
use crate::node::cores::context::metas::Metas;
use crate::node::cores::context::remote::{Remote, Remotes};
use crate::node::cores::context::state::NodeState;
use crate::node::cores::context::watching::Watching;
use crate::node::cores::message::{
    MakeCheckpoint, Message, NodeEvent, PeerMessage, Target, Urgency,
};
use crate::node::cores::shared::Shared;
use crate::node::options::LoadMax;
use crate::node::options::layout::Layout;
use crate::node::resources::in_flight::Load;
use crate::node::resources::memory_pressure::{Cores, Relief};
use crate::node::startup::NodeOptions;
use crate::request::budget::{Budget, Caller};
use crate::request::origin::{Origin, Warrant};

/// A member counts as unhealthy once its log has waited for this many election timeouts.
const HUNG_DISK_TIMEOUTS: u32 = 3;

/// A core's injected dependencies: disk, clock, randomness, and transports to other cores and
/// members.
pub struct CoreEnv {
    pub disk: Disk,
    pub shared: Shared,
    /// Cross-core mailboxes.
    pub mail: Rc<dyn Mail<Message>>,
    /// Transport to the other members.
    pub peers: Rc<dyn Peers<PeerMessage>>,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
}

/// Dereferences to what all cores share, as in `context.order`.
pub struct CoreContext {
    pub core: CoreId,
    /// Number of cores on this node.
    pub cores: u16,
    /// Number of shards on all cores.
    pub shards: u16,
    pub layout: Layout,
    pub(crate) member: MemberId,
    /// Heartbeat interval and election timeout.
    pub timing: Timing,
    /// The level of this release ([`crate::level`]).
    pub level: u16,
    /// How long a batch waits for more operations before it is proposed.
    pub batch_delay: Duration,

    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    /// Transport to the other members.
    pub peers: Rc<dyn Peers<PeerMessage>>,
    shared: Shared,

    pub(crate) mailbox: Rc<Mailbox>,
    pub settler: Settler,
    log_waits: LogWaits,
    /// On core 0 only.
    pub(crate) metas: Option<Rc<Metas>>,
    /// Watchers of this core's connections.
    pub watching: Rc<Watching>,
    /// This core's lock table.
    pub(crate) claims: Claims,
    /// Authentication and permission checks.
    pub guard: Guard,
    pub member_view: Rc<MemberView>,
    /// Signaled when the leader changes, begins to assign revisions or has closed this core's
    /// writes, and when an epoch begins.
    pub leader_changed: Signal,
    pub fitness: Fitness,
    /// Notified when one of this core's groups sends or receives a message, except when it answers
    /// a heartbeat.
    pub(crate) group_traffic: Notify,
    /// This core's metrics counters.
    pub counts: Rc<Counts>,
    pub(crate) relief: Rc<Relief>,
    /// Held by the rewrite of a page file, unless the shards of this core may rewrite at once.
    pub(crate) rewriting: futures::lock::Mutex<()>,
    /// Held by the shard that reloads its evicted values.
    pub(crate) refilling: futures::lock::Mutex<()>,
    /// Answers for the requests that have come over no gRPC connection of a client.
    other_caller: RefCell<Caller>,
}

impl Deref for CoreContext {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl CoreContext {
    /// `members` lacks this member if it was removed. Only core 0 has a `state`.
    pub(crate) fn new(
        core: CoreId,
        env: &CoreEnv,
        options: &NodeOptions,
        superblock: &Superblock,
        members: Members,
        state: Option<NodeState>,
    ) -> Self {
        let (shared, clock, cores) = (&env.shared, &env.clock, options.cores);
        let counts = Rc::new(Counts::default());
        let load_max = options.limits.load_max.unwrap_or(LoadMax::of_core(cores));
        let load = Load::within(load_max, shared.memory.clone());
        let mailbox = Mailbox::new(core, cores, env.mail.clone(), load, counts.clone());
        let mailbox = Rc::new(mailbox);
        let member_view = Rc::new(MemberView::new(MemberId(superblock.member), members));
        let watching = Rc::new(Watching::new(options.watch, core, shared));
        let metas = state.map(|it| Rc::new(Metas::new(it, shared, clock, &mailbox, &member_view)));
        let relief = Relief::new(&shared.memory, &shared.index_memory, clock, mailbox.clone());
        let relief = Rc::new(relief);
        Self {
            core,
            cores,
            shards: superblock.shards,
            layout: options.layout(superblock.shards),
            member: MemberId(superblock.member),
            timing: options.timing,
            level: options.level(),
            batch_delay: options.batch_delay,
            clock: clock.clone(),
            entropy: env.entropy.clone(),
            peers: env.peers.clone(),
            shared: shared.clone(),
            settler: Settler::new(shared, &mailbox, &counts, &watching, metas.clone()),
            mailbox,
            metas,
            watching,
            log_waits: LogWaits::default(),
            claims: Claims::default(),
            guard: Guard::new(shared.auth.clone()),
            member_view,
            leader_changed: Signal::default(),
            fitness: Fitness::new(shared.alarms.clone()),
            rewriting: Default::default(),
            refilling: Default::default(),
            other_caller: RefCell::new(Caller::UNLIMITED),
            group_traffic: Notify::default(),
            counts,
            relief,
        }
    }

    /// Whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.member_view.is_alone()
    }

    /// The committed membership, and the addresses of any member that a quorum may soon need.
    pub fn members(&self) -> Arc<Members> {
        self.member_view.get()
    }

    /// The leader, if it is known and is another member.
    pub fn other_leader(&self) -> Option<MemberId> {
        self.status.leader().filter(|id| *id != self.member)
    }

    /// Replaces this core's view of the membership.
    pub(crate) fn set_members(&self, members: Arc<Members>) {
        self.data_level.raise(members.level());
        self.member_view.set(members);
    }

    pub fn meetings(&self) -> Meetings<'_> {
        Meetings(self)
    }

    /// Has core 0 write the witness, whose draft has changed.
    pub(crate) fn drafted(&self, urgency: Urgency) {
        if self.witness.make_due() || urgency == Urgency::AtOnce {
            self.mailbox.report(NodeEvent::Drafted(urgency));
        }
    }

    /// Adds the settled revision, and whether it needs a login, to the witness's draft.
    pub(crate) fn note_settled(&self) {
        // In this order, the revision is not of a later epoch.
        let (settled, epoch) = (self.order.settled(), self.order.epoch());
        let is_enabled = self.auth.accounts().is_enabled;
        let witness = &mut self.witness.draft().witness;
        witness.timeline.settle(epoch, settled);
        // Until then the accounts may be those of an old checkpoint.
        if self.status.is_ready() {
            witness.has_authentication = is_enabled;
        }
    }

    /// The context of `core`.
    fn on_core(&self, core: CoreId) -> Remote<'_, Self> {
        Remote::new(&self.mailbox, core, Target::Context)
    }

    /// The context of each core, this one included.
    pub(crate) fn on_all_cores(mailbox: &Mailbox) -> Remotes<'_, Self> {
        Remotes::on_all_cores(mailbox, Target::Context)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn held_for_calls(&self) -> Vec<(&'static str, usize)> {
        let mut held = vec![
            ("waiters for a revision", self.settler.waiting()),
            ("claims", self.claims.count()),
            ("waits for the log", self.log_waits.count()),
            ("tracked writes", self.origins.count(self.core)),
        ];
        held.extend(self.mailbox.held_for_calls());
        held.extend(self.watching.held_for_calls());
        held
    }

    /// Ends a step of background work, which may have taken memory. It `is_urgent` as in
    /// [`turn::hurry`].
    pub(crate) async fn pace(&self, is_urgent: bool) {
        self.relief.relieve();
        if is_urgent {
            turn::hurry();
        }
        turn::pace().await;
    }

    /// Has `budget` admit the requests that have none of their own.
    pub fn set_budget(&self, budget: Rc<dyn Budget>) {
        self.other_caller.replace(Caller::new(budget, 0));
    }

    /// Who answers for the request that is being polled.
    #[inline]
    pub(crate) fn caller(&self) -> Caller {
        Caller::current().unwrap_or_else(|| self.other_caller.borrow().clone())
    }

    /// Requests a checkpoint so that log segments can be released.
    pub fn ask_checkpoint(&self) {
        drop(self.mailbox.ask_core(CoreId(0), MakeCheckpoint));
    }

    /// Has core 0 raise the NOSPACE alarm for this member, without waiting for that.
    pub fn raise_no_space(&self) {
        self.mailbox.report(NodeEvent::NoSpace);
    }

    /// Whether the cluster's level allows the ID of a write in the log.
    pub(crate) fn logs_origins(&self) -> bool {
        self.member_view.level() >= WITNESSES
    }

    /// Call it in the turn in which the write takes its revision.
    ///
    /// # Errors
    /// See [`CoreContext::check_origin`]. Or users or roles have changed since it was authorized.
    pub(crate) fn check_warrant(&self, warrant: Warrant) -> Result<(), Error> {
        self.check_origin(warrant.origin)?;
        match warrant.stamp == 0 || warrant.stamp == self.auth.version() {
            true => Ok(()),
            false => Err(AuthError::StalePermit.into()),
        }
    }

    /// Call it in the turn in which the write enters a batch.
    ///
    /// # Errors
    /// The sender may have taken the write for void, or could not find it in the log.
    pub(crate) fn check_origin(&self, origin: Option<Origin>) -> Result<(), Error> {
        let may_run = |Origin { id, epoch }| {
            epoch == self.order.epoch() && self.logs_origins() && !self.origins.is_closed(id)
        };
        origin
            .is_none_or(may_run)
            .then_some(())
            .ok_or(Error::NoLeader)
    }

    /// A core that has long done nothing, or one thing only.
    pub fn hung_core(&self) -> Option<CoreId> {
        self.vitals
            .silent_core(self.timing.hung(), self.clock.now_ns())
    }

    /// Why this member cannot store writes, if a core or the disk hangs.
    pub fn hang(&self) -> Option<String> {
        let limit = HUNG_DISK_TIMEOUTS * self.timing.election();
        let log_hangs = self.vitals.log_wait(self.clock.now_ns()) > limit;
        match self.hung_core() {
            Some(core) => Some(format!("core {core} does not respond")),
            None => log_hangs.then(|| "the disk does not complete writes to the log".to_owned()),
        }
    }

    /// Publishes what holds up this core's shards or its log, or another core. A sole member has
    /// nobody to send its clients to, and one that starts has no clients.
    pub(crate) fn report_obstacle(&self, obstacle: Option<Obstacle>) {
        let obstacle = obstacle.filter(|_| !self.is_alone() && self.status.is_ready());
        if self.vitals.report_obstacle(self.core, obstacle) {
            Self::on_all_cores(&self.mailbox).notify(|context| context.update_fitness());
        }
    }

    /// Publishes why this member lags too far, or that it does not.
    pub(crate) fn report_lag(&self, cause: Option<Obstacle>) {
        if self.vitals.report_lag(cause) {
            Self::on_all_cores(&self.mailbox).notify(|context| context.update_fitness());
        }
    }

    fn update_fitness(&self) {
        let obstacle = self.vitals.unfitness();
        if !self.fitness.set(obstacle) || self.core != CoreId(0) {
            return;
        }
        match obstacle {
            Some(cause) => tracing::warn!(%cause, "this member has fallen behind; refusing reads"),
            None => tracing::info!("this member serves reads again"),
        }
    }

    /// Stops permanently, failing all pending requests with `error`.
    pub fn stop(&self, error: &Error) {
        self.mailbox.stop(error);
        self.order.end();
        self.claims.refuse_waiting();
        self.settler.stop(error);
    }

    /// The stop reason, or `None` while the node is running.
    pub fn stopped(&self) -> Option<Error> {
        self.mailbox.stopped()
    }

    /// Waits until the node stops and returns the reason.
    pub async fn wait_stopped(&self) -> Error {
        self.mailbox.wait_stopped().await
    }

    /// # Errors
    /// The node is stopping.
    pub fn check_running(&self) -> Result<(), Error> {
        self.mailbox.check_running()
    }
}

#[cfg(test)]
mod tests;
