//! The Maintenance service: status, alarms, hashes, defragmentation and snapshots.

use std::future::Future;
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::Bytes;
use engine::env::activity::Activity;
use engine::env::task::sleep;
use engine::env::turn;
use engine::error::Error;
use engine::group::types::Members;
use engine::ids::MemberId;
use engine::request::ChangeMembers;
use futures::future::{Either, select};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::long_caller::LongCaller;
use super::{Api, decode};
use crate::config::version;
use crate::grpc::{Code, Inbound, Metadata, Outbound, Reply, Status};
use crate::snapshot::export;

/// A client must read [`STALL_BYTES`] of a snapshot within this time.
const STALL: Duration = Duration::from_secs(300);

/// Snapshot bytes after which the [`STALL`] timer restarts.
const STALL_BYTES: usize = 1 << 20;

const TRANSFER_TIMED_OUT: &str = "etcdserver: request timed out, leader transfer took too long";

impl Api {
    /// Works without a leader, because it describes only this node.
    pub(super) async fn status(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::StatusRequest {} = decode(message)?;
        self.store(meta).await?.check_authenticated()?;
        let status = self.core.maintenance.status().await?;
        let quota = status.reported_quota();
        let members = self.core.context().members();
        let target = Some(members.downgrade).filter(|level| *level != 0);
        Ok(Reply::encode(&pb::StatusResponse {
            header: self.pb_header(status.revision),
            version: version::RELEASE.etcd.clone(),
            db_size: status.db_size,
            leader: status.leader.map_or(0, |id| id.0),
            raft_index: status.raft_index,
            raft_term: status.raft_term,
            raft_applied_index: status.raft_applied_index,
            errors: status.errors,
            db_size_in_use: status.db_size_in_use,
            is_learner: self.is_learner(),
            storage_version: version::of_level(self.core.context().data_level.get()),
            db_size_quota: quota,
            downgrade_info: Some(pb::DowngradeInfo {
                enabled: target.is_some(),
                target_version: target.map(version::of_level).unwrap_or_default(),
            }),
        }))
    }

    pub(super) async fn alarm(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::AlarmRequest = decode(message)?;
        let store = self.store(meta).await?;
        match request.action {
            0 => store.check_authenticated()?,
            _ => store.check_admin()?,
        }
        let kind = u8::try_from(request.alarm).unwrap_or(u8::MAX);
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                self.core.leader.catch_up().await?;
                let mut alarms = self.core.maintenance.alarms().await?;
                alarms.retain(|(_, is)| kind == 0 || *is == kind);
                alarms
            }
            Ok(AlarmAction::Activate) => {
                self.core
                    .maintenance
                    .set_alarm(kind, request.member_id, true)
                    .await?
            }
            // As in etcd, clear only an exact match. etcdctl lists the alarms and clears each.
            Ok(AlarmAction::Deactivate) => {
                let is_up = async || {
                    let up = self.core.maintenance.alarms().await?;
                    Ok::<_, Error>(up.contains(&(request.member_id, kind)))
                };
                if !is_up().await? {
                    self.core.leader.catch_up().await?;
                }
                if is_up().await? {
                    self.core
                        .maintenance
                        .set_alarm(kind, request.member_id, false)
                        .await?
                } else {
                    Vec::new()
                }
            }
            // As in etcd an unknown action does nothing.
            Err(_) => Vec::new(),
        };
        let member = |(member_id, alarm)| pb::AlarmMember {
            member_id,
            alarm: i32::from(alarm),
        };
        Ok(Reply::encode(&pb::AlarmResponse {
            header: self.pb_header(self.core.revision()),
            alarms: alarms.into_iter().map(member).collect(),
        }))
    }

    /// As in etcd, the response has no header.
    pub(super) async fn defragment(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let pb::DefragmentRequest {} = decode(message)?;
        self.store(meta).await?.check_admin()?;
        self.core.maintenance.defragment().await?;
        Ok(Reply::encode(&pb::DefragmentResponse::default()))
    }

    /// Returns the hash of all keys. etcd hashes its whole database file here, only for its own
    /// tests.
    pub(super) async fn hash(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let pb::HashRequest {} = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let hash = self.core.maintenance.hash_kv(0).await?;
        Ok(Reply::encode(&pb::HashResponse {
            header: self.pb_header(hash.revision),
            hash: hash.hash,
        }))
    }

    /// Streams an etcd database file, then its SHA-256 in a separate message. As in etcd, the
    /// responses have no header.
    pub(super) async fn snapshot(
        &self,
        mut inbound: Inbound,
        outbound: Outbound,
        meta: &Metadata,
    ) -> Result<(), Status> {
        let pb::SnapshotRequest {} = decode(inbound.only().await?)?;
        self.store(meta).await?.check_admin()?;
        let caller = LongCaller::begin(self, meta);
        let mut patience = StallTimeout::new(|| sleep(STALL));
        let send = async |blob: Vec<u8>, remaining_bytes: u64| {
            patience.wait(outbound.room(), blob.len()).await?;
            caller.store(self, meta)?.check_admin()?;
            let response = pb::SnapshotResponse {
                header: None,
                remaining_bytes,
                blob: blob.into(),
                version: version::of_level(self.core.context().members().level()),
            };
            outbound.send_now(Reply::encode(&response))?;
            Ok::<_, Status>(())
        };
        turn::scope(Activity::Snapshot, export::run(&self.core, send)).await
    }

    /// Downgrades the cluster to the previous release, as in etcd. etcd itself cannot read a Stoa
    /// data directory; use a snapshot to migrate back to it.
    pub(super) async fn downgrade(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::DowngradeRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let action = DowngradeAction::try_from(request.action);
        let members = match action {
            Ok(DowngradeAction::Validate) => {
                let to = target_of(&request.version)?;
                let members = self.core.cluster.linearizable_members().await?;
                level_before(&members, to)?;
                members
            }
            Ok(DowngradeAction::Enable) => {
                let to = target_of(&request.version)?;
                let members = self.core.cluster.linearizable_members().await?;
                let change = ChangeMembers::Downgrade(level_before(&members, to)?);
                self.core.cluster.change_members(change).await?
            }
            // As in etcd, succeeds even if no downgrade is in progress.
            Ok(DowngradeAction::Cancel) => {
                let change = ChangeMembers::Downgrade(0);
                self.core.cluster.change_members(change).await?
            }
            Err(_) => return Err(Status::new(Code::Unknown, "etcdserver: unknown method")),
        };
        let version = version::of_level(members.level());
        Ok(Reply::encode(&pb::DowngradeResponse {
            header: self.pb_header(self.core.revision()),
            version: version.trim_end_matches(".0").to_owned(),
        }))
    }

    /// Transfers leadership. As in etcd, the request must be sent to the leader, the target may be
    /// the leader itself, and the response has no header.
    pub(super) async fn move_leader(
        &self,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let request: pb::MoveLeaderRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let (own, target) = (self.core.about().member, MemberId(request.target_id));
        if self.core.context().status.leader() != Some(own) {
            let text = "etcdserver: not leader";
            return Err(Status::new(Code::FailedPrecondition, text));
        }
        let members = self.core.cluster.members().await?;
        if members.pending_voters.contains(&target) {
            // What etcd answers for a voter that has not caught up.
            return Err(Status::new(Code::Unknown, TRANSFER_TIMED_OUT));
        }
        if !members.last_voters().contains(&target) {
            let text = "etcdserver: bad leader transferee";
            return Err(Status::new(Code::FailedPrecondition, text));
        }
        if target != own {
            let handed = self.core.cluster.hand_over(Some(target)).await;
            handed.map_err(|error| match error {
                // etcd maps this error to no gRPC code.
                Error::Timeout => Status::new(Code::Unknown, TRANSFER_TIMED_OUT),
                other => other.into(),
            })?;
            if self.core.context().status.leader() != Some(target) {
                return Err(Status::new(Code::Unknown, TRANSFER_TIMED_OUT));
            }
        }
        Ok(Reply::encode(&pb::MoveLeaderResponse::default()))
    }

    pub(super) async fn hash_kv(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let request: pb::HashKvRequest = decode(message)?;
        self.store(meta).await?.check_admin()?;
        let hash = self.core.maintenance.hash_kv(request.revision).await?;
        Ok(Reply::encode(&pb::HashKvResponse {
            header: self.pb_header(hash.revision),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        }))
    }
}

/// The level to which a downgrade to version 3.`minor` leads.
fn level_before(members: &Members, minor: u16) -> Result<u16, Error> {
    let before = members.level() - 1;
    if members.downgrade != 0 || engine::level::minor_version(before) != minor {
        return Err(Error::InvalidDowngrade);
    }
    members.check_downgrade(before)?;
    Ok(before)
}

/// The minor number of an etcd version (`X.Y`, or `X.Y.Z` with an optional suffix). Returns 1 for a
/// well-formed version that has no level.
fn target_of(text: &str) -> Result<u16, Status> {
    let (numbers, added) = match text.find(['-', '+']) {
        Some(at) => (&text[..at], true),
        None => (text, false),
    };
    let numbers: Vec<&str> = numbers.split('.').collect();
    let is_number = |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
    let is_version =
        numbers.iter().all(is_number) && (numbers.len() == 3 || numbers.len() == 2 && !added);
    if !is_version {
        let text = "etcdserver: wrong downgrade target version format";
        return Err(Status::new(Code::InvalidArgument, text));
    }
    let level = numbers[1].parse().ok().filter(|level| *level > 0);
    let level = level.filter(|_| numbers[0].trim_start_matches('0') == "3");
    Ok(level.unwrap_or(1))
}

/// The stall timeout of a snapshot stream. An open snapshot prevents reclaiming the space of
/// compacted versions, so a stalled or very slow reader is aborted.
struct StallTimeout<S, N> {
    begin: N,
    left: Pin<Box<S>>,
    taken: usize,
}

impl<S: Future<Output = ()>, N: Fn() -> S> StallTimeout<S, N> {
    fn new(begin: N) -> Self {
        Self {
            left: Box::pin(begin()),
            begin,
            taken: 0,
        }
    }

    async fn wait(&mut self, room: impl Future<Output = ()>, bytes: usize) -> Result<(), Status> {
        if let Either::Right(_) = select(pin!(room), self.left.as_mut()).await {
            let text = format!(
                "etcdserver: snapshot aborted: the client read less than {STALL_BYTES} bytes in \
                 {} s, which blocks compaction; read faster, for example into a file",
                STALL.as_secs()
            );
            return Err(Status::new(Code::Aborted, text));
        }
        self.taken += bytes;
        if self.taken >= STALL_BYTES {
            self.taken = 0;
            self.left = Box::pin((self.begin)());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
