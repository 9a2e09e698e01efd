//! Reports a full disk through logging and the NOSPACE alarm.

use crate::ids::CoreId;
use crate::node::context::CoreContext;
use crate::node::message::{Ask, Request, SetAlarm};
use crate::node::space::shortage::{SpaceShortage, Verdict};

impl CoreContext {
    /// Records the result of a space check for `what`, and acts on it. Running out raises NOSPACE,
    /// which stays active until disarmed. Returns whether the shortage began or ceased to count.
    pub(crate) fn record_space_check(
        &self,
        shortage: &SpaceShortage,
        has_room: bool,
        what: &str,
    ) -> bool {
        let verdict = shortage.record(&self.space, has_room, self.status.is_ready());
        match verdict {
            Verdict::Unchanged | Verdict::Recovered { is_last: false } => {}
            Verdict::NeedsCheckpoint => self.ask_checkpoint(),
            Verdict::Recovered { is_last: true } => {
                tracing::info!("disk space is available again");
            }
            Verdict::Full { is_first } => {
                self.raise_no_space();
                if is_first {
                    self.log_full_disk(what);
                }
            }
        }
        matches!(verdict, Verdict::Full { .. } | Verdict::Recovered { .. })
    }

    fn log_full_disk(&self, what: &str) {
        match self.is_alone() {
            false => tracing::error!(
                %what,
                effect = "this member gives up leadership and falls behind",
                remedy = "free disk space",
                "the disk is full"
            ),
            true => tracing::error!(
                %what,
                effect = "puts are refused",
                remedy = "free disk space, or delete keys, compact and defragment; then \
                          disarm the NOSPACE alarm",
                "the disk is full"
            ),
        }
    }

    /// Asks core 0 to raise the NOSPACE alarm for this member.
    pub fn raise_no_space(&self) {
        // No need to wait: the request that triggered this has already been rejected.
        drop(self.ask(CoreId(0), Ask::Node(SetAlarm::OWN_NO_SPACE.erase())));
    }
}
