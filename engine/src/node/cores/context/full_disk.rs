//! Reports a full disk through logging and the NOSPACE alarm.

use crate::node::cores::context::CoreContext;
use crate::node::resources::space::shortage::{SpaceShortage, Verdict};

/// Records the result of a space check for `what`, and acts on it. Running out raises NOSPACE,
/// which stays active until disarmed. Returns whether the shortage began or ceased to count.
pub(crate) fn record_space_check(
    context: &CoreContext,
    shortage: &SpaceShortage,
    has_room: bool,
    what: &str,
) -> bool {
    let verdict = shortage.record(&context.space, has_room, context.status.is_ready());
    match verdict {
        Verdict::Unchanged | Verdict::Recovered { is_last: false } => {}
        Verdict::NeedsCheckpoint => context.ask_checkpoint(),
        Verdict::Recovered { is_last: true } => {
            tracing::info!("disk space is available again");
        }
        Verdict::Full { is_first } => {
            context.raise_no_space();
            if is_first {
                log_full_disk(context, what);
            }
        }
    }
    matches!(verdict, Verdict::Full { .. } | Verdict::Recovered { .. })
}

fn log_full_disk(context: &CoreContext, what: &str) {
    match context.is_alone() {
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
