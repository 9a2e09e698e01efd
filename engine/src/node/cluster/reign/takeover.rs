//! Prepares the winner of group 0 to assign revisions (protocol.md, rule 6).

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::env::raft_runtime::Instant;
use crate::error::Error;
use crate::format::fault::Fault;
use crate::ids::MemberId;
use crate::node::cluster::compaction::Compactions;
use crate::node::cluster::markers;
use crate::node::cluster::reign::term::Term;
use crate::node::shard::proposer::TakeLead;

/// How often a winner's patience is doubled after failures.
const DOUBLINGS_MAX: u32 = 4;

/// The member that is ahead needs this many syncs in series to be elected and to send its entries.
const SYNCS_TO_CATCH_UP: u32 = 3;

/// Returns `None` once every shard has applied this leader's fence, or a member that is ahead of
/// this one in some log.
pub(super) async fn take_groups(term: &Term, failed: u32) -> Result<Option<MemberId>, Error> {
    let patience = term.context.timing.election() / 2 + SYNCS_TO_CATCH_UP * term.group.vote_time();
    let lead = TakeLead {
        reign: term.number,
        members: term.membership().logged,
        patience: patience * (1 << failed.min(DOUBLINGS_MAX)),
    };
    let take = |id| {
        let (shard, lead) = (term.shards.at(id), lead.clone());
        shard.call(async move |shard| shard.proposer.take_lead(lead).await)
    };
    let mut taken: FuturesUnordered<_> = term.shards.ids().map(take).collect();
    while let Some(better) = taken.next().await {
        if let Some(better) = better? {
            return Ok(Some(better));
        }
    }
    Ok(None)
}

/// Passes leases, alarms and the last compaction to all cores, then starts assigning revisions.
pub(super) async fn open(
    term: &Term,
    compactions: &Compactions,
    led_until: Option<Instant>,
) -> Result<(), Error> {
    let (context, order) = (&term.context, &term.context.order);
    if term.about.is_reduced && context.is_alone() {
        // The forced membership has committed in every log.
        let unmarked = markers::unmark_forced(&term.disk).await;
        unmarked.map_err(Fault::into_fatal)?;
    }
    context
        .alarms
        .publish(&term.state.borrow().alarms, context.member);
    term.publish_leases().await?;
    let compacted = term.state.borrow().compacted;
    if compacted > 0 {
        compactions.propagate(compacted).await?;
    }
    let (now, silence) = (context.clock.now_ns(), led_until.map(Instant::elapsed));
    // A standby's leases end when those of its source do.
    if !context.alarms.is_standby() {
        let led_until = silence.map_or(0, |it| now.saturating_sub(it.as_nanos() as u64));
        term.state
            .borrow_mut()
            .leases
            .promote_after(led_until, now, 0);
    }
    term.open();
    let silence_ms = silence.map(|it| it.as_millis() as u64);
    context.status.set_fail_over_ms(silence_ms.unwrap_or(0));
    let (revision, epoch) = (order.settled(), order.epoch().0);
    tracing::info!(
        revision,
        epoch,
        silence_ms,
        "leader is ready to accept writes"
    );
    Ok(())
}
