//! Alarms: raised by the node itself and by clients, cleared by clients.

use std::cell::Cell;
use std::rc::Rc;

use futures::future::try_join_all;

use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::node::message::{Alarms, SetAlarm};
use crate::node::reign::term::Term;
use crate::node::reign::transfer::Transfer;
use crate::node::shared::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE, THIS_MEMBER};

/// After a leadership transfer caused by a full disk, this member does not start another for this
/// long.
const KEEPS_LEAD_NS: u64 = 60_000_000_000;

pub(super) struct AlarmChanges<E: Env> {
    term: Rc<Term<E>>,
    transfer: Rc<Transfer<E>>,
    /// A leadership transfer caused by a full disk is in progress.
    is_yielding: Cell<bool>,
    keeps_lead_until_ns: Rc<Cell<u64>>,
}

impl<E: Env> AlarmChanges<E> {
    pub fn new(
        term: &Rc<Term<E>>,
        transfer: &Rc<Transfer<E>>,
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
        let yielded = self.transfer.to(0).await.is_ok();
        self.is_yielding.set(false);
        if yielded {
            self.keeps_lead_until_ns.set(now + KEEPS_LEAD_NS);
        }
        yielded
    }

    /// Raises an alarm or clears all matching alarms. Returns the affected alarms.
    pub async fn set(&self, alarm: SetAlarm) -> Result<Alarms, Error> {
        let (term, SetAlarm { member, kind, on }) = (&self.term, alarm);
        let is_own = (member, kind, on) == (THIS_MEMBER, ALARM_NO_SPACE, true);
        if is_own && term.context.space.is_full() && self.yield_on_full_disk().await {
            return Ok(Vec::new());
        }
        if is_own && term.shard.lane.room.is_stalled() {
            // Each refused write asks again, and the entries would pile up.
            return Err(Error::NoSpace);
        }
        let changing: Alarms = if on && !matches!(kind, ALARM_NO_SPACE | ALARM_CORRUPT) {
            // The log cannot encode other alarm kinds, so ignore them.
            Vec::new()
        } else if on {
            // Member id 0 from a client is stored unchanged, as in etcd.
            let own = member == THIS_MEMBER;
            vec![(if own { term.about.member } else { member }, kind)]
        } else {
            let matches =
                |(of, is): &(u64, u8)| (member == 0 || *of == member) && (kind == 0 || *is == kind);
            term.state
                .borrow()
                .visible_alarms()
                .filter(matches)
                .collect()
        };
        let differs = |alarm: &&(u64, u8)| term.state.borrow().alarms.contains(alarm) != on;
        let log = |&(member, kind): &(u64, u8)| term.log(Meta::Alarm { member, kind, on });
        let logged = try_join_all(changing.iter().filter(differs).map(log)).await?;
        if logged.is_empty() && member != THIS_MEMBER {
            term.confirm_proposed().await?;
        }
        Ok(changing)
    }
}
