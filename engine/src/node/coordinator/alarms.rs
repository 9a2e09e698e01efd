//! Alarms: raised by the node itself and by clients, cleared by clients.

use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::node::coordinator::Coordinator;
use crate::node::message::{Alarms, SetAlarm};
use crate::node::shared::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE, THIS_MEMBER};

/// After a leadership transfer caused by a full disk, this member does not start another for this
/// long.
const KEEPS_LEAD_NS: u64 = 60_000_000_000;

impl<E: Env> Coordinator<E> {
    /// Transfers leadership because this node's disk is full and other members may still have
    /// space. Returns true if the transfer succeeded or is pending.
    async fn transfer_lead_on_full_disk(self: &Rc<Self>) -> bool {
        let (space, now) = (&self.space, self.context.clock.now_ns());
        if self.context.is_alone() || self.own_term().is_none() {
            return false;
        }
        // A newly elected leader has not heard from its followers yet.
        if space.is_yielding.get() || !self.context.order.is_open() {
            return true;
        }
        // The cooldown stops leadership from bouncing between members whose disks are all full. A
        // transfer is also useless unless the other members form a quorum.
        if now < space.keeps_lead_until_ns.get() || !self.has_quorum_of_others() {
            return false;
        }
        space.is_yielding.set(true);
        tracing::warn!("the disk is full; transferring leadership");
        let yielded = self.do_transfer(0).await.is_ok();
        space.is_yielding.set(false);
        if yielded {
            space.keeps_lead_until_ns.set(now + KEEPS_LEAD_NS);
        }
        yielded
    }

    /// Whether the other responsive voters form a quorum without this member.
    fn has_quorum_of_others(&self) -> bool {
        let (responsive, members) = (self.responsive_members(), self.membership().logged);
        members.has_majority(|member| responsive.contains(&member))
    }

    pub(super) fn raised_alarms(&self) -> Result<Alarms, Error> {
        Ok(self.state.borrow().visible_alarms().collect())
    }

    /// Raises an alarm or clears all matching alarms. Returns the affected alarms.
    pub(super) async fn set_alarm(self: &Rc<Self>, alarm: SetAlarm) -> Result<Alarms, Error> {
        let SetAlarm { member, kind, on } = alarm;
        let is_own = (member, kind, on) == (THIS_MEMBER, ALARM_NO_SPACE, true);
        if is_own && self.context.space.is_full() && self.transfer_lead_on_full_disk().await {
            return Ok(Vec::new());
        }
        if is_own && self.shard.lane.room.is_stalled() {
            // Each refused write asks again, and the entries would pile up.
            return Err(Error::NoSpace);
        }
        let changing: Vec<(u64, u8)> = {
            let node_state = self.state.borrow();
            if on && !matches!(kind, ALARM_NO_SPACE | ALARM_CORRUPT) {
                // The log cannot encode other alarm kinds, so ignore them.
                Vec::new()
            } else if on {
                // Member id 0 from a client is stored unchanged, as in etcd.
                let own = member == THIS_MEMBER;
                vec![(if own { self.about.member } else { member }, kind)]
            } else {
                let matches = |(of, is): &(u64, u8)| {
                    (member == 0 || *of == member) && (kind == 0 || *is == kind)
                };
                node_state.visible_alarms().filter(matches).collect()
            }
        };
        for (member, kind) in &changing {
            let is_up = self.state.borrow().alarms.contains(&(*member, *kind));
            if is_up != on {
                self.log(Meta::Alarm {
                    member: *member,
                    kind: *kind,
                    on,
                })
                .await?;
            }
        }
        Ok(changing)
    }
}
