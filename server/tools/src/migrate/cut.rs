//! The cut, its cancellation, and where it stands. At no moment do both clusters take writes:
//! etcd's alarm is raised before Stoa is promoted, and cleared only once that promotion has become
//! impossible.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use engine::node::message::migration::Action;
use proto::etcdserverpb::AlarmType::{self, Corrupt, Nospace};
use proto::etcdserverpb::alarm_request::AlarmAction::{Activate, Deactivate};
use runtime::timer::Sleep;
use server::fatal::Exit;
use server::shutdown::Signals;

use super::follower::{Follower, during};
use super::source::{alarm_id, is_alarm_for};
use super::standby::BEGIN_AGAIN;

const HOW_TO_FINISH: &str =
    "run `stoa migrate cut` to finish, or `stoa migrate abort` to stay with etcd";
const CUT_OVER: &str = "Stoa takes writes and etcd refuses them; stop etcd, whose reads are now \
                        stale, and send its clients to Stoa";
const BOTH: &str = "Stoa takes writes, and so does etcd in spite of its alarm; stop etcd at \
                    once, since Stoa lacks what it has taken since the cut";

/// Cuts over. If that fails, is interrupted or takes longer than `pause_max`, etcd goes on.
pub async fn cut(pair: &Follower, pause_max: Duration, signals: &Signals) -> Result<(), Exit> {
    let alarms = pair.etcd.alarms(Corrupt).await?;
    let state = pair.stoa.step(Action::Look).await?;
    if let Some(member) = alarms.iter().find(|id| !is_own(pair, **id)) {
        return Err(Exit::MigrationFailed(format!(
            "etcd has a CORRUPT alarm for member {member:x}: its members differ, or it was cut \
             over to another cluster; nothing was changed"
        )));
    }
    if state.standby || alarms.is_empty() {
        pair.bind().await?;
        let work = during(pair.copy_changes(), cut_over(pair, pause_max));
        let interrupted = || Err(Exit::MigrationFailed("interrupted".to_owned()));
        if let Err(why) = signals
            .unless_stopped(work)
            .await
            .unwrap_or_else(interrupted)
        {
            let outcome = match pair.retry(async || cancel(pair).await).await {
                Ok(true) => Some("etcd takes writes, and Stoa is still a standby".to_owned()),
                Ok(false) => None,
                Err(next) => Some(format!("etcd may refuse writes ({next}); {HOW_TO_FINISH}")),
            };
            if let Some(outcome) = outcome {
                return Err(Exit::MigrationFailed(format!("{why}; {outcome}")));
            }
        }
    } else if !pair.etcd.is_fenced().await? {
        return Err(Exit::MigrationFailed(BOTH.to_owned()));
    }
    pair.progress.step(CUT_OVER);
    Ok(())
}

async fn cut_over(pair: &Follower, pause_max: Duration) -> Result<(), Exit> {
    // An earlier cut may have been killed.
    pair.retry(async || pair.stoa.step(Action::CancelCut).await)
        .await?;
    // All that is slow happens while etcd still takes writes.
    pair.verify().await?;
    pair.retry(async || pair.copy_accounts(false).await).await?;
    pair.retry(async || pair.copy_leases(false).await).await?;
    pair.catch_up().await?;
    pair.progress.step(&format!(
        "making etcd refuse writes; if this command is killed, {HOW_TO_FINISH}"
    ));
    pair.retry(async || pair.stoa.change(Action::BeginCut).await)
        .await?;
    let begun = Instant::now();
    let late = async {
        Sleep::new(pause_max).await;
        Err::<Infallible, _>(Exit::MigrationFailed(format!(
            "the cut took longer than --max-pause ({pause_max:?})"
        )))
    };
    let revision = during(late, pair.retry(async || switch(pair).await)).await?;
    let pause_ms = begun.elapsed().as_millis();
    pair.progress.step(&format!(
        "cut over at revision {revision}; writes paused for {pause_ms} ms"
    ));
    Ok(())
}

async fn switch(pair: &Follower) -> Result<i64, Exit> {
    let failed = |why: &str| Err(Exit::MigrationFailed(why.to_owned()));
    let alarm = fence(pair).await?;
    let revision = pair.catch_up().await?;
    pair.copy_leases(true).await?;
    pair.copy_accounts(true).await?;
    let last = pair.etcd.header().await?;
    let has_alarm = pair.etcd.alarms(Corrupt).await?.contains(&alarm);
    if last.revision != revision || !has_alarm || !pair.etcd.is_fenced().await? {
        return failed("something disarmed etcd's alarm during the cut");
    }
    if last.raft_term > pair.stoa.state().header.unwrap_or_default().raft_term {
        return failed("Stoa's Raft term is below etcd's; set the clocks and begin again");
    }
    match pair.stoa.step(Action::Promote(revision)).await?.standby {
        true => failed("Stoa's leader changed, or another command cancelled the cut"),
        false => Ok(revision),
    }
}

/// Makes etcd refuse writes, and returns the ID of the alarm.
async fn fence(pair: &Follower) -> Result<u64, Exit> {
    let (etcd, stoa) = (&pair.etcd, &pair.stoa);
    let id = alarm_id(stoa.remote.cluster_id().unwrap_or(0), stoa.session);
    if etcd.enforces_one_alarm().await? {
        // While this one stays, NOSPACE can neither appear nor disappear, whatever the quota does.
        etcd.alarm(Activate, Nospace, id).await?;
        let earlier = etcd.alarms(Corrupt).await?;
        // A killed cut has left one that is not enforced, so CORRUPT has to appear anew.
        if !earlier.is_empty() && !etcd.is_fenced().await? {
            disarm(pair, Corrupt, &earlier).await?;
        }
    }
    etcd.alarm(Activate, Corrupt, id).await?;
    Ok(id)
}

/// Disarms those of `alarms` that a cut to this standby has raised.
async fn disarm(pair: &Follower, kind: AlarmType, alarms: &[u64]) -> Result<(), Exit> {
    for id in alarms.iter().filter(|id| is_own(pair, **id)) {
        pair.etcd.alarm(Deactivate, kind, *id).await?;
    }
    Ok(())
}

/// Lets etcd take writes again. Returns false, and changes nothing, if Stoa has been promoted.
async fn cancel(pair: &Follower) -> Result<bool, Exit> {
    // The lists come first, so that the alarms of a cut that begins after the cancellation stay.
    let full = pair.etcd.alarms(Nospace).await?;
    let alarms = pair.etcd.alarms(Corrupt).await?;
    match pair.stoa.step(Action::CancelCut).await {
        Ok(state) if !state.standby => return Ok(false),
        Err(Exit::Unavailable(why)) if !alarms.is_empty() => {
            return Err(Exit::Unavailable(format!(
                "cannot tell whether Stoa takes writes: {why}; start it, or stop it for good \
                 and run `etcdctl alarm disarm` on etcd"
            )));
        }
        Err(exit) if !alarms.is_empty() => return Err(exit),
        Ok(_) | Err(_) => {}
    }
    disarm(pair, Corrupt, &alarms).await?;
    disarm(pair, Nospace, &full).await?;
    Ok(true)
}

pub async fn abort(pair: &Follower) -> Result<(), Exit> {
    if !cancel(pair).await? {
        let text = "Stoa takes writes, so etcd was left as it is; \
                    docs/operate/migrate-live.md has the way back";
        return Err(Exit::MigrationFailed(text.to_owned()));
    }
    if let Some(member) = pair.etcd.alarms(Corrupt).await?.first() {
        let text = format!(
            "etcd still refuses writes: it has another CORRUPT alarm, for member {member:x}"
        );
        return Err(Exit::MigrationFailed(text));
    }
    pair.progress.step("etcd takes writes");
    report_no_space(pair, &pair.etcd.alarms(Nospace).await?);
    Ok(())
}

fn report_no_space(pair: &Follower, alarms: &[u64]) {
    if let Some(member) = alarms.iter().find(|id| !is_own(pair, **id)) {
        let text = format!("etcd has a NOSPACE alarm for member {member:x}, which refuses puts");
        pair.progress.step(&text);
    }
}

pub async fn status(pair: &Follower) -> Result<(), Exit> {
    let show = |name: &str, revision: i64, takes: bool| {
        let verb = if takes { "takes" } else { "refuses" };
        pair.progress
            .step(&format!("{name}: revision {revision}, {verb} writes"));
    };
    // Either cluster is reported even if the other is down.
    let state = pair.stoa.step(Action::Look).await;
    let own = pair.stoa.revision();
    let state = state.inspect(|state| show("Stoa", own, !state.standby));
    let (etcd, alarms) = (pair.etcd.header().await?, pair.etcd.alarms(Corrupt).await?);
    pair.check_distinct()?;
    let is_fenced = !alarms.is_empty() && pair.etcd.is_fenced().await?;
    show("etcd", etcd.revision, !is_fenced);
    let full = pair.etcd.alarms(Nospace).await?;
    report_no_space(pair, &full);
    let state = state?;
    let is_lost = pair.etcd.remote.is_compacted(own).await == Ok(true);
    let is_frozen = alarms.iter().chain(&full).any(|id| is_own(pair, *id));
    pair.progress.step(&match (state.standby, is_frozen) {
        (false, true) => if is_fenced { CUT_OVER } else { BOTH }.to_owned(),
        (false, false) => "Stoa is not a standby, and the two clusters are independent".to_owned(),
        _ if ![0, etcd.cluster_id].contains(&state.source) => {
            format!("the standby follows another cluster, {:x}", state.source)
        }
        _ if is_frozen || state.cutting != 0 => {
            format!("a cut has begun; if it was killed, {HOW_TO_FINISH}")
        }
        _ if is_lost => format!(
            "the standby cannot catch up unless `start` still has the changes that etcd has \
             compacted; otherwise {BEGIN_AGAIN}"
        ),
        _ => format!("the standby is {} revisions behind", etcd.revision - own),
    });
    Ok(())
}

fn is_own(pair: &Follower, alarm: u64) -> bool {
    pair.stoa
        .remote
        .cluster_id()
        .is_some_and(|cluster| is_alarm_for(cluster, alarm))
}
