//! All that only a leader has. A [`Reign`] is made when this node wins group 0, and dropped when it
//! steps down, with its queues, timers and tasks. Its parts only decide and propose; what has
//! committed is applied by `context/metas.rs`, as on any member.
//!
//! A refusal that depends on a pending proposal waits for that proposal's outcome.

mod accounts;
mod admissions;
mod alarms;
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
use crate::env::Env;
use crate::env::raft_runtime::Instant;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::group::Stall;
use crate::ids::ShardId;
use crate::node::compaction::Compactions;
use crate::node::local_member::LocalMember;
use crate::node::membership::Roster;
use crate::node::message::{
    Answer, CompactHistory, EndLeadership, LeaseTimeLeft, NodeRequest, RenewLeases, Reply,
    Responder,
};

/// What outlasts a reign.
pub(crate) struct ReignParts<E: Env> {
    pub roster: Rc<Roster<E>>,
    pub compactions: Rc<Compactions<E>>,
    /// Until this time a full disk causes no further transfer.
    pub keeps_lead_until_ns: Rc<Cell<u64>>,
}

pub(crate) struct Reign<E: Env> {
    pub term: Rc<Term<E>>,
    pub transfer: Rc<Transfer<E>>,
    pub leases: Rc<Leases<E>>,
    pub reconfiguration: Rc<Reconfiguration<E>>,
    pub admissions: Rc<Admissions<E>>,
    revokes: Rc<Revokes<E>>,
    accounts: AccountChanges<E>,
    alarms: AlarmChanges<E>,
    standby: Standby<E>,
    compactions: Rc<Compactions<E>>,
    /// The revision of the last compaction that was proposed.
    compacting: Cell<Option<i64>>,
}

impl<E: Env> Reign<E> {
    /// Begins the takeover in the term `number`, after `failed` ones. The cluster is known to have
    /// had a leader until `led_until`.
    pub fn begin(
        local: &Rc<LocalMember<E>>,
        number: u64,
        parts: &ReignParts<E>,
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
        context.mailbox.notify_cores(&EndLeadership);
    }

    /// Handles a shard's report that this node holds its writes up.
    pub fn on_stall(&self, shard: ShardId, stall: Stall) {
        let why = match stall {
            Stall::Uncommitted => format!("cannot commit to the log of shard {shard}"),
            Stall::Unacknowledged if !self.term.has_quorum_of_others() => return,
            Stall::Unacknowledged => format!("no member receives the entries of shard {shard}"),
            _ if self.term.has_opened() => return self.transfer.leave_slow_disk(),
            Stall::Blocked => format!("the disk holds up shard {shard}"),
            Stall::SlowDisk => return,
        };
        self.term.give_up(None, why);
    }

    /// Handles a request that only the leader can, and replies to `responder`.
    pub fn serve(self: Rc<Self>, request: NodeRequest, responder: Responder) {
        let context = self.term.context.clone();
        // A transfer waits for the takeover.
        let is_early = !matches!(request, NodeRequest::TransferLeadership(_));
        if self.term.has_ended() || is_early && !self.term.has_opened() {
            return context.mailbox.respond(responder, Err(self.term.ended()));
        }
        E::spawn(async move {
            let answer = self.answer(request).await;
            context.mailbox.respond(responder, answer);
        });
    }

    /// A request that may have proposed something outlasts the term, to learn the outcome. The
    /// others, and those that can be repeated, end with it.
    async fn answer(&self, request: NodeRequest) -> Result<Answer, Error> {
        let (term, leases) = (&self.term, &self.leases);
        Ok(match request {
            NodeRequest::ChangeAccounts(it) => self.accounts.change(it).await?.erase(),
            NodeRequest::LogIn(login) => self.accounts.log_in(login).await?.erase(),
            NodeRequest::GrantLease(grant) => leases.grant(grant).await?.erase(),
            NodeRequest::RevokeLease(it) => self.revokes.revoke(it).await?.erase(),
            NodeRequest::RenewLeases(RenewLeases(ids)) => {
                term.during(leases.renew(&ids)).await??.erase()
            }
            NodeRequest::LeaseTimeLeft(LeaseTimeLeft(id)) => {
                term.during(leases.time_left(id)).await??.erase()
            }
            NodeRequest::Compact(compact) => self.compact(compact).await?.erase(),
            NodeRequest::SetAlarm(alarm) => self.alarms.set(alarm).await?.erase(),
            NodeRequest::WaitForProposals(_) => term.wait_for_proposals().await?.erase(),
            NodeRequest::Migrate(piece) => term.during(self.standby.take(piece)).await??.erase(),
            NodeRequest::ChangeMembers(it) => self.reconfiguration.change(it).await?.erase(),
            NodeRequest::TransferLeadership(it) => self.transfer.to(it.to).await?.erase(),
            other => return Err(Error::Internal(format!("not for the leader: {other:?}"))),
        })
    }

    async fn compact(&self, compact: CompactHistory) -> Result<i64, Error> {
        let (revision, order) = (compact.revision, &self.term.context.order);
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
        let proposal = self.term.propose(Meta::Compact { revision })?;
        self.compacting.set(Some(revision));
        self.term.outcome(proposal).await?;
        self.compactions.wait_for(compact).await?;
        Ok(order.settled())
    }
}
