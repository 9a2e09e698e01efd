//! Alarms: raised by the node itself and by clients, cleared by clients.

use std::cell::Cell;
use std::rc::Rc;

use crate::error::Error;
use crate::format::effects::Meta;
use crate::node::cluster::reign::term::Term;
use crate::node::cluster::reign::transfer::Transfer;
use crate::node::cores::shared::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE};
use crate::request::Alarms;

/// After a leadership transfer caused by a full disk, this member does not start another for this
/// long.
const KEEPS_LEAD_NS: u64 = 60_000_000_000;

pub(crate) struct AlarmChanges {
    term: Rc<Term>,
    transfer: Rc<Transfer>,
    /// A leadership transfer caused by a full disk is in progress.
    is_yielding: Cell<bool>,
    keeps_lead_until_ns: Rc<Cell<u64>>,
}

impl AlarmChanges {
    pub fn new(
        term: &Rc<Term>,
        transfer: &Rc<Transfer>,
        keeps_lead_until_ns: &Rc<Cell<u64>>,
    ) -> Self {
        Self {
            term: term.clone(),
            transfer: transfer.clone(),
            is_yielding: Cell::new(false),
            keeps_lead_until_ns: keeps_lead_until_ns.clone(),
        }
    }

    /// Transfers leadership because this node's disk is full and other members may still have
    /// space. Returns true if the transfer succeeded or is pending.
    async fn yield_on_full_disk(&self) -> bool {
        let (term, now) = (&self.term, self.term.context.clock.now_ns());
        if term.context.is_alone() {
            return false;
        }
        if self.is_yielding.get() || term.check_open().is_err() {
            return true;
        }
        // The cooldown stops leadership from bouncing between members whose disks are all full. A
        // transfer is also useless unless the other members form a quorum.
        if now < self.keeps_lead_until_ns.get() || !term.has_quorum_of_others() {
            return false;
        }
        self.is_yielding.set(true);
        tracing::warn!("the disk is full; transferring leadership");
        let yielded = self.transfer.to(None).await.is_ok();
        self.is_yielding.set(false);
        if yielded {
            self.keeps_lead_until_ns.set(now + KEEPS_LEAD_NS);
        }
        yielded
    }

    /// Raises NOSPACE for this member, unless another one can take over from its full disk.
    pub async fn raise_own_no_space(&self) -> Result<(), Error> {
        let term = &self.term;
        if term.context.space.is_full() && self.yield_on_full_disk().await {
            return Ok(());
        }
        if term.shard.lane.room.is_stalled() {
            // Each refused write asks again, and the entries would pile up.
            return Err(Error::NoSpace);
        }
        let alarm = (term.about.member.0, ALARM_NO_SPACE);
        self.log(alarm, true).await.map(drop)
    }

    /// Raises an alarm, and returns it. Member 0 is stored as it is, as in etcd.
    pub async fn raise(&self, member: u64, kind: u8) -> Result<Alarms, Error> {
        // The log cannot encode other kinds, so they are ignored.
        let is_known = matches!(kind, ALARM_NO_SPACE | ALARM_CORRUPT);
        self.set(is_known.then_some((member, kind)), true).await
    }

    /// Clears an alarm, and returns it if it was active.
    pub async fn clear(&self, member: u64, kind: u8) -> Result<Alarms, Error> {
        let mut active = Alarms::from_iter(self.term.state.borrow().visible_alarms()).into_iter();
        self.set(active.find(|it| *it == (member, kind)), false)
            .await
    }

    async fn set(&self, alarm: Option<(u64, u8)>, on: bool) -> Result<Alarms, Error> {
        match alarm {
            Some(alarm) if self.log(alarm, on).await? => {}
            _ => self.term.confirm_proposed().await?,
        }
        Ok(Alarms::from_iter(alarm))
    }

    /// Returns whether the alarm had to change.
    async fn log(&self, (member, kind): (u64, u8), on: bool) -> Result<bool, Error> {
        let differs = self.term.state.borrow().alarms.contains(&(member, kind)) != on;
        if differs {
            self.term.log(Meta::Alarm { member, kind, on }).await?;
        }
        Ok(differs)
    }
}
