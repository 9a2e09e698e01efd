//! The etcd side of a migration. Its only changes to etcd are alarms. CORRUPT, unlike NOSPACE, also
//! stops deletes and the expiry of leases.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use client::{Options, Status};
use engine::auth::Accounts;
use engine::error::Error;
use engine::node::startup::restore::RestoreEnd;
use futures::channel::oneshot;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use server::backup::file::SnapshotFile;
use server::backup::records;
use server::fatal::Exit;
use server::rpc::Method;

use super::progress::Progress;
use super::standby::BEGIN_AGAIN;
use crate::archive::hash::{self, Hashed};
use crate::remote::{Remote, download};

/// The member ID of a cut's alarm. Its upper half names the standby and its lower half the session.
pub fn alarm_id(standby_cluster: u64, session: u64) -> u64 {
    (standby_cluster >> 32 << 32) | u64::from(session as u32)
}

pub fn is_alarm_for(standby_cluster: u64, id: u64) -> bool {
    id >> 32 == standby_cluster >> 32
}

pub struct Source {
    pub remote: Rc<Remote>,
}

impl Source {
    pub fn new(options: Options) -> Result<Self, Exit> {
        Ok(Self {
            remote: Remote::new(options)?,
        })
    }

    pub fn exit(&self, status: &Status) -> Exit {
        match status.code {
            Status::OUT_OF_RANGE => {
                Exit::MigrationFailed(format!("etcd: {}; {BEGIN_AGAIN}", status.message))
            }
            _ => self.remote.error(status).into(),
        }
    }

    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Exit> {
        self.remote
            .call(method, request)
            .await
            .map_err(|status| self.exit(&status))
    }

    pub async fn header(&self) -> Result<pb::ResponseHeader, Exit> {
        self.remote
            .header()
            .await
            .map_err(|status| self.exit(&status))
    }

    /// Acts on an alarm of a member ID, and returns the IDs of the alarms concerned.
    pub async fn alarm(
        &self,
        action: AlarmAction,
        kind: AlarmType,
        id: u64,
    ) -> Result<Vec<u64>, Exit> {
        let found = self.remote.alarm(action, kind, id).await;
        found.map_err(|status| self.exit(&status))
    }

    /// The member IDs of all alarms of one kind.
    pub async fn alarms(&self, kind: AlarmType) -> Result<Vec<u64>, Exit> {
        self.alarm(AlarmAction::Get, kind, 0).await
    }

    /// Whether etcd refuses all writes, which its list of alarms does not prove. Asks it to revoke
    /// a lease that cannot exist.
    pub async fn is_fenced(&self) -> Result<bool, Exit> {
        let request = pb::LeaseRevokeRequest { id: 0 };
        let answer: Result<pb::LeaseRevokeResponse, _> =
            self.remote.call(Method::LeaseRevoke, &request).await;
        match answer {
            Err(status) if status.message == Error::Corrupt.to_string() => Ok(true),
            Err(status) if status.code != Status::NOT_FOUND => Err(self.exit(&status)),
            _ => Ok(false),
        }
    }

    /// Whether members may run a release before 3.6. These enforce only the kind of alarm that
    /// appeared last, and none once either kind has disappeared.
    pub async fn enforces_one_alarm(&self) -> Result<bool, Exit> {
        let status: pb::StatusResponse = self.call(Method::Status, &pb::StatusRequest {}).await?;
        let is_old = |it: &String| it.starts_with("3.4.") || it.starts_with("3.5.");
        Ok(is_old(&status.version) || is_old(&status.storage_version))
    }

    pub async fn auth_status(&self) -> Result<Option<(u64, bool)>, Exit> {
        let status = self.remote.auth_status().await;
        status.map_err(|status| self.exit(&status))
    }

    /// Reads the users and roles. Only a snapshot has the password hashes.
    pub async fn accounts(&self, progress: &Progress) -> Result<Accounts, Exit> {
        Ok(self.snapshot(progress).await?.read_end()?.accounts)
    }

    pub async fn snapshot(&self, progress: &Progress) -> Result<Snapshot, Exit> {
        let dir = std::env::temp_dir();
        let failed = |error| Exit::of_io(&format!("{} (TMPDIR)", dir.display()), &error);
        // Without a name, so that no copy of the data outlives the process.
        let file = tempfile::tempfile_in(&dir).map_err(failed)?;
        download(&self.remote, &file, &dir, |bytes, of| {
            progress.download(bytes, of)
        })
        .await?;
        Ok(Snapshot(Arc::new(file)))
    }

    pub async fn has_accounts(&self) -> Result<bool, Exit> {
        let users: pb::AuthUserListResponse = self
            .call(Method::UserList, &pb::AuthUserListRequest {})
            .await?;
        let roles: pb::AuthRoleListResponse = self
            .call(Method::RoleList, &pb::AuthRoleListRequest {})
            .await?;
        Ok(!users.users.is_empty() || !roles.roles.is_empty())
    }
}

/// A snapshot in a temporary file.
#[derive(Clone)]
pub struct Snapshot(Arc<File>);

impl Snapshot {
    pub fn read_end(&self) -> Result<RestoreEnd, Exit> {
        records::read_end(&self.open()?)
    }

    /// Its HashKV as if it were compacted at `compacted`. A thread computes that, so that the
    /// copying of changes goes on.
    pub async fn hash(&self, compacted: i64) -> Result<Hashed, Exit> {
        let (this, (done, hashed)) = (self.clone(), oneshot::channel());
        let work = move || drop(done.send(this.open().and_then(|it| hash::of(&it, compacted))));
        let spawned = std::thread::Builder::new().spawn(work);
        spawned.map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
        hashed.await.expect("hashing does not panic")
    }

    fn open(&self) -> Result<SnapshotFile, Exit> {
        let path = PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()));
        SnapshotFile::open(&path, true, false)
    }
}
