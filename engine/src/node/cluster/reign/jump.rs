//! Takes a cluster that has gone back to older data above all revisions that it can have shown
//! before (protocol.md, "The jump"). Nothing in the data tells those, so the leader goes by its
//! clock, whose microseconds pass faster than revisions do.

use crate::error::Error;
use crate::format::effects::Meta;
use crate::node::cluster::reign::term::Term;
use crate::node::cores::shared::alarms::{ALARM_STANDBY, JUMP_DUE};

/// The least distance of a jump that cannot go by the clock.
const BLIND_JUMP_MIN: i64 = 1_000_000_000;

/// Commits the jump if one is due. Call it between the fences and the opening of the order, before
/// which no member serves.
///
/// # Errors
/// The term ended first. The next leader finds the jump either applied or still due.
pub(super) async fn make_if_due(term: &Term) -> Result<(), Error> {
    let (context, order) = (&term.context, &term.context.order);
    let Some(clock_us) = context.clock.unix_us().filter(|_| is_due(term)) else {
        return Ok(());
    };
    let from = order.settled();
    let revision = if order.is_near(clock_us) {
        tracing::warn!(
            revision = from,
            clock_us,
            remedy = "check the clock, and restart the clients that watch",
            "the clock is behind the revision, so clients may have seen revisions above the jump"
        );
        // Even a wrong clock runs, so a later jump from the same data ends higher.
        from + BLIND_JUMP_MIN.max(clock_us / 1000)
    } else {
        clock_us
    };
    let proposal = term.propose_after(from, Meta::Jump { revision }, None);
    term.wait_for(Some(proposal)).await?;
    assert_eq!(order.settled(), revision, "the jump is applied");
    tracing::info!(from, revision, "jumped above all earlier revisions");
    Ok(())
}

fn is_due(term: &Term) -> bool {
    let (context, alarms) = (&term.context, &term.state.borrow().alarms);
    let is_marked = term.about.is_marked_to_jump && context.is_alone();
    // A standby's revisions are those of its source.
    let is_standby = alarms.contains(&(0, ALARM_STANDBY));
    alarms.contains(&JUMP_DUE) || is_marked && !is_standby && !context.status.is_ready()
}

#[cfg(test)]
mod tests;
