//! Follows etcd until another command has cut over. Leases, compactions and users have no events,
//! and are polled while the revisions are copied.

use std::convert::Infallible;
use std::time::Instant;

use engine::request::migration::Action;
use proto::etcdserverpb::AlarmType::Corrupt;
use runtime::timer::Sleep;

use super::copy::{copying, during};
use super::error::{Error, Result};
use super::pair::{FOREVER, POLL_EVERY, Pair};
use super::verify::{Members, verify};

pub async fn follow(pair: &Pair) -> Result<()> {
    pair.retry(async || pair.bind().await).await?;
    pair.patience.set(FOREVER);
    let Err(error) = copying(pair, poll_until_cut(pair)).await;
    end(pair, error).await
}

pub async fn poll_until_cut(pair: &Pair) -> Result<Infallible> {
    during(await_cut(pair), async {
        verify(pair, Members::Any).await?;
        let text = "following etcd; Stoa serves reads, and `stoa migrate cut` ends this";
        pair.progress.step(text);
        loop {
            let took = pair.retry(async || {
                let begun = Instant::now();
                poll(pair).await.map(|()| begun.elapsed())
            });
            Sleep::new((took.await? * 9).clamp(POLL_EVERY, 30 * POLL_EVERY)).await;
        }
    })
    .await
}

/// Succeeds if a cut is behind `error`: after it, etcd's address may fail, or lead to Stoa.
pub async fn end(pair: &Pair, error: Error) -> Result<()> {
    let _ = pair.stoa.step(Action::Look).await;
    if pair.stoa.state().standby {
        return Err(error);
    }
    pair.progress
        .step("Stoa has been cut over and takes writes");
    Ok(())
}

/// Fails once the standby is promoted, even if etcd has been stopped by then.
async fn await_cut(pair: &Pair) -> Result<Infallible> {
    let mut earlier = 0;
    while pair.look().await?.standby {
        // A cut that ended without reaching the standby would block the copying. Cancelling is
        // always safe: a cut that still runs registers again.
        let cutting = pair.stoa.state().cutting;
        let lingers = cutting != 0 && cutting == earlier;
        if lingers
            && pair
                .etcd
                .alarms(Corrupt)
                .await
                .is_ok_and(|it| it.is_empty())
        {
            let _ = pair.stoa.step(Action::CancelCut).await;
        }
        earlier = cutting;
        Sleep::new(POLL_EVERY).await;
    }
    Err(Error::Promoted)
}

async fn poll(pair: &Pair) -> Result<()> {
    pair.stoa.change(Action::Look).await?;
    pair.show_lag(pair.etcd.header().await?.revision);
    // First, since a full standby may refuse the rest.
    let compacted = pair.etcd.compacted().await?;
    pair.stoa
        .compact(compacted.min(pair.stoa.revision()))
        .await?;
    pair.copy_leases(false).await?;
    pair.copy_accounts(false).await
}
