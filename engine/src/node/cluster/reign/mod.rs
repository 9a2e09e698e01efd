//! All that only a leader has. A [`Reign`] is made when this node wins group 0, and ended when it
//! steps down, with its queues, timers and tasks. Its parts only decide and propose; what has
//! committed is applied by `context/metas.rs`, as on any member.
//!
//! A refusal that depends on a pending proposal waits for that proposal's outcome.

mod accounts;
mod admissions;
mod alarms;
pub(crate) mod closing;
mod jump;
mod leases;
mod proposals;
mod reconfigure;
mod revokes;
mod scope;
mod standby;
mod takeover;
pub(crate) mod term;
mod transfer;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;

use self::accounts::AccountChanges;
use self::admissions::Admissions;
use self::alarms::AlarmChanges;
use self::leases::Leases;
use self::reconfigure::Reconfiguration;
use self::revokes::Revokes;
use self::standby::Standby;
use self::term::Term;
use self::transfer::Transfer;
use crate::env::raft_runtime::Instant;
use crate::env::task::{spawn, within};
use crate::error::Error;
use crate::format::effects::Meta;
use crate::group::Stall;
use crate::ids::{CoreId, ShardId};
use crate::node::cluster::compaction::Compactions;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::membership::Roster;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::remote::Remote;
use crate::node::cores::message::Target;
use crate::request::origin::Origin;

/// What outlasts a reign.
pub(crate) struct ReignParts {
    pub roster: Rc<Roster>,
    pub compactions: Rc<Compactions>,
    /// Until this time a full disk causes no further transfer.
    pub keeps_lead_until_ns: Rc<Cell<u64>>,
}

pub(crate) struct Reign {
    pub term: Rc<Term>,
    pub transfer: Rc<Transfer>,
    pub leases: Rc<Leases>,
    pub reconfiguration: Rc<Reconfiguration>,
    pub admissions: Rc<Admissions>,
    pub revokes: Rc<Revokes>,
    pub accounts: AccountChanges,
    pub alarms: AlarmChanges,
    pub standby: Standby,
    compactions: Rc<Compactions>,
    /// The revision of the last compaction that was proposed.
    compacting: Cell<Option<i64>>,
}

impl Reign {
    /// Begins the takeover in the term `number`, after `failed` ones. The cluster is known to have
    /// had a leader until `led_until`.
    pub fn begin(
        local: &Rc<LocalMember>,
        number: u64,
        parts: &ReignParts,
        failed: u32,
        led_until: Option<Instant>,
    ) -> Rc<Self> {
        local.context.status.set_reign(Some(number));
        let term = Rc::new(Term::new(local, number));
        let (transfer, leases) = (Rc::new(Transfer::new(&term)), Rc::new(Leases::new(&term)));
        let revokes = Rc::new(Revokes::new(&term, &leases));
        let reign = Rc::new(Self {
            reconfiguration: Rc::new(Reconfiguration::new(&term, &parts.roster, &transfer)),
            admissions: Rc::new(Admissions::new(&term)),
            accounts: AccountChanges::new(&term),
            alarms: AlarmChanges::new(&term, &transfer, &parts.keeps_lead_until_ns),
            standby: Standby::new(&term),
            compactions: parts.compactions.clone(),
            compacting: Cell::new(None),
            term,
            transfer,
            leases,
            revokes,
        });
        reign.term.spawn(reign.clone().take_over(failed, led_until));
        reign
    }

    async fn take_over(self: Rc<Self>, failed: u32, led_until: Option<Instant>) {
        let term = &self.term;
        match takeover::take_groups(term, failed).await {
            Ok(None) if jump::make_if_due(term).await.is_err() => {
                term.give_up(None, "failed to commit the jump".to_owned());
            }
            Ok(None) => match takeover::open(term, &self.compactions, led_until).await {
                Ok(()) => self.run(),
                Err(error) => term.context.stop(&error),
            },
            Ok(better) => term.give_up(better, "timed out catching up on shard logs".to_owned()),
            Err(_) => term.give_up(None, "failed to win the election in every shard".to_owned()),
        }
    }

    fn run(&self) {
        let term = &self.term;
        term.spawn(self.revokes.clone().expire_leases());
        term.spawn(self.leases.clone().log_checkpoints());
        term.spawn(self.reconfiguration.clone().complete_changes());
    }

    pub fn end(&self) {
        let context = &self.term.context;
        self.term.end();
        context.status.beat(0);
        context.status.set_reign(None);
        self.term.state.borrow_mut().leases.demote();
        self.term.shards.cores().notify(|core| {
            core.owned().for_each(|shard| shard.stop_leading());
            core.context.claims.refuse_waiting();
            core.context.settler.fail_reads();
            spawn(limit_undecided_writes(core.context.clone()));
        });
    }

    /// Handles a shard's report that this node holds its writes up.
    pub fn on_stall(&self, shard: ShardId, stall: Stall) {
        let why = match stall {
            // No successor could commit its fence, and this node still serves reads.
            Stall::Uncommitted if self.term.context.index_memory.refuses_writes() => return,
            Stall::Uncommitted => format!("cannot commit to the log of shard {shard}"),
            Stall::Unacknowledged if !self.term.has_quorum_of_others() => return,
            Stall::Unacknowledged => format!("no member receives the entries of shard {shard}"),
            _ if self.term.has_opened() => return self.transfer.leave_slow_disk(),
            Stall::Blocked => format!("the disk holds up shard {shard}"),
            Stall::SlowDisk => return,
        };
        self.term.give_up(None, why);
    }

    /// This node's reign, from any core. A call fails with [`Error::NoLeader`] unless the takeover
    /// is over.
    ///
    /// A call that may have proposed something must outlast the term, to learn the outcome. The
    /// others, and those that can be repeated, run inside [`Term::during`].
    pub fn remote(context: &CoreContext) -> Remote<'_, Self> {
        Remote::new(&context.mailbox, CoreId(0), Target::Reign)
    }

    /// Compacts the history below `revision`, and returns the store's revision. If `physical`,
    /// waits for the sweep.
    pub async fn compact(
        &self,
        revision: i64,
        physical: bool,
        origin: Option<Origin>,
    ) -> Result<i64, Error> {
        let order = &self.term.context.order;
        if revision <= order.oldest_readable() {
            return Err(Error::Compacted);
        }
        if revision > order.settled() {
            return Err(Error::FutureRevision);
        }
        if Some(revision) <= self.compacting.get() {
            return self
                .term
                .wait_for_proposals()
                .await
                .and(Err(Error::Compacted));
        }
        let proposal = self.term.propose(Meta::Compact { revision }, origin)?;
        self.compacting.set(Some(revision));
        self.term.outcome(proposal).await?;
        self.compactions.wait_for(revision, physical).await?;
        Ok(order.settled())
    }
}

/// Fails the writes that a deposed leader has staged on one core, unless their epoch ends within
/// the time of a request.
async fn limit_undecided_writes(context: Rc<CoreContext>) {
    let epoch = context.order.epoch();
    let has_ended = || (context.order.epoch() != epoch).then_some(());
    let ended = context.leader_changed.until(has_ended);
    let ended = pin!(within(context.timing.request(), ended));
    let _ = context.fitness.while_keeping_up(ended).await;
    if has_ended().is_none() {
        context.settler.fail_waiting();
    }
}
