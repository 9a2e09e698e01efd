//! Downloads and verifies a snapshot on a thread of its own, so that archiving goes on meanwhile.

use std::pin::pin;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use client::Options;
use engine::auth::Accounts;
use futures::future::{Either, select};
use proto::etcdserverpb::ResponseHeader;
use runtime::background;
use server::fatal::Exit;
use server::sizing::memory::FileLimit;
use server::snapshot::file::SnapshotFile;
use server::whole_file;

use super::compare::{Copied, Verdict};
use super::directory::{Directory, Entry, Kind, PART};
use super::error::Error;
use super::settings::Settings;
use super::timelines;
use crate::remote::{self, Member, Members};

/// The revision of users and roles, and whether authentication is enabled. Enabling it is the only
/// change that leaves the revision as it is, so a later state of one cluster compares as greater.
pub type AuthState = (u64, bool);

pub fn auth_state(accounts: &Accounts) -> AuthState {
    (accounts.revision, accounts.is_enabled)
}

/// A verified snapshot under a temporary name, removed on drop.
pub struct Taken {
    part: tempfile::TempPath,
    /// The cluster just before the download.
    pub header: ResponseHeader,
    pub revision: i64,
    pub auth: AuthState,
    pub leases: Vec<(i64, i64)>,
}

impl Taken {
    /// Makes the snapshot a part of `timeline`.
    pub fn keep(self, directory: &Directory, timeline: u32) -> Result<Entry, Error> {
        let entry = directory.next(Kind::Snapshot, timeline, self.revision);
        let path = directory.file(&entry);
        let kept = self.part.persist(&path).map_err(|failed| failed.error);
        let kept = kept.and_then(|()| whole_file::sync(&directory.path));
        kept.map_err(|error| Error::io(&path, error))?;
        tracing::info!(file = %path.display(), revision = entry.revision, "saved a snapshot");
        Ok(entry)
    }
}

/// Makes room by pruning, then takes a snapshot of `source`. Fails if some of the `others` have
/// other data, and none has the same.
pub async fn take(
    source: &Member,
    others: Members,
    settings: &Settings,
    saved_at: Instant,
) -> Result<Taken, Error> {
    let (remote, header, dir) = (&source.remote, source.header, &settings.dir);
    if let Err(error) = timelines::prune(settings, saved_at) {
        tracing::warn!(%error, "failed to remove expired backup files");
    }
    let mut name = tempfile::Builder::new();
    let part = name.prefix(PART).rand_bytes(0).tempfile_in(dir);
    let (out, part) = part.map_err(|error| Error::io(dir, error))?.into_parts();
    remote::download(remote, &out, &part, FileLimit::left_in(dir), |_, _| ()).await?;
    // So that the check reads the disk, not the cache.
    let _ = rustix::fs::fadvise(&out, 0, None, rustix::fs::Advice::DontNeed);
    let mut copied = Copied::read(SnapshotFile::open(&part, false, true)?)?;
    let revision = copied.hash(copied.saved.compacted)?.revision;
    if revision < header.revision {
        let what = format!("the snapshot's revision {revision} is behind the cluster's");
        return Err(Error::damaged(&part, what));
    }
    confirm(&mut copied, revision, source, others).await?;
    Ok(Taken {
        part,
        header,
        revision,
        auth: auth_state(&copied.saved.accounts),
        leases: copied.saved.leases,
    })
}

async fn confirm(
    copied: &mut Copied,
    revision: i64,
    source: &Member,
    mut others: Members,
) -> Result<(), Error> {
    let mut differing = Vec::new();
    while let Some(other) = others.next().await {
        match copied.compare(revision, &other.remote).await? {
            Ok(Verdict::Same) => return Ok(()),
            Ok(Verdict::Differs) => differing.push(other.id()),
            _ => {}
        }
    }
    // Old releases of etcd hash some compacted histories by other rules. Then the source differs
    // from its own snapshot.
    if differing.is_empty() || copied.compare(revision, &source.remote).await?? == Verdict::Differs
    {
        return Ok(());
    }
    Err(Error::Contradicted {
        revision,
        member: source.id(),
        others: differing,
    })
}

/// A thread that runs [`take`]. Dropping it cancels the download and waits for the thread.
pub struct Job {
    thread: Option<JoinHandle<Result<Taken, Error>>>,
    cancel: flume::Sender<()>,
}

impl Job {
    pub fn start(
        source: Options,
        others: Members,
        settings: &Settings,
        saved_at: Instant,
    ) -> Result<Self, Error> {
        let ((cancel, cancelled), settings) = (flume::bounded(1), settings.clone());
        let work = move || {
            // A member may share this host.
            let _ = background::lower_priority();
            remote::block_on(async {
                let work = async {
                    take(&Member::connect(source).await?, others, &settings, saved_at).await
                };
                match select(pin!(work), cancelled.recv_async()).await {
                    Either::Left((taken, _)) => taken,
                    // Nobody reads the result.
                    Either::Right(_) => Err(remote::Error::NoMember.into()),
                }
            })
        };
        let cannot = |error| Exit::ExecutorsFailed(background::spawn_error(error).to_string());
        let thread = Some(thread::Builder::new().spawn(work).map_err(cannot)?);
        Ok(Self { thread, cancel })
    }

    /// The result, once.
    pub fn finished(&mut self) -> Option<Result<Taken, Error>> {
        let ended = self.thread.take_if(|it| it.is_finished())?.join();
        Some(ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.cancel.try_send(());
        drop(self.thread.take().map(JoinHandle::join));
    }
}
