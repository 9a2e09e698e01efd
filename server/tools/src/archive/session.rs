//! Archives changes and takes the snapshots that are due, while the connection and the cluster's
//! term last, and no member is found corrupt. After that the member may have other data, and `run`
//! checks it again.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use client::Status;
use futures::future::try_join_all;
use futures::try_join;
use prost::Message;
use proto::etcdserverpb as pb;
use runtime::timer::within;
use server::config::duration;
use server::fatal::Exit;

use super::directory::{Directory, Entry};
use super::metrics::Metrics;
use super::moment::Moment;
use super::segment::{Batch, Writer};
use super::snapshot::{AuthState, Job, Taken};
use crate::remote::{Changes, Member, Members, Remote};

/// The least time between batches, and so the precision of a restore to a moment.
const BATCH_TIME: Duration = Duration::from_millis(100);
const BATCH_BYTES: usize = 4 << 20;

/// The time between syncs, and between the batches of an idle cluster.
const SYNC_TIME: Duration = Duration::from_secs(1);

const LEASE_CALLS_MAX: usize = 64;

/// Changes of users and roles cause at most this many further snapshots in an interval.
const EARLY_SNAPSHOTS_MAX: u32 = 4;

/// The arguments of `stoa backup run`.
#[derive(Debug, clap::Args)]
pub struct Settings {
    /// The backup directory; created if it is missing.
    pub dir: PathBuf,
    /// Time between snapshots.
    #[arg(long, env = "STOA_BACKUP_INTERVAL", value_name = "TIME")]
    #[arg(default_value = "1h", value_parser = at_least_a_second)]
    pub interval: Duration,
    /// How far back a restore must be able to go.
    #[arg(long, env = "STOA_BACKUP_RETENTION", value_name = "TIME")]
    #[arg(default_value = "24h", value_parser = at_least_a_second)]
    pub retention: Duration,
    /// Serve /metrics on this address.
    #[arg(long, env = "STOA_BACKUP_LISTEN_METRICS", value_name = "HOST:PORT")]
    pub listen_metrics: Option<String>,
    #[command(flatten)]
    pub cluster: client::Options,
}

fn at_least_a_second(text: &str) -> Result<Duration, String> {
    let time = match text.strip_suffix('d').map(str::parse::<u16>) {
        Some(Ok(days)) => Duration::from_hours(24 * u64::from(days)),
        _ => duration::parse(text)?,
    };
    let time = Some(time).filter(|time| time.as_secs() > 0);
    time.ok_or_else(|| "must be at least 1s".to_owned())
}

/// The end of a timeline, which the cluster is known to continue.
pub struct Position {
    /// The member to follow, as it was before that was checked.
    pub member: Member,
    /// The members that were found to have other data.
    pub differing: Vec<u64>,
    /// The newest snapshot, and its users.
    pub snapshot: Entry,
    pub auth: AuthState,
    /// The last revision in the backup.
    pub revision: i64,
}

impl Position {
    fn check_same(&self, now: &pb::ResponseHeader) -> Result<(), Status> {
        let known = (self.member.header.cluster_id, self.member.header.raft_term);
        match (now.cluster_id, now.raft_term) == known {
            true => Ok(()),
            false => Err(Status::unavailable("the cluster's leader has changed")),
        }
    }
}

enum NextSnapshot {
    NotBefore(Instant),
    Running(Job),
    /// Waits for the changes to reach its revision.
    Taken(Taken),
}

pub struct Session<'a> {
    settings: &'a Settings,
    metrics: &'a Metrics,
    remote: Rc<Remote>,
    at: Position,
    segment: Writer,
    /// The cluster's, as last seen.
    compacted: i64,
    auth: Option<AuthState>,
    /// The last batch that was written, without its events.
    written: Option<Batch>,
    /// When a change of users may next cause a snapshot.
    early_from: Instant,
    /// The wait after the next failed snapshot.
    retry_after: Duration,
}

impl<'a> Session<'a> {
    pub fn new(settings: &'a Settings, metrics: &'a Metrics, at: Position) -> Result<Self, Exit> {
        let directory = Directory::read(&settings.dir)?;
        Ok(Self {
            segment: Writer::create(&directory, at.snapshot.timeline, at.revision)?,
            settings,
            metrics,
            remote: at.member.remote.clone(),
            at,
            compacted: 0,
            auth: None,
            written: None,
            early_from: Instant::now(),
            retry_after: SYNC_TIME,
        })
    }

    pub async fn run(mut self) -> Result<Infallible, Exit> {
        let ended = self.follow().await;
        // The first error is the one to report.
        if let Some(mut last) = self.written.filter(|_| self.remote.is_locked_out()) {
            // A restore of the latest state must not turn authentication off in silence.
            last.auth_enabled = Some(true);
            let _ = self.segment.append(&last);
        }
        let _ = self.segment.sync();
        ended
    }

    async fn follow(&mut self) -> Result<Infallible, Exit> {
        let remote = self.remote.clone();
        let lost = |status: Status| remote.exit(&status);
        let stream = Member::connect(self.at.member.options.clone()).await?;
        self.at.check_same(&stream.header).map_err(lost)?;
        let changes = Changes::through(stream.remote, remote.clone(), self.at.revision);
        let mut last_auth = None;
        let mut sync_at = Instant::now();
        let mut next = NextSnapshot::NotBefore(sync_at);
        // A revision that the cluster had and the backup lacks, with its time.
        let (mut awaited, mut complete) = (None, Moment::default());
        loop {
            let mut batch = self.gather(&changes, sync_at).await.map_err(lost)?;
            self.describe(&mut batch).await.map_err(lost)?;
            self.segment.append(&batch)?;
            let seen = (batch.revision, Moment(batch.time_ms));
            (batch.events, batch.leases) = Default::default();
            self.written = Some(batch);
            for (revision, time) in awaited.take().into_iter().chain([seen]) {
                match revision <= self.at.revision {
                    true => complete = time,
                    false => awaited = awaited.or(Some((revision, time))),
                }
            }
            if Instant::now() >= sync_at {
                self.segment.sync()?;
                self.metrics.archived(self.at.revision, complete);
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
        let pairs = batch.events.iter().filter_map(|event| event.kv.as_ref());
        let leases: BTreeSet<_> = pairs.map(|kv| kv.lease).filter(|id| *id != 0).collect();
        let read_leases = async {
            for ids in Vec::from_iter(leases).chunks(LEASE_CALLS_MAX) {
                let ttls = try_join_all(ids.iter().map(|id| self.remote.granted_ttl(*id))).await?;
                let known = ids.iter().zip(ttls).filter_map(|it| Some((*it.0, it.1?)));
                batch.leases.extend(known);
            }
            Ok(())
        };
        let (compacted, auth) = (
            self.remote.compacted(self.compacted),
            self.remote.auth_status(),
        );
        (self.compacted, self.auth, ()) = try_join!(compacted, auth, read_leases)?;
        // Last, so that it vouches for all the rest.
        let header = self.remote.header().await?;
        self.at.check_same(&header)?;
        if self.remote.dials() != self.at.member.dials {
            return Err(Status::unavailable("the connection was interrupted"));
        }
        if header.revision < self.at.revision {
            return Err(Status::unavailable("the cluster's revision has fallen"));
        }
        batch.time_ms = Moment::now().0;
        batch.revision = header.revision;
        batch.compacted = self.compacted;
        batch.auth_revision = self.auth.map_or(0, |auth| auth.0);
        batch.auth_enabled = self.auth.map(|auth| auth.1);
        Ok(())
    }

    /// Fails on a new CORRUPT alarm for any member, since an earlier session may have followed it.
    async fn check_alarms(&mut self) -> Result<(), Exit> {
        let now = self.remote.corrupt_members().await;
        let now = now.map_err(|status| self.remote.exit(&status))?;
        if let Some(id) = now.iter().find(|it| !self.at.member.corrupt.contains(it)) {
            return Err(Exit::Corruption(format!(
                "member {id:x} has got a CORRUPT alarm"
            )));
        }
        self.at.member.corrupt = now;
        Ok(())
    }

    /// Moves the next snapshot on by one step. The segment must be synced.
    fn advance(&mut self, next: NextSnapshot, has_new_users: bool) -> Result<NextSnapshot, Exit> {
        let (settings, timeline) = (self.settings, self.at.snapshot.timeline);
        let now = Instant::now();
        // A snapshot from the future means that the clock was set back.
        let age = Duration::from_millis(Moment::now().0.abs_diff(self.at.snapshot.time.0));
        // Authentication needs a snapshot with its root user.
        let is_secured = !self.at.auth.1 && self.auth.is_some_and(|it| it.1);
        let is_early = has_new_users && (is_secured || now >= self.early_from);
        let is_due = age >= settings.interval || is_early;
        Ok(match next {
            NextSnapshot::NotBefore(from) if is_due && now >= from => {
                // What came before the snapshot can then expire as whole files.
                let directory = Directory::read(&settings.dir)?;
                self.segment = Writer::create(&directory, timeline, self.at.revision)?;
                let left_out = [&self.at.differing[..], &[self.at.member.id()]].concat();
                let others = Members::except(&settings.cluster, &left_out);
                let source = self.at.member.options.clone();
                let job = Job::start(source, others, &settings.dir, settings.retention);
                NextSnapshot::Running(job?)
            }
            NextSnapshot::Running(mut job) => match job.finished() {
                None => NextSnapshot::Running(job),
                Some(Ok(taken)) => self.advance(NextSnapshot::Taken(taken), has_new_users)?,
                Some(Err(error @ Exit::Corruption(_))) => return Err(error),
                Some(Err(error)) => {
                    self.metrics.failed(&error);
                    self.retry_after = (2 * self.retry_after).min(settings.interval / 4);
                    NextSnapshot::NotBefore(now + self.retry_after)
                }
            },
            NextSnapshot::Taken(taken) => {
                let same = self.at.check_same(&taken.header);
                same.map_err(|status| self.remote.exit(&status))?;
                if taken.revision > self.at.revision {
                    return Ok(NextSnapshot::Taken(taken));
                }
                if age < settings.interval {
                    self.early_from = now + settings.interval / EARLY_SNAPSHOTS_MAX;
                }
                (self.at.auth, self.retry_after) = (taken.auth, SYNC_TIME);
                self.at.snapshot = taken.keep(&Directory::read(&settings.dir)?, timeline)?;
                NextSnapshot::NotBefore(now)
            }
            waiting => waiting,
        })
    }
}
