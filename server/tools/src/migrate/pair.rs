//! The two clusters of a migration, and what all commands do with them: retrying, catching up, and
//! copying leases and users.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use client::Status;
use engine::request::migration::Action;
use futures::future::try_join_all;
use proto::stoapb::StepResponse;
use runtime::timer::{Sleep, within};

use super::error::{Error, Result, Transient, Usage};
use super::progress::Progress;
use super::source::Source;
use super::standby::Standby;
use crate::remote::Remote;

/// The patience of a command whose end would lose the kept changes.
pub const FOREVER: Duration = Duration::MAX;

/// The first time limit of a call that writes are waiting for.
pub const HASTY_CALL_MAX: Duration = Duration::from_secs(2);

/// An attempt uses up no more patience than this, since a download may run long before it breaks.
const ATTEMPT_COST_MAX: Duration = Duration::from_secs(10);

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The pause between polls, unless they take more than a tenth of the time.
pub const POLL_EVERY: Duration = Duration::from_secs(1);

/// How often a wait for the standby looks at its last known revision.
const LOOK_EVERY: Duration = Duration::from_millis(2);

pub const LEASES_AT_ONCE: usize = 256;

/// Up to this many leases, the last comparison reads every TTL again, in case an ID was reused.
const LEASES_REREAD_MAX: usize = 1024;

pub struct Pair {
    pub etcd: Source,
    pub stoa: Standby,
    pub progress: Progress,
    /// How long a cluster may be unavailable.
    pub patience: Cell<Duration>,
    /// The last revision that has entered the backlog.
    pub kept: Cell<Option<i64>>,
    /// The leases whose TTL has been copied.
    leases: RefCell<BTreeSet<i64>>,
}

impl Pair {
    pub fn new(etcd: Source, stoa: Standby, patience: Duration) -> Self {
        Self {
            etcd,
            stoa,
            progress: Progress::new(),
            patience: Cell::new(patience),
            kept: Cell::new(None),
            leases: RefCell::default(),
        }
    }

    /// Repeats `attempt` while a cluster is unavailable.
    pub async fn retry<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let mut waited = Duration::ZERO;
        loop {
            let (begun, patience) = (Instant::now(), self.patience.get());
            let error = match attempt().await {
                Err(error @ Error::Full(_)) if patience == FOREVER => error,
                Err(error) if error.is_transient() => error,
                done => return done,
            };
            let pause = (waited / 10).clamp(RETRY_AFTER, POLL_EVERY);
            waited += begun.elapsed().min(ATTEMPT_COST_MAX) + pause;
            if waited > patience {
                return Err(Error::GaveUp(error.into()));
            }
            self.show_trouble("retrying", &error);
            Sleep::new(pause).await;
        }
    }

    /// Like [`Self::retry`], but soon leaves a member of `cluster` that hangs.
    pub async fn hurry<T>(&self, cluster: &Remote, call: impl AsyncFn() -> Result<T>) -> Result<T> {
        let limit = Cell::new(HASTY_CALL_MAX);
        let attempt = async || {
            let done = within(limit.get(), call()).await.unwrap_or_else(|| {
                limit.update(|it| ATTEMPT_COST_MAX.min(2 * it));
                cluster.leave();
                Err(cluster.error(&Status::unavailable("no answer")).into())
            });
            // The operator may have to help.
            done.inspect_err(|_| self.progress.mute(false))
        };
        self.retry(attempt).await
    }

    pub async fn look(&self) -> Result<StepResponse> {
        self.retry(async || self.stoa.step(Action::Look).await)
            .await
    }

    /// Fails if both sides have answered with one cluster ID.
    pub fn check_distinct(&self) -> Result<()> {
        let etcd = self.etcd.remote.cluster_id();
        if etcd.is_some() && etcd == self.stoa.remote.cluster_id() {
            return Err(Usage::SameCluster.into());
        }
        Ok(())
    }

    /// Checks that Stoa is a standby, and of no other cluster.
    pub async fn bind(&self) -> Result<()> {
        let given = match self.etcd.remote.cluster_id() {
            Some(known) => known,
            None => self.etcd.header().await?.cluster_id,
        };
        self.stoa.step(Action::Look).await?;
        self.check_distinct()?;
        let state = self.stoa.step(Action::Bind(given)).await?;
        match state.source {
            _ if !state.standby => Err(Error::NotStandby),
            follows if follows != given => Err(Error::OtherSource { follows, given }),
            _ => Ok(()),
        }
    }

    pub fn show_lag(&self, etcd: i64) {
        let stoa = self.stoa.revision();
        let lag = (etcd - stoa).max(0);
        let text = format!("Stoa is at revision {stoa}, {lag} behind etcd");
        self.progress.state(&text);
    }

    pub fn show_trouble(&self, doing: &str, error: &Error) {
        self.progress.trouble(&match self.kept.get() {
            Some(kept) => format!("keeping changes up to revision {kept}; {doing}: {error}"),
            None => format!("{doing}: {error}"),
        });
    }

    /// Waits until the standby has all that etcd had at the call, and returns that revision.
    pub async fn catch_up(&self) -> Result<i64> {
        let header = async || self.etcd.header().await;
        let revision = self.retry(header).await?.revision;
        while !self.reaches(revision).await? {
            // The watch would wait for etcd without end.
            self.retry(header).await?;
        }
        Ok(revision)
    }

    /// Whether the copying, which must be running, soon brings the standby to `revision`.
    pub async fn reaches(&self, revision: i64) -> Result<bool> {
        let begun = Instant::now();
        while self.stoa.revision() < revision {
            if begun.elapsed() > POLL_EVERY {
                // An answer that was overtaken may have set the known revision back.
                return self.look().await.map(|_| false);
            }
            self.show_lag(revision);
            Sleep::new(LOOK_EVERY).await;
        }
        Ok(true)
    }

    /// `is_last` if etcd refuses writes and the standby has all its revisions.
    pub async fn copy_leases(&self, is_last: bool) -> Result<()> {
        // In this order, a lease that only the standby lists has ended.
        let own = BTreeSet::from_iter(self.stoa.check(self.stoa.remote.leases().await)?);
        let all = BTreeSet::from_iter(self.etcd.check(self.etcd.remote.leases().await)?);
        let rereads = is_last && all.len() <= LEASES_REREAD_MAX;
        self.leases
            .borrow_mut()
            .retain(|id| !rereads && own.contains(id) && all.contains(id));
        let is_open = |id: &i64| !self.leases.borrow().contains(id);
        let open: Vec<i64> = own.union(&all).copied().filter(is_open).collect();
        for ids in open.chunks(LEASES_AT_ONCE) {
            let ttls = try_join_all(ids.iter().map(|id| self.etcd.remote.granted_ttl(*id))).await;
            let leases = ids.iter().copied().zip(self.etcd.check(ttls)?).collect();
            self.stoa.change(Action::Leases(leases)).await?;
            self.leases.borrow_mut().extend(ids);
        }
        Ok(())
    }

    /// etcd 3.4 does not say whether its users have changed, so they are copied only if `is_last`.
    pub async fn copy_accounts(&self, is_last: bool) -> Result<()> {
        let own = self.stoa.state();
        let status = self.etcd.auth_status().await?;
        let differs = match status {
            Some(status) => status != (own.auth_revision, own.auth_enabled),
            None => is_last && (own.auth_revision > 1 || self.etcd.has_accounts().await?),
        };
        if !differs {
            return Ok(());
        }
        let accounts = self.etcd.accounts(&self.progress).await?;
        if status.is_some_and(|status| status != (accounts.revision, accounts.is_enabled)) {
            return Err(Transient::AccountsChanged.into());
        }
        self.stoa
            .change(Action::Accounts(accounts.encode(0)))
            .await?;
        let users = client::plural(accounts.users.len(), "user");
        let roles = client::plural(accounts.roles.len(), "role");
        self.progress.step(&format!("copied {users} and {roles}"));
        Ok(())
    }
}
