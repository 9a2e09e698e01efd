//! A standby: a cluster that serves reads while `stoa migrate` copies another cluster's changes
//! into it. The leader logs them like its own (protocol.md, "Standby").

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use futures::future::join_all;
use futures::lock::Mutex;
use rkyv::util::AlignedVec;

use crate::auth::{Accounts, Record};
use crate::env::turn::pace;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::limits::{HEAVY_BYTES, UNKNOWN_LEASE_TTL_S, VALUE_PIECE_BYTES};
use crate::node::cluster::reign::Reign;
use crate::node::cluster::reign::term::Term;
use crate::node::cores::shared::alarms::{ALARM_CORRUPT, ALARM_STANDBY};
use crate::node::execution::write::across::Claimed;
use crate::node::execution::write::commit::Parts;
use crate::request::cost::ReadCost;
use crate::request::migration::{Action, CopiedRevision, Piece, StandbyState, Step};
use crate::request::txn::job::Work;
use crate::request::txn::plan::TxnPlan;

/// Limits on the steps whose last piece has not arrived. The oldest is dropped for a new one.
const UNFINISHED_MAX: usize = 4;
const STEP_BYTES_MAX: usize = 512 << 20;

/// Revisions that are staged without yielding.
const TURN_REVISIONS: usize = 128;

pub(crate) struct Standby {
    term: Rc<Term>,
    unfinished: RefCell<VecDeque<(u64, AlignedVec)>>,
    /// Held while a step runs.
    turn: Mutex<()>,
    /// The session that has begun to cut over, or 0.
    cutting: Cell<u64>,
}

impl Standby {
    pub fn new(term: &Rc<Term>) -> Self {
        Self {
            term: term.clone(),
            unfinished: RefCell::default(),
            turn: Mutex::default(),
            cutting: Cell::new(0),
        }
    }

    /// Returns the step that `piece` completes, if any.
    fn assemble(&self, piece: &Piece) -> Result<Option<Step>, Error> {
        let mut unfinished = self.unfinished.borrow_mut();
        let at = unfinished.iter().position(|(id, _)| *id == piece.id);
        let (_, mut bytes) = at.and_then(|at| unfinished.remove(at)).unwrap_or_default();
        if bytes.len() as u64 != piece.offset {
            // Another leader has the earlier pieces, and the caller has to begin again.
            return Err(Error::LeaderChanged);
        }
        if bytes.len() + piece.bytes.len() > STEP_BYTES_MAX {
            return Err(Error::RequestTooLarge);
        }
        bytes.extend_from_slice(&piece.bytes);
        if piece.is_last {
            return Step::decode(&bytes).map(Some).ok_or(Error::MalformedStep);
        }
        unfinished.push_front((piece.id, bytes));
        unfinished.truncate(UNFINISHED_MAX);
        Ok(None)
    }

    pub async fn take(&self, piece: Piece) -> Result<StandbyState, Error> {
        let (context, epoch) = (&self.term.context, self.term.context.order.epoch());
        self.term.check_open()?;
        if context.alarms.is_standby()
            && let Some(step) = self.assemble(&piece)?
        {
            self.run_step(step).await?;
        }
        (self.term.shards.confirmation)
            .confirm_state(context.order.last(), epoch)
            .await?;
        let state = self.term.state.borrow();
        Ok(StandbyState {
            is_standby: context.alarms.is_standby(),
            source: self.source(),
            cutting: self.cutting.get(),
            revision: context.order.settled(),
            compacted: state.compacted,
            auth_revision: state.accounts.revision,
            is_auth_enabled: state.accounts.is_enabled,
        })
    }

    fn source(&self) -> u64 {
        let state = self.term.state.borrow();
        let mark = state
            .alarms
            .iter()
            .rfind(|(_, kind)| *kind == ALARM_STANDBY);
        mark.map_or(0, |(source, _)| *source)
    }

    /// A step that does not apply is ignored, and the state tells its sender why.
    async fn run_step(&self, Step { session, action }: Step) -> Result<(), Error> {
        let turn = self.turn.lock().await;
        self.term.check_open()?;
        let cutting = self.cutting.get();
        match action {
            _ if !self.term.context.alarms.is_standby() => {}
            Action::BeginCut => self.cutting.set(session),
            Action::CancelCut => self.cutting.set(0),
            _ if cutting != 0 && cutting != session => {}
            Action::Bind(source) if self.source() == 0 => self.term.log(mark(source, true)).await?,
            Action::Copy(revisions) => self.copy_revisions(&revisions).await?,
            Action::Leases(leases) => self.copy_leases(leases).await?,
            Action::Accounts(copy) => self.copy_accounts(&copy).await?,
            Action::Compact(revision) if revision > self.term.context.order.oldest_readable() => {
                // Its hash takes long, and revisions need not wait for it.
                drop(turn);
                // The sender may need the space for its next step.
                let physical = true;
                Reign::remote(&self.term.context)
                    .limited(0)
                    .call(async move |reign| reign.compact(revision, physical, None).await)
                    .await?;
            }
            Action::Promote(revision) if cutting != 0 => self.promote(revision).await?,
            Action::Look | Action::Bind(_) | Action::Compact(_) | Action::Promote(_) => {}
        }
        Ok(())
    }

    async fn copy_revisions(&self, revisions: &[CopiedRevision]) -> Result<(), Error> {
        let last = self.term.context.order.last();
        let revisions = &revisions[revisions.partition_point(|copy| copy.number <= last)..];
        let leases = revisions
            .iter()
            .flat_map(|copy| &copy.changes)
            .map(|change| change.lease);
        let unknown: BTreeSet<i64> = leases
            .filter(|id| *id != 0 && !self.term.has_lease(*id))
            .collect();
        if !unknown.is_empty() {
            let leases = unknown
                .into_iter()
                .map(|id| (id, Some(UNKNOWN_LEASE_TTL_S)));
            self.copy_leases(leases.collect()).await?;
        }
        for turn in revisions.chunks(TURN_REVISIONS) {
            for copy in turn {
                self.stage_copy(copy).await?;
            }
            pace().await;
        }
        Ok(())
    }

    /// Stages the next revision, unless it would turn out otherwise than in the source.
    async fn stage_copy(&self, copy: &CopiedRevision) -> Result<(), Error> {
        let (term, context) = (&self.term, &self.term.context);
        let txn = TxnPlan::of_ops(copy.changes.iter().map(|it| it.op()), context.shards);
        let claimed = Claimed::new(&term.participant, &txn.key_shards, txn.footprint());
        let work = Work::of_txn(txn.into(), None);
        let mut plans = claimed
            .plan(work, ReadCost::from_bytes(HEAVY_BYTES))
            .await?;
        term.check_open()?;
        if copy.number != context.order.last() + 1 || !copy.matches(&plans) {
            return Err(Error::CopyDiffers(copy.number));
        }
        Parts::of(context, &mut plans, Vec::new(), None)?.send(context);
        Ok(())
    }

    async fn copy_leases(&self, leases: Vec<(i64, Option<i64>)>) -> Result<(), Error> {
        let mut metas = Vec::new();
        for (id, ttl_s) in leases {
            let own = self
                .term
                .state
                .borrow()
                .leases
                .remaining(LeaseId(id), 0)
                .map(|it| it.granted_s);
            if own == ttl_s
                || ttl_s.is_none() && !self.term.shards.sample_lease(id, 1).await?.keys.is_empty()
            {
                continue;
            }
            // These change only the table. The keys of a lease whose TTL is replaced stay attached.
            metas.extend(own.map(|_| Meta::Revoke { id }));
            metas.extend(ttl_s.map(|ttl_s| Meta::Grant {
                id,
                ttl_s: ttl_s.max(1),
            }));
        }
        self.log_all(metas).await
    }

    async fn copy_accounts(&self, copy: &[u8]) -> Result<(), Error> {
        if copy.len() > VALUE_PIECE_BYTES {
            return Err(Error::RequestTooLarge);
        }
        let (mut copy, _) = Accounts::decode(copy).ok_or(Error::MalformedStep)?;
        copy.number = self.term.state.borrow().accounts.number + 1;
        self.term
            .log(Meta::Auth(Record::Replace(copy.encode(0)).encode()))
            .await
    }

    async fn promote(&self, revision: i64) -> Result<(), Error> {
        let (context, order) = (&self.term.context, &self.term.context.order);
        // The cores still know the leases that were removed.
        self.term.publish_leases().await?;
        self.term.check_open()?;
        if (order.settled(), order.last()) != (revision, revision) {
            return Err(Error::CopyDiffers(revision));
        }
        let alarm = self.term.state.borrow().visible_alarms().next();
        match alarm {
            Some((_, ALARM_CORRUPT)) => return Err(Error::Corrupt),
            Some(_) => return Err(Error::NoSpace),
            None => {
                self.log_all(vec![mark(self.source(), false), mark(0, false)])
                    .await?
            }
        }
        // Any later leader starts the leases when it opens the order.
        self.term
            .state
            .borrow_mut()
            .leases
            .promote(context.clock.now_ns(), 0);
        self.unfinished.take();
        Ok(())
    }

    async fn log_all(&self, metas: Vec<Meta>) -> Result<(), Error> {
        join_all(metas.into_iter().map(|meta| self.term.log(meta)))
            .await
            .into_iter()
            .collect()
    }
}

fn mark(member: u64, on: bool) -> Meta {
    Meta::Alarm {
        member,
        kind: ALARM_STANDBY,
        on,
    }
}
