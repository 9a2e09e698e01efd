//! Archives changes and takes the snapshots that are due, while the connection lasts and no member
//! is found corrupt. After that the member may have other data, and `run` checks it again.

use std::convert::Infallible;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use client::Status;
use futures::try_join;
use prost::Message;
use runtime::timer::within;

use super::directory::Directory;
use super::error::Error;
use super::listing::Lister;
use super::metrics::Metrics;
use super::moment::{Clock, Moment};
use super::position::Position;
use super::schedule::Schedule;
use super::segment::{Batch, Writer};
use super::settings::Settings;
use super::snapshot::{AuthState, Job, Taken};
use crate::remote::{self, Changes, Members, Remote, needs_root};

/// The least time between batches, and so the precision of a restore to a moment.
const BATCH_TIME: Duration = Duration::from_millis(100);
const BATCH_BYTES: usize = 4 << 20;

/// The time between syncs, and between the batches of an idle cluster.
const SYNC_TIME: Duration = Duration::from_secs(1);

enum NextSnapshot {
    Waiting,
    Running(Job),
    /// Waits for the changes to reach its revision.
    Taken(Taken),
}

pub struct Session<'a> {
    settings: &'a Settings,
    metrics: &'a Metrics,
    schedule: &'a mut Schedule,
    clock: &'a mut Clock,
    remote: Rc<Remote>,
    at: Position,
    segment: Writer,
    /// The cluster's, as last seen.
    compacted: i64,
    auth: Option<AuthState>,
    /// The last batch that was written, without its events.
    written: Option<Batch>,
    lister: Lister,
    /// The files that a restore of the latest state needs, with sizes that they have had.
    needed: Vec<(PathBuf, u64)>,
    /// The backup has all that was written before this time.
    pub complete: Option<Moment>,
}

impl<'a> Session<'a> {
    pub fn new(
        settings: &'a Settings,
        metrics: &'a Metrics,
        schedule: &'a mut Schedule,
        clock: &'a mut Clock,
        at: Position,
    ) -> Result<Self, Error> {
        let directory = Directory::read(&settings.dir)?;
        Ok(Self {
            segment: Writer::create(&directory, at.snapshot.timeline, at.revision)?,
            settings,
            metrics,
            remote: at.member.remote.clone(),
            schedule,
            clock,
            lister: Lister::new(&at.leases),
            needed: directory.needed_by(&at.snapshot),
            at,
            compacted: 0,
            auth: None,
            written: None,
            complete: None,
        })
    }

    pub async fn run(&mut self) -> Result<Infallible, Error> {
        let ended = self.follow().await;
        // The first error is the one to report.
        if let Err(Error::Remote(remote::Error::Call { status, .. })) = &ended
            && let Some(mut last) = self.written.take_if(|_| needs_root(status))
        {
            // A restore of the latest state must not turn authentication off in silence.
            last.auth_enabled = Some(true);
            let _ = self.segment.append(&last);
        }
        let _ = self.segment.sync();
        ended
    }

    async fn follow(&mut self) -> Result<Infallible, Error> {
        let remote = self.remote.clone();
        let lost = |status: Status| remote.error(&status);
        let changes = Changes::after(remote.clone(), self.at.revision);
        let mut last_auth = None;
        let mut sync_at = Instant::now();
        let mut next = NextSnapshot::Waiting;
        // A revision that the cluster had and the backup lacks, with its time.
        let mut awaited = None;
        loop {
            let mut batch = self.gather(&changes, sync_at).await.map_err(lost)?;
            self.describe(&mut batch).await.map_err(lost)?;
            self.segment.append(&batch)?;
            let seen = (batch.revision, Moment(batch.time_ms));
            (
                batch.events,
                batch.leases,
                batch.listing,
                batch.clock_step_ms,
            ) = Default::default();
            self.written = Some(batch);
            for (revision, time) in awaited.take().into_iter().chain([seen]) {
                match revision <= self.at.revision {
                    true => self.complete = Some(time),
                    false => awaited = awaited.or(Some((revision, time))),
                }
            }
            if Instant::now() >= sync_at {
                self.segment.sync()?;
                self.metrics.archived(self.at.revision, self.complete);
                self.check_files();
                self.check_alarms().await?;
                let auth = self.auth;
                // Users are mostly changed by several calls in a row.
                let is_settled = std::mem::replace(&mut last_auth, auth) == auth;
                let has_new_users = is_settled && auth.is_some_and(|it| it != self.at.auth);
                next = self.advance(next, has_new_users)?;
                sync_at = Instant::now() + SYNC_TIME;
            }
        }
    }

    /// Collects events, and waits for the first of them until `until`.
    async fn gather(&mut self, changes: &Changes, mut until: Instant) -> Result<Batch, Status> {
        let (began, mut batch, mut bytes) = (Instant::now(), Batch::default(), 0);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let Some(revisions) = within(left, changes.next()).await else {
                return Ok(batch);
            };
            for revision in revisions? {
                self.at.revision = revision.number;
                let sizes = revision.events.iter().map(Message::encoded_len);
                bytes += sizes.sum::<usize>();
                batch.events.extend(revision.events);
            }
            until = began + BATCH_TIME;
            if bytes >= BATCH_BYTES || Instant::now() >= until {
                return Ok(batch);
            }
        }
    }

    /// Adds what a watch does not tell.
    async fn describe(&mut self, batch: &mut Batch) -> Result<(), Status> {
        (self.compacted, self.auth, ()) = try_join!(
            self.remote.compacted(self.compacted),
            self.remote.auth_status(),
            self.lister.describe(&self.remote, batch)
        )?;
        // Last, so that it vouches for all the rest.
        let header = self.remote.header().await?;
        self.at.check_same(&header)?;
        if self.remote.dials() != self.at.member.dials {
            return Err(Status::unavailable("the connection was interrupted"));
        }
        if header.revision < self.at.revision {
            return Err(Status::unavailable("the cluster's revision has fallen"));
        }
        (Moment(batch.time_ms), batch.clock_step_ms) = self.clock.read();
        batch.is_unconfirmed = self.at.is_unconfirmed;
        batch.revision = header.revision;
        batch.compacted = self.compacted;
        batch.auth_revision = self.auth.map_or(0, |auth| auth.0);
        batch.auth_enabled = self.auth.map(|auth| auth.1);
        Ok(())
    }

    /// Asks for a snapshot if a file is gone or has shrunk.
    fn check_files(&mut self) {
        let is_lost = |it: &mut (PathBuf, u64)| it.0.metadata().map_or(0, |now| now.len()) < it.1;
        for (path, _) in self.needed.extract_if(.., is_lost) {
            self.metrics
                .failed(&Error::damaged(&path, "the file is gone or cut short"));
            self.schedule.hurry();
        }
    }

    /// Fails on a new CORRUPT alarm for any member, since an earlier session may have followed it.
    async fn check_alarms(&mut self) -> Result<(), Error> {
        let now = self.remote.corrupt_members().await;
        let now = now.map_err(|status| self.remote.error(&status))?;
        if let Some(id) = now.iter().find(|it| !self.at.member.corrupt.contains(it)) {
            return Err(Error::NewAlarm(*id));
        }
        self.at.member.corrupt = now;
        Ok(())
    }

    /// Moves the next snapshot on by one step. The segment must be synced.
    fn advance(&mut self, next: NextSnapshot, has_new_users: bool) -> Result<NextSnapshot, Error> {
        let (settings, timeline) = (self.settings, self.at.snapshot.timeline);
        // Authentication needs a snapshot with its root user.
        if has_new_users && !self.at.auth.1 && self.auth.is_some_and(|it| it.1) {
            self.schedule.hurry();
        }
        Ok(match next {
            NextSnapshot::Waiting if self.schedule.is_due(has_new_users) => {
                // What came before the snapshot can then expire as whole files.
                let directory = Directory::read(&settings.dir)?;
                self.segment = Writer::create(&directory, timeline, self.at.revision)?;
                let left_out = [&self.at.differing[..], &[self.at.member.id()]].concat();
                let others = Members::except(&settings.cluster, &left_out);
                let source = self.at.member.options.clone();
                let job = Job::start(source, others, settings, self.schedule.saved_at);
                NextSnapshot::Running(job?)
            }
            NextSnapshot::Running(mut job) => match job.finished() {
                None => NextSnapshot::Running(job),
                Some(Ok(taken)) => self.advance(NextSnapshot::Taken(taken), has_new_users)?,
                Some(Err(error)) if error.is_corruption() => return Err(error),
                Some(Err(error)) => {
                    self.metrics.failed(&error);
                    self.schedule.failed();
                    NextSnapshot::Waiting
                }
            },
            NextSnapshot::Taken(taken) => {
                let same = self.at.check_same(&taken.header);
                same.map_err(|status| self.remote.error(&status))?;
                if taken.revision > self.at.revision {
                    return Ok(NextSnapshot::Taken(taken));
                }
                if self.at.is_unconfirmed {
                    // In this timeline, the snapshot would let what came before it expire.
                    let why = "the member can read its data again, and has to prove its history";
                    return Err(self.remote.error(&Status::unavailable(why)).into());
                }
                let directory = Directory::read(&settings.dir)?;
                self.at.auth = taken.auth;
                self.at.snapshot = taken.keep(&directory, timeline)?;
                self.needed = directory.needed_by(&self.at.snapshot);
                self.schedule.saved();
                self.lister.begin_again();
                NextSnapshot::Waiting
            }
            waiting => waiting,
        })
    }
}
