//! Keeps a standby equal to etcd. A watch brings the revisions; leases, compactions and users have
//! no events and are polled.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::time::{Duration, Instant};

use client::Status;
use engine::error::Error;
use engine::node::message::migration::Action;
use futures::future::{Either, select, try_join_all};
use prost::Message;
use runtime::timer::Sleep;
use server::fatal::Exit;

use super::progress::Progress;
use super::source::Source;
use super::standby::{BEGIN_AGAIN, Standby};
use crate::remote::{Changes, Revision, is_transient};

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The pause between polls, unless they take more than a tenth of the time.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// How often a wait for the standby looks at its last known revision.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// The size of the revisions in one step, unless the last alone is larger.
const STEP_BYTES: usize = 1 << 20;

const LEASES_AT_ONCE: usize = 256;

/// Up to this many leases, the last comparison reads every TTL again, in case an ID was reused.
const LEASES_REREAD_MAX: usize = 1024;

pub struct Follower {
    pub etcd: Source,
    pub stoa: Standby,
    pub progress: Progress,
    /// How long a cluster may be unavailable.
    patience: Duration,
    /// The leases whose TTL has been copied.
    leases: RefCell<BTreeSet<i64>>,
}

/// Runs `work` while `beside` runs, and fails if either does.
pub async fn during<T>(
    beside: impl Future<Output = Result<Infallible, Exit>>,
    work: impl Future<Output = Result<T, Exit>>,
) -> Result<T, Exit> {
    match select(pin!(work), pin!(beside)).await {
        Either::Left((done, _)) => done,
        Either::Right((Err(exit), _)) => Err(exit),
    }
}

impl Follower {
    pub fn new(etcd: Source, stoa: Standby, patience: Duration) -> Self {
        Self {
            etcd,
            stoa,
            progress: Progress::new(),
            patience,
            leases: RefCell::default(),
        }
    }

    /// Repeats `attempt` while a cluster is unavailable.
    pub async fn retry<T>(&self, attempt: impl AsyncFn() -> Result<T, Exit>) -> Result<T, Exit> {
        let mut failing_since = None;
        loop {
            match attempt().await {
                Err(Exit::Unavailable(why))
                    if failing_since.get_or_insert_with(Instant::now).elapsed() < self.patience =>
                {
                    self.progress.state(&format!("retrying: {why}"));
                    Sleep::new(RETRY_AFTER).await;
                }
                done => return done,
            }
        }
    }

    /// Fails if both sides have answered with one cluster ID.
    pub fn check_distinct(&self) -> Result<(), Exit> {
        let etcd = self.etcd.remote.cluster_id();
        if etcd.is_some() && etcd == self.stoa.remote.cluster_id() {
            let text = "--endpoints and --to lead to the same cluster, perhaps through a gateway; \
                        if they do not, restore Stoa with another --initial-cluster-token";
            return Err(Exit::BadConfig(text.to_owned()));
        }
        Ok(())
    }

    /// Checks that Stoa is a standby, and of no other cluster.
    pub async fn bind(&self) -> Result<(), Exit> {
        let etcd = self.etcd.header().await?.cluster_id;
        self.stoa.step(Action::Look).await?;
        self.check_distinct()?;
        let state = self.stoa.step(Action::Bind(etcd)).await?;
        let wrong = match state.source {
            _ if !state.standby => "--to is not a standby: it was cut over already, or its data \
                                    does not come from `stoa migrate restore`"
                .to_owned(),
            source if source == etcd => return Ok(()),
            source => {
                format!("the standby follows cluster {source:x}, but --endpoints is {etcd:x}")
            }
        };
        Err(Exit::MigrationFailed(wrong))
    }

    /// Follows etcd until another command has cut over.
    pub async fn follow(&self) -> Result<(), Exit> {
        let poll = async {
            self.verify().await?;
            self.progress
                .step("following etcd; Stoa serves reads, and `stoa migrate cut` ends this");
            loop {
                let begun = Instant::now();
                self.retry(async || self.poll().await).await?;
                Sleep::new(POLL_EVERY.max(9 * begun.elapsed())).await;
            }
        };
        let Err(exit) =
            during::<Infallible>(self.await_cut(), during(self.copy_changes(), poll)).await;
        // After a cut, etcd's address may fail first, or lead to Stoa.
        let _ = self.stoa.step(Action::Look).await;
        if self.stoa.state().standby {
            return Err(exit);
        }
        self.progress
            .step("Stoa has been cut over and takes writes");
        Ok(())
    }

    /// Fails once the standby is promoted, even if etcd has been stopped by then.
    async fn await_cut(&self) -> Result<Infallible, Exit> {
        loop {
            self.retry(async || self.stoa.change(Action::Look).await)
                .await?;
            Sleep::new(POLL_EVERY).await;
        }
    }

    async fn poll(&self) -> Result<(), Exit> {
        self.stoa.change(Action::Look).await?;
        self.show_lag(self.etcd.header().await?.revision);
        self.copy_leases(false).await?;
        self.copy_accounts(false).await?;
        let known = self.stoa.state().compacted;
        let compacted = self.etcd.remote.compacted(known).await;
        let compacted = compacted.map_err(|status| self.etcd.exit(&status))?;
        if compacted > known && compacted <= self.stoa.revision() {
            self.stoa.change(Action::Compact(compacted)).await?;
        }
        Ok(())
    }

    fn show_lag(&self, etcd: i64) {
        let stoa = self.stoa.revision();
        self.progress.state(&format!(
            "Stoa is at revision {stoa}, {} behind etcd",
            (etcd - stoa).max(0)
        ));
    }

    /// Copies every revision after the standby's.
    pub async fn copy_changes(&self) -> Result<Infallible, Exit> {
        loop {
            let mut last = self.stoa.revision();
            let changes = Changes::after(self.etcd.remote.clone(), last);
            let ended = loop {
                match changes.next().await {
                    Ok(revisions) => {
                        self.copy(&revisions).await?;
                        last = revisions.last().map_or(last, |it| it.number);
                    }
                    // The watch resumes by itself, unless etcd stays away.
                    Err(status) if is_transient(&status) => {
                        self.retry(async || self.etcd.header().await).await?;
                    }
                    Err(status) => break status,
                }
            };
            // Another command may have copied what was compacted.
            self.retry(async || self.stoa.step(Action::Look).await)
                .await?;
            if ended.code != Status::OUT_OF_RANGE || self.stoa.revision() <= last {
                return Err(self.etcd.exit(&ended));
            }
        }
    }

    pub async fn copy(&self, revisions: &[Revision]) -> Result<(), Exit> {
        let mut bytes = 0;
        let fills_step = |revision: &Revision| {
            bytes += revision
                .events
                .iter()
                .map(Message::encoded_len)
                .sum::<usize>();
            bytes >= STEP_BYTES && std::mem::take(&mut bytes) > 0
        };
        for some in revisions.split_inclusive(fills_step) {
            self.retry(async || self.stoa.copy(some).await).await?;
        }
        Ok(())
    }

    /// Waits until the standby has all that etcd had at the call, and returns that revision.
    /// [`Self::copy_changes`] must be running.
    pub async fn catch_up(&self) -> Result<i64, Exit> {
        let revision = self
            .retry(async || self.etcd.header().await)
            .await?
            .revision;
        let mut asked = Instant::now();
        while self.stoa.revision() < revision {
            self.show_lag(revision);
            Sleep::new(LOOK_EVERY).await;
            // An answer that was overtaken may have set the known revision back.
            if asked.elapsed() > POLL_EVERY {
                self.retry(async || self.stoa.step(Action::Look).await)
                    .await?;
                asked = Instant::now();
            }
        }
        Ok(revision)
    }

    /// `is_last` if etcd refuses writes and the standby has all its revisions.
    pub async fn copy_leases(&self, is_last: bool) -> Result<(), Exit> {
        // In this order, a lease that only the standby lists has ended.
        let own = self
            .stoa
            .remote
            .leases()
            .await
            .map_err(|status| self.stoa.exit(&status))?;
        let all = self
            .etcd
            .remote
            .leases()
            .await
            .map_err(|status| self.etcd.exit(&status))?;
        let (own, all) = (BTreeSet::from_iter(own), BTreeSet::from_iter(all));
        let rereads = is_last && all.len() <= LEASES_REREAD_MAX;
        self.leases
            .borrow_mut()
            .retain(|id| !rereads && own.contains(id) && all.contains(id));
        let is_open = |id: &i64| !self.leases.borrow().contains(id);
        let open: Vec<i64> = own.union(&all).copied().filter(is_open).collect();
        for ids in open.chunks(LEASES_AT_ONCE) {
            let ttls = try_join_all(ids.iter().map(|id| self.etcd.remote.granted_ttl(*id))).await;
            let ttls = ttls.map_err(|status| self.etcd.exit(&status))?;
            self.stoa
                .change(Action::Leases(ids.iter().copied().zip(ttls).collect()))
                .await?;
            self.leases.borrow_mut().extend(ids);
        }
        Ok(())
    }

    /// etcd 3.4 does not say whether its users have changed, so they are copied only if `is_last`.
    pub async fn copy_accounts(&self, is_last: bool) -> Result<(), Exit> {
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
            return Err(Exit::Unavailable(
                "etcd's users and roles keep changing".to_owned(),
            ));
        }
        self.stoa
            .change(Action::Accounts(accounts.encode(0)))
            .await?;
        let (users, roles) = (accounts.users.len(), accounts.roles.len());
        self.progress
            .step(&format!("copied {users} users and {roles} roles"));
        Ok(())
    }

    /// Compares the hashes of all keys and their history. [`Self::copy_changes`] must be running.
    pub async fn verify(&self) -> Result<(), Exit> {
        let (revision, etcd, stoa) = self.retry(async || self.hashes().await).await?;
        if etcd != stoa {
            return Err(Exit::MigrationFailed(format!(
                "at revision {revision}, etcd has the hash {etcd} and Stoa {stoa}; check that \
                 etcd's members agree (`etcdctl endpoint hashkv --cluster`), then {BEGIN_AGAIN}"
            )));
        }
        let text = format!("verified: both have the hash {etcd} at revision {revision}");
        self.progress.step(&text);
        Ok(())
    }

    /// A recent revision, with etcd's hash and the standby's. The first comes from a snapshot,
    /// because a member of etcd applies no writes while it answers HashKV.
    async fn hashes(&self) -> Result<(i64, u32, u32), Exit> {
        self.catch_up().await?;
        let snapshot = self.etcd.snapshot(&self.progress).await?;
        self.progress.state("comparing hashes");
        let compacted = snapshot.read_end()?.compacted;
        let mut etcd = snapshot.hash(compacted).await?;
        self.catch_up().await?;
        if compacted > 0 {
            self.stoa.change(Action::Compact(compacted)).await?;
        }
        // The member that hashes has to be up to date. Asked for the compacted revision by its
        // number, it would return the hash from before the compaction.
        let (remote, revision) = (&self.stoa.remote, etcd.revision);
        remote.header().await.map_err(|it| self.stoa.exit(&it))?;
        let asked = if revision == compacted { 0 } else { revision };
        match remote.hash(asked).await {
            Ok(stoa)
                if stoa.hash_revision == revision && stoa.compact_revision.max(0) >= compacted =>
            {
                if stoa.compact_revision > compacted {
                    etcd = snapshot.hash(stoa.compact_revision).await?;
                }
                Ok((revision, etcd.hash, stoa.hash))
            }
            Err(status) if status.message != Error::Compacted.to_string() => {
                Err(self.stoa.exit(&status))
            }
            _ => Err(Exit::Unavailable(
                "a compaction overtook the comparison of hashes".to_owned(),
            )),
        }
    }
}
