//! The etcd side of a migration. Its only changes to etcd are alarms. CORRUPT, unlike NOSPACE, also
//! stops deletes and the expiry of leases.

use std::cell::Cell;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use client::{Options, Status};
use engine::auth::Accounts;
use engine::error::Error as StoreError;
use engine::node::startup::restore::RestoreEnd;
use futures::channel::oneshot;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use server::rpc::Method;
use server::sizing::memory::FileLimit;
use server::snapshot::file::SnapshotFile;
use server::snapshot::records;

use super::error::{Error, Result};
use super::progress::Progress;
use crate::backup::hash::{self, Hashed};
use crate::remote::{Remote, download};

pub struct Source {
    pub remote: Rc<Remote>,
    compacted: Cell<i64>,
}

impl Source {
    pub fn new(options: Options) -> Result<Self> {
        let (remote, compacted) = (Remote::new(options)?, Cell::new(0));
        Ok(Self { remote, compacted })
    }

    pub fn error(&self, status: Status) -> Error {
        let side = "etcd";
        match status.code {
            Status::OUT_OF_RANGE => Error::CannotCopy { side, status },
            _ => self.remote.error(&status).into(),
        }
    }

    pub fn check<T>(&self, answer: Result<T, Status>) -> Result<T> {
        answer.map_err(|status| self.error(status))
    }

    /// Makes a call that has no arguments.
    async fn ask<A: Message + Default>(&self, method: Method) -> Result<A> {
        self.check(self.remote.call(method, &()).await)
    }

    pub async fn header(&self) -> Result<pb::ResponseHeader> {
        self.check(self.remote.header().await)
    }

    /// The revision of the last compaction.
    pub async fn compacted(&self) -> Result<i64> {
        let found = self.check(self.remote.compacted(self.compacted.get()).await)?;
        self.compacted.update(|known| known.max(found));
        Ok(found)
    }

    /// The last result of [`Self::compacted`].
    pub fn known_compacted(&self) -> i64 {
        self.compacted.get()
    }

    /// Acts on an alarm of a member ID, and returns the IDs of the alarms concerned.
    pub async fn alarm(&self, action: AlarmAction, kind: AlarmType, id: u64) -> Result<Vec<u64>> {
        self.check(self.remote.alarm(action, kind, id).await)
    }

    /// The member IDs of all alarms of one kind.
    pub async fn alarms(&self, kind: AlarmType) -> Result<Vec<u64>> {
        self.alarm(AlarmAction::Get, kind, 0).await
    }

    /// Whether etcd refuses all writes, which its list of alarms does not prove. Asks it to revoke
    /// a lease that cannot exist.
    pub async fn is_fenced(&self) -> Result<bool> {
        let request = pb::LeaseRevokeRequest { id: 0 };
        let answer: Result<pb::LeaseRevokeResponse, _> =
            self.remote.call(Method::LeaseRevoke, &request).await;
        match answer {
            Err(status) if status.message == StoreError::Corrupt.to_string() => Ok(true),
            Err(status) if status.code != Status::NOT_FOUND => Err(self.error(status)),
            _ => Ok(false),
        }
    }

    /// The alarms that stop all writes, in the order to raise them. Releases before 3.6 enforce
    /// only the kind that appeared last, and none once either has disappeared. While a cut's own
    /// NOSPACE stays, that kind can do neither, whatever the quota does.
    pub async fn fencing_alarms(&self) -> Result<&'static [AlarmType]> {
        let status: pb::StatusResponse = self.ask(Method::Status).await?;
        let is_old = |it: &String| it.starts_with("3.4.") || it.starts_with("3.5.");
        match is_old(&status.version) || is_old(&status.storage_version) {
            true => Ok(&[AlarmType::Nospace, AlarmType::Corrupt]),
            false => Ok(&[AlarmType::Corrupt]),
        }
    }

    /// The endpoints that were given, and then the client URLs of all members.
    pub async fn endpoints(&self) -> Result<Vec<String>> {
        let list: pb::MemberListResponse = self.ask(Method::MemberList).await?;
        let listed = list.members.into_iter().flat_map(|it| it.client_urls);
        let given = self.remote.options().endpoints.iter().cloned();
        let is_usable = |endpoint: &String| self.remote.at(endpoint).is_some();
        Ok(given.chain(listed.filter(is_usable)).collect())
    }

    pub async fn auth_status(&self) -> Result<Option<(u64, bool)>> {
        self.check(self.remote.auth_status().await)
    }

    /// Reads the users and roles. Only a snapshot has the password hashes.
    pub async fn accounts(&self, progress: &Progress) -> Result<Accounts> {
        Ok(self.snapshot(progress).await?.read_end()?.accounts)
    }

    pub async fn snapshot(&self, progress: &Progress) -> Result<Snapshot> {
        let dir = std::env::temp_dir();
        let failed = |error| Error::TemporaryFile {
            dir: dir.clone(),
            error,
        };
        // Without a name, so that no copy of the data outlives the process.
        let file = tempfile::tempfile_in(&dir).map_err(failed)?;
        // A member that lags would send old data.
        self.header().await?;
        let show = |bytes, of| progress.download(bytes, of);
        download(&self.remote, &file, &dir, FileLimit::at(&dir), show).await?;
        Ok(Snapshot(Arc::new(file)))
    }

    pub async fn has_accounts(&self) -> Result<bool> {
        let users: pb::AuthUserListResponse = self.ask(Method::UserList).await?;
        let roles: pb::AuthRoleListResponse = self.ask(Method::RoleList).await?;
        Ok(!users.users.is_empty() || !roles.roles.is_empty())
    }
}

/// A snapshot in a temporary file.
#[derive(Clone)]
pub struct Snapshot(Arc<File>);

impl Snapshot {
    pub fn read_end(&self) -> Result<RestoreEnd> {
        Ok(records::read_end(&self.open()?)?)
    }

    /// Its HashKV as if it were compacted at `compacted`. A thread computes that, so that the
    /// copying of changes goes on.
    pub async fn hash(&self, compacted: i64) -> Result<Hashed> {
        let (this, (done, hashed)) = (self.clone(), oneshot::channel());
        let work =
            move || drop(done.send(this.open().and_then(|it| Ok(hash::of(&it, compacted)?))));
        let spawned = std::thread::Builder::new().spawn(work);
        spawned.map_err(Error::Thread)?;
        hashed.await.expect("hashing does not panic")
    }

    fn open(&self) -> Result<SnapshotFile> {
        let path = PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()));
        Ok(SnapshotFile::open(&path, true, false)?)
    }
}
