//! Downloads and verifies a snapshot on a thread of its own, so that archiving goes on meanwhile.

use std::path::Path;
use std::pin::pin;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use client::Options;
use engine::auth::Accounts;
use futures::future::{Either, select};
use proto::etcdserverpb::ResponseHeader;
use runtime::background;

use super::directory::{Directory, Entry, Kind, PART, failed};
use super::hash;
use crate::backup::file::SnapshotFile;
use crate::backup::records;
use crate::fatal::Exit;
use crate::remote::{self, Remote};
use crate::whole_file;

/// The revision of users and roles, and whether authentication is enabled.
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
}

impl Taken {
    /// Makes the snapshot a part of `timeline`.
    pub fn keep(self, directory: &Directory, timeline: u32) -> Result<Entry, Exit> {
        let entry = directory.next(Kind::Snapshot, timeline, self.revision);
        let path = directory.file(&entry);
        let kept = self.part.persist(&path).map_err(|failed| failed.error);
        let kept = kept.and_then(|()| whole_file::sync(&directory.path));
        kept.map_err(|error| failed(&path, &error))?;
        tracing::info!(file = %path.display(), revision = entry.revision, "saved a snapshot");
        Ok(entry)
    }
}

/// Makes room by pruning, then takes a snapshot.
pub async fn take(remote: &Remote, dir: &Path, retention: Duration) -> Result<Taken, Exit> {
    // A member that is cut off would serve old data.
    let header = remote.header().await;
    let header = header.map_err(|status| remote.exit(&status))?;
    if let Err(error) = Directory::read(dir)?.prune(retention) {
        tracing::warn!(%error, "failed to remove expired backup files");
    }
    let mut name = tempfile::Builder::new();
    let part = name.prefix(PART).rand_bytes(0).tempfile_in(dir);
    let (out, part) = part.map_err(|error| failed(dir, &error))?.into_parts();
    remote::download(remote, &out, &part, |_, _| ()).await?;
    // So that the check reads the disk, not the cache.
    let _ = rustix::fs::fadvise(&out, 0, None, rustix::fs::Advice::DontNeed);
    let file = SnapshotFile::open(&part, false, true)?;
    let end = records::read_end(&file)?;
    let revision = hash::of(&file, end.compacted)?.revision;
    if revision < header.revision {
        let what = format!("revision {revision} is behind the cluster's");
        return Err(file.bad(&what));
    }
    Ok(Taken {
        part,
        header,
        revision,
        auth: auth_state(&end.accounts),
    })
}

/// A thread that runs [`take`]. Dropping it cancels the download and waits for the thread.
pub struct Job {
    thread: Option<JoinHandle<Result<Taken, Exit>>>,
    cancel: flume::Sender<()>,
}

impl Job {
    pub fn start(options: Options, dir: &Path, retention: Duration) -> Result<Self, Exit> {
        let ((cancel, cancelled), dir) = (flume::bounded(1), dir.to_owned());
        let work = move || {
            // A member may share this host.
            let _ = background::lower_priority();
            remote::block_on(async {
                let remote = Remote::new(options)?;
                match select(pin!(take(&remote, &dir, retention)), cancelled.recv_async()).await {
                    Either::Left((taken, _)) => taken,
                    Either::Right(_) => Err(Exit::Unavailable("cancelled".to_owned())),
                }
            })
        };
        let cannot = |error| Exit::ExecutorsFailed(background::spawn_error(error).to_string());
        let thread = Some(thread::Builder::new().spawn(work).map_err(cannot)?);
        Ok(Self { thread, cancel })
    }

    /// The result, once.
    pub fn finished(&mut self) -> Option<Result<Taken, Exit>> {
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
