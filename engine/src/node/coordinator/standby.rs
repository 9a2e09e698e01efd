//! A standby: a cluster that serves reads while `stoa migrate` copies another cluster's changes
//! into it. The leader logs them like its own (protocol.md, "Standby").

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use futures::future::join_all;
use futures::lock::Mutex;
use rkyv::util::AlignedVec;

use crate::auth::{Accounts, Record};
use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::limits::VALUE_PIECE_BYTES;
use crate::node::coordinator::Coordinator;
use crate::node::message::migration::{Action, CopiedRevision, Piece, StandbyState, Step};
use crate::node::message::{CompactHistory, Responder};
use crate::node::shared::alarms::{ALARM_CORRUPT, ALARM_STANDBY};

/// Limits on the steps whose last piece has not arrived. The oldest is dropped for a new one.
const UNFINISHED_MAX: usize = 4;
const STEP_BYTES_MAX: usize = 512 << 20;

/// Revisions that are staged without yielding.
const TURN_REVISIONS: usize = 128;

/// The TTL of a lease that is known only from a put, until its own is copied.
const UNKNOWN_TTL_S: i64 = 60;

#[derive(Default)]
pub(super) struct Standby {
    unfinished: RefCell<VecDeque<(u64, AlignedVec)>>,
    /// Held while a step runs.
    turn: Mutex<()>,
    /// The epoch in which a session began to cut over, and that session.
    cut: Cell<(u64, u64)>,
}

impl Standby {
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

    fn cutting(&self, epoch: u64) -> u64 {
        let (began_in, session) = self.cut.get();
        if began_in == epoch { session } else { 0 }
    }
}

impl<E: Env> Coordinator<E> {
    pub(super) fn migrate(self: &Rc<Self>, piece: Piece, responder: Responder) {
        self.answer_later(responder, async move |this| this.take_piece(piece).await);
    }

    async fn take_piece(&self, piece: Piece) -> Result<StandbyState, Error> {
        let (context, epoch) = (&self.context, self.context.order.epoch());
        self.check_leading(epoch)?;
        if context.alarms.is_standby()
            && let Some(step) = self.standby.assemble(&piece)?
        {
            self.run_step(step, epoch).await?;
        }
        context
            .confirm_read::<E>(context.order.last(), epoch)
            .await?;
        let state = self.state.borrow();
        Ok(StandbyState {
            is_standby: context.alarms.is_standby(),
            source: self.source(),
            cutting: self.standby.cutting(epoch),
            revision: context.order.settled(),
            compacted: state.compacted,
            auth_revision: state.accounts.revision,
            is_auth_enabled: state.accounts.is_enabled,
        })
    }

    fn check_leading(&self, epoch: u64) -> Result<(), Error> {
        match self.context.order.is_open() && self.context.order.epoch() == epoch {
            true => Ok(()),
            false => Err(Error::NoLeader),
        }
    }

    fn source(&self) -> u64 {
        let state = self.state.borrow();
        let mark = state
            .alarms
            .iter()
            .rfind(|(_, kind)| *kind == ALARM_STANDBY);
        mark.map_or(0, |(source, _)| *source)
    }

    /// A step that does not apply is ignored, and the state tells its sender why.
    async fn run_step(&self, Step { session, action }: Step, epoch: u64) -> Result<(), Error> {
        let turn = self.standby.turn.lock().await;
        self.check_leading(epoch)?;
        let cutting = self.standby.cutting(epoch);
        match action {
            _ if !self.context.alarms.is_standby() => {}
            Action::BeginCut => self.standby.cut.set((epoch, session)),
            Action::CancelCut => self.standby.cut.set((epoch, 0)),
            _ if cutting != 0 && cutting != session => {}
            Action::Bind(source) if self.source() == 0 => self.log(mark(source, true)).await?,
            Action::Copy(revisions) => self.copy_revisions(&revisions, epoch).await?,
            Action::Leases(leases) => self.copy_leases(leases).await?,
            Action::Accounts(copy) => self.copy_accounts(&copy).await?,
            Action::Compact(revision) if revision > self.context.order.compacted() => {
                // Its hash takes long, and revisions need not wait for it.
                drop(turn);
                let physical = false;
                self.do_compact(CompactHistory { revision, physical })
                    .await?;
            }
            Action::Promote(revision) if cutting != 0 => self.promote(revision, epoch).await?,
            Action::Look | Action::Bind(_) | Action::Compact(_) | Action::Promote(_) => {}
        }
        Ok(())
    }

    async fn copy_revisions(&self, revisions: &[CopiedRevision], epoch: u64) -> Result<(), Error> {
        let last = self.context.order.last();
        let revisions = &revisions[revisions.partition_point(|copy| copy.number <= last)..];
        let leases = revisions
            .iter()
            .flat_map(|copy| &copy.changes)
            .map(|change| change.lease);
        let unknown: BTreeSet<i64> = leases
            .filter(|id| *id != 0 && !self.lease_is_granted(*id))
            .collect();
        if !unknown.is_empty() {
            let leases = unknown.into_iter().map(|id| (id, Some(UNKNOWN_TTL_S)));
            self.copy_leases(leases.collect()).await?;
        }
        for turn in revisions.chunks(TURN_REVISIONS) {
            for copy in turn {
                self.stage_copy(copy, epoch).await?;
            }
            self.context.steps.next::<E>().await;
        }
        Ok(())
    }

    async fn copy_leases(&self, leases: Vec<(i64, Option<i64>)>) -> Result<(), Error> {
        let (mut metas, mut granted) = (Vec::new(), Vec::new());
        for (id, ttl_s) in leases {
            let own = self
                .state
                .borrow()
                .leases
                .remaining(LeaseId(id), 0)
                .map(|it| it.granted_s);
            if own == ttl_s || ttl_s.is_none() && !self.shards.lease_keys(id).await?.is_empty() {
                continue;
            }
            // These change only the table. The keys of a lease whose TTL is replaced stay attached.
            metas.extend(own.map(|_| Meta::Revoke { id }));
            metas.extend(ttl_s.map(|ttl_s| Meta::Grant {
                id,
                ttl_s: ttl_s.max(1),
            }));
            granted.extend(ttl_s.map(|_| id));
        }
        self.publish_leases(&granted, false).await?;
        self.log_all(metas).await
    }

    async fn copy_accounts(&self, copy: &[u8]) -> Result<(), Error> {
        if copy.len() > VALUE_PIECE_BYTES {
            return Err(Error::RequestTooLarge);
        }
        let (mut copy, _) = Accounts::decode(copy).ok_or(Error::MalformedStep)?;
        copy.number = self.state.borrow().accounts.number + 1;
        self.log(Meta::Auth(Record::Replace(copy.encode(0)).encode()))
            .await
    }

    async fn promote(&self, revision: i64, epoch: u64) -> Result<(), Error> {
        let (context, order) = (&self.context, &self.context.order);
        // The cores still know the leases that were removed.
        self.publish_leases(&self.lease_ids()?, true).await?;
        self.check_leading(epoch)?;
        if (order.settled(), order.last()) != (revision, revision) {
            return Err(Error::CopyDiffers(revision));
        }
        match self.raised_alarms()?.first() {
            Some((_, ALARM_CORRUPT)) => return Err(Error::Corrupt),
            Some(_) => return Err(Error::NoSpace),
            None => {
                self.log_all(vec![mark(self.source(), false), mark(0, false)])
                    .await?
            }
        }
        // Any later leader starts the leases when it opens the order.
        if self.own_term().is_some() && order.epoch() == epoch {
            self.state
                .borrow_mut()
                .leases
                .promote(context.clock.now_ns(), 0);
        }
        self.standby.unfinished.take();
        Ok(())
    }

    async fn log_all(&self, metas: Vec<Meta>) -> Result<(), Error> {
        join_all(metas.into_iter().map(|meta| self.log(meta)))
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
