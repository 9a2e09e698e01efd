//! Reports a full disk through logging and the NOSPACE alarm.

use crate::ids::CoreId;
use crate::node::coordinator::state::{ALARM_NO_SPACE, THIS_MEMBER};
use crate::node::core::context::CoreContext;
use crate::node::message::{Ask, Request, SetAlarm};

impl CoreContext {
    /// Records that a component of this core ran out of disk space (`on`) or recovered, and logs
    /// the transition. Running out raises NOSPACE, which stays active until disarmed.
    pub fn note_full(&self, on: bool, what: &str) {
        let is_news = self.order.note_full(on);
        if on {
            self.raise_no_space();
        }
        match (is_news, on) {
            (true, true) if !self.is_alone() => tracing::error!(
                %what,
                "the disk is full: another member should lead, and this one falls behind; make room"
            ),
            (true, true) => tracing::error!(
                %what,
                "the disk is full: puts are refused; make room, or delete keys, compact and \
                 defragment, then disarm the NOSPACE alarm"
            ),
            (true, false) => tracing::info!("there is room on the disk again"),
            (false, _) => {}
        }
    }

    /// Asks core 0 to raise the NOSPACE alarm for this member.
    pub fn raise_no_space(&self) {
        let alarm = SetAlarm {
            member: THIS_MEMBER,
            kind: ALARM_NO_SPACE,
            on: true,
        };
        // No need to wait: the request that triggered this has already been rejected.
        drop(self.ask(CoreId(0), Ask::Node(alarm.erase())));
    }
}
