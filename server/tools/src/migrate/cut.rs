//! The cut and its cancellation. At no moment do both clusters take writes: a session registers
//! with Stoa once, then raises an alarm of its own in etcd, and then promotes Stoa. That alarm is
//! cleared only once its session cannot promote.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use engine::request::migration::Action;
use proto::etcdserverpb::AlarmType::{self, Corrupt, Nospace};
use proto::etcdserverpb::alarm_request::AlarmAction::{Activate, Deactivate};
use runtime::timer::within;
use server::shutdown::Signals;

use super::copy::copying;
use super::error::{Error, HOW_TO_FINISH, Result, Transient};
use super::pair::{HASTY_CALL_MAX, Pair};
use super::renewer::Renewer;
use super::status::{CUT_OVER, report_no_space};
use super::verify::{Members, verify};

/// How long a failed cut tries to let etcd take writes again. No signal shortens that.
const UNDO_PATIENCE: Duration = Duration::from_secs(60);

/// Cuts over. If that fails, is interrupted or takes longer than `pause_max`, etcd goes on.
pub async fn cut(pair: &Pair, pause_max: Duration, signals: &Signals) -> Result<()> {
    let is_due = signals.unless_stopped(pair.retry(async || is_due(pair).await));
    let interrupted = || Error::Unchanged(Error::Interrupted.into());
    // A killed cut must not pause writes while this one prepares.
    let is_due = is_due.await.ok_or_else(interrupted)?? && cancel(pair).await?;
    let renewer = signals.unless_stopped(Renewer::spawn(pair));
    let renewer = renewer.await.ok_or_else(interrupted)??;
    if is_due {
        let cut = Cut {
            pair,
            renewer: &renewer,
            raised: RefCell::default(),
            may_promote: Cell::new(false),
        };
        let done = signals.unless_stopped(copying(pair, cut.run(pause_max)));
        if let Err(cause) = done.await.unwrap_or(Err(Error::Interrupted)) {
            cut.undo(cause.into()).await?;
        }
    }
    // Another command may have promoted Stoa, and its process may be gone.
    renewer.start()?;
    pair.progress.mute(false);
    pair.progress.step(CUT_OVER);
    Ok(())
}

/// Whether there is a standby to promote. False after a finished cut.
async fn is_due(pair: &Pair) -> Result<bool> {
    let is_standby = pair.stoa.step(Action::Look).await?.standby;
    let alarms = pair.etcd.alarms(Corrupt).await?;
    if let Some(&member) = alarms.iter().find(|id| !pair.stoa.owns(**id)) {
        return Err(Error::Alarmed { member });
    }
    if is_standby || alarms.is_empty() {
        pair.bind().await?;
    } else if !pair.etcd.is_fenced().await? {
        return Err(Error::BothWritable);
    }
    Ok(is_standby)
}

struct Cut<'a> {
    pair: &'a Pair,
    renewer: &'a Renewer,
    /// The alarms that etcd was asked to raise, whether or not it answered.
    raised: RefCell<Vec<(AlarmType, u64)>>,
    /// Whether the current session has asked for the promotion.
    may_promote: Cell<bool>,
}

impl Cut<'_> {
    async fn run(&self, pause_max: Duration) -> Result<()> {
        let pair = self.pair;
        // All that is slow happens while etcd still takes writes.
        verify(pair, Members::All).await?;
        let prepare = async || {
            pair.copy_accounts(false).await?;
            pair.copy_leases(false).await?;
            self.check_term(pair.etcd.header().await?.raft_term)?;
            pair.etcd.fencing_alarms().await
        };
        let kinds = pair.retry(prepare).await?;
        pair.catch_up().await?;
        let text = format!("making etcd refuse writes; if this command is killed, {HOW_TO_FINISH}");
        pair.progress.step(&text);
        pair.progress.mute(true);
        self.register().await?;
        let begun = Instant::now();
        let paused = within(pause_max, async {
            loop {
                let id = pair.stoa.alarm_id();
                for &kind in kinds {
                    self.raised.borrow_mut().push((kind, id));
                    pair.retry(async || pair.etcd.alarm(Activate, kind, id).await)
                        .await?;
                }
                match pair.retry(async || self.promote().await).await? {
                    Some(revision) => return Ok::<_, Error>(revision),
                    None => self.register().await?,
                }
            }
        });
        let revision = paused.await.ok_or(Error::PauseExceeded(pause_max))??;
        let pause_ms = begun.elapsed().as_millis();
        let text = format!("cut over at revision {revision}; writes paused for {pause_ms} ms");
        pair.progress.mute(false);
        pair.progress.step(&text);
        Ok(())
    }

    async fn register(&self) -> Result<()> {
        let pair = self.pair;
        pair.retry(async || pair.stoa.begin_cut().await).await?;
        self.may_promote.set(false);
        Ok(())
    }

    /// Copies the rest and returns the last revision, or `None` if Stoa has lost the registration.
    async fn promote(&self) -> Result<Option<i64>> {
        let pair @ Pair { etcd, stoa, .. } = self.pair;
        let revision = pair.catch_up().await?;
        pair.copy_leases(true).await?;
        pair.copy_accounts(true).await?;
        let last = etcd.header().await?;
        let has_alarm = etcd.alarms(Corrupt).await?.contains(&stoa.alarm_id());
        if last.revision != revision || !has_alarm || !etcd.is_fenced().await? {
            return Err(Error::Disarmed);
        }
        // Last of all, so that a standby that has died by now leaves no doubt.
        if stoa.change(Action::Look).await?.cutting == 0 {
            return Ok(None);
        }
        self.check_term(last.raft_term)?;
        self.renewer.start()?;
        self.may_promote.set(true);
        match stoa.step(Action::Promote(revision)).await?.standby {
            true => Err(Transient::Overtaken.into()),
            false => Ok(Some(revision)),
        }
    }

    /// Stoa's term continues from the clock at its restore.
    fn check_term(&self, etcd: u64) -> Result<()> {
        match self.pair.stoa.state().header.unwrap_or_default().raft_term {
            stoa if stoa < etcd => Err(Error::TermBehind { etcd, stoa }),
            _ => Ok(()),
        }
    }

    /// Lets etcd go on, and fails with `cause`, unless Stoa has been promoted after all.
    async fn undo(&self, cause: Box<Error>) -> Result<()> {
        let (pair, raised) = (self.pair, self.raised.take());
        pair.patience.set(UNDO_PATIENCE);
        let lift = async {
            if !raised.is_empty() && (!self.may_promote.get() || unregister(pair).await?) {
                disarm(pair, &raised).await?;
            }
            Ok(())
        };
        let lifted: Result<()> = lift.await;
        // If this fails, the command that follows etcd does it.
        within(HASTY_CALL_MAX, pair.stoa.step(Action::CancelCut)).await;
        Err(match lifted.map_err(Box::new) {
            _ if !pair.stoa.state().standby => return Ok(()),
            Err(obstacle) => Error::NotUndone { cause, obstacle },
            _ if raised.is_empty() && matches!(*cause, Error::GaveUp(_)) => Error::Unchanged(cause),
            _ => Error::Undone(cause),
        })
    }
}

pub async fn abort(pair: &Pair) -> Result<()> {
    if !cancel(pair).await? {
        return Err(Error::Promoted);
    }
    pair.progress.step("etcd takes writes");
    let full = pair.retry(async || pair.etcd.alarms(Nospace).await).await?;
    report_no_space(pair, &full);
    Ok(())
}

/// Undoes every cut to this standby. Returns false, and changes nothing, if Stoa has been promoted.
async fn cancel(pair: &Pair) -> Result<bool> {
    // The lists come first, so that the alarms of a cut that begins after the cancellation stay.
    let mut alarms = Vec::new();
    for kind in [Nospace, Corrupt] {
        let ids = pair.hurry(&pair.etcd.remote, async || pair.etcd.alarms(kind).await);
        alarms.extend(ids.await?.into_iter().map(|id| (kind, id)));
    }
    match unregister(pair).await {
        Ok(false) => return Ok(false),
        Err(error) if alarms.iter().any(|it| it.0 == Corrupt) => return Err(error),
        Err(_) => return Ok(true),
        Ok(true) => alarms.retain(|it| pair.stoa.owns(it.1)),
    }
    disarm(pair, &alarms).await.map(|()| true)
}

/// Ensures that no session so far can promote Stoa. Returns false if one has.
async fn unregister(pair: &Pair) -> Result<bool> {
    let step = async || pair.stoa.step(Action::CancelCut).await;
    match pair.hurry(&pair.stoa.remote, step).await {
        Err(Error::GaveUp(error)) => Err(Error::InDoubt(error)),
        state => Ok(state?.standby),
    }
}

/// Disarms `alarms`, the last first, and fails if etcd still has a CORRUPT alarm.
async fn disarm(pair: &Pair, alarms: &[(AlarmType, u64)]) -> Result<()> {
    let attempt = async || {
        for &(kind, id) in alarms.iter().rev() {
            pair.etcd.alarm(Deactivate, kind, id).await?;
        }
        for kind in [Nospace, Corrupt] {
            let left = pair.etcd.alarms(kind).await?;
            // The call that raised it was still on its way.
            if left.iter().any(|id| alarms.contains(&(kind, *id))) {
                return Err(Transient::Overtaken.into());
            }
            if let (Corrupt, Some(&member)) = (kind, left.first()) {
                return Err(Error::StillAlarmed { member });
            }
        }
        Ok(())
    };
    pair.hurry(&pair.etcd.remote, attempt).await
}
