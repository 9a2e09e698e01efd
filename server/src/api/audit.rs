//! The audit log of administrative calls: membership, alarms, compaction, defragmentation, users
//! and roles, but not keys or leases. The member that receives a call logs it, even if it forwards
//! the call, because only that member knows the client's address.

use bytes::Bytes;
use engine::auth::{Change, User};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::Api;
use crate::auth::permission;
use crate::grpc::{Metadata, Method, Service, Status};
use crate::net::rejected;

/// An audit record, logged when its call completes.
struct AuditRecord {
    method: Method,
    what: String,
    /// The caller's user name. Empty if authentication is disabled.
    by: String,
    from: String,
    is_answered: bool,
}

impl Api {
    /// Runs `call` and logs its outcome, unless its request is read-only or undecodable.
    pub(super) async fn audited<T>(
        &self,
        method: Method,
        message: &Bytes,
        meta: &Metadata,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let Some(what) = describe(method, message) else {
            return call.await;
        };
        let login = self.wait_for_user(meta).await;
        let record = AuditRecord {
            method,
            what,
            by: self.user_of(meta).unwrap_or_default().to_string(),
            from: meta.from.map(|from| from.to_string()).unwrap_or_default(),
            is_answered: false,
        };
        let answer = match login {
            // With authentication disabled, the token is ignored.
            Err(status) if self.is_auth_enabled() => Err(status),
            _ => call.await,
        };
        end(record, &answer);
        answer
    }

    /// The leader may know a token whose login this member has yet to apply.
    async fn wait_for_user(&self, meta: &Metadata) -> Result<(), Status> {
        if self.lacks_leader(meta) {
            self.leader_watch.wait_for_leader(&self.core).await?;
        }
        // A token that is ignored must not make a call wait for an election.
        if self.is_auth_enabled() || self.core.context().status.leader().is_some() {
            self.wait_for_login(meta).await?;
        }
        Ok(())
    }
}

/// Logs a call's outcome. Failures are rate-limited so that anonymous clients cannot fill the
/// disk.
fn end<T>(mut record: AuditRecord, answer: &Result<T, Status>) {
    record.is_answered = true;
    let AuditRecord { by, from, what, .. } = &record;
    let is_login = record.method == Method::Authenticate;
    match answer.as_ref().err().map(|status| &*status.message) {
        None if is_login => {}
        None => tracing::info!(by, "remote-addr" = from, what, "admin request completed"),
        Some(_) if !rejected::has_room() => {}
        Some(why) if is_login => {
            tracing::warn!(
                user = what,
                "remote-addr" = from,
                why,
                "authentication failed"
            );
        }
        Some(why) => {
            tracing::warn!(by, "remote-addr" = from, what, why, "admin request failed");
        }
    }
}

impl Drop for AuditRecord {
    /// Logs a cancelled call, which may still have taken effect.
    fn drop(&mut self) {
        let Self { by, from, what, .. } = self;
        if !self.is_answered && self.method != Method::Authenticate && rejected::has_room() {
            tracing::warn!(
                by,
                "remote-addr" = from,
                what,
                "admin request canceled; it may still take effect"
            );
        }
    }
}

fn read<M: Message + Default>(message: &Bytes) -> Option<M> {
    M::decode(message.clone()).ok()
}

fn describe(method: Method, message: &Bytes) -> Option<String> {
    Some(match method {
        Method::KvCompact => {
            let request: pb::CompactionRequest = read(message)?;
            format!("compact to revision {}", request.revision)
        }
        Method::MemberAdd => {
            let request: pb::MemberAddRequest = read(message)?;
            let kind = if request.is_learner {
                "learner"
            } else {
                "member"
            };
            format!("add {kind} {}", request.peer_urls.join(","))
        }
        Method::MemberRemove => {
            let request: pb::MemberRemoveRequest = read(message)?;
            format!("remove member {:x}", request.id)
        }
        Method::MemberUpdate => {
            let request: pb::MemberUpdateRequest = read(message)?;
            let urls = request.peer_urls.join(",");
            format!("update peer URLs of member {:x} to {urls}", request.id)
        }
        Method::MemberPromote => {
            let request: pb::MemberPromoteRequest = read(message)?;
            format!("promote member {:x}", request.id)
        }
        Method::MoveLeader => {
            let request: pb::MoveLeaderRequest = read(message)?;
            format!("transfer leadership to member {:x}", request.target_id)
        }
        Method::Alarm => {
            let request: pb::AlarmRequest = read(message)?;
            let action = match AlarmAction::try_from(request.action).ok()? {
                AlarmAction::Get => return None,
                AlarmAction::Activate => "raise",
                AlarmAction::Deactivate => "clear",
            };
            let alarm = request.alarm().as_str_name();
            format!("{action} alarm {alarm} of member {:x}", request.member_id)
        }
        Method::Downgrade => {
            let request: pb::DowngradeRequest = read(message)?;
            match DowngradeAction::try_from(request.action).ok()? {
                DowngradeAction::Validate => return None,
                DowngradeAction::Enable => format!("downgrade to {}", request.version),
                DowngradeAction::Cancel => "cancel the downgrade".to_owned(),
            }
        }
        Method::Defragment => "defragment".to_owned(),
        Method::Snapshot => "read a snapshot".to_owned(),
        _ => describe_auth_action(method, message)?,
    })
}

/// Describes a change to users or roles, omitting passwords. For a login, returns the user name.
fn describe_auth_action(method: Method, message: &Bytes) -> Option<String> {
    let change = match method {
        Method::Authenticate => return Some(read::<pb::AuthenticateRequest>(message)?.name),
        Method::AuthEnable => return Some("enable authentication".to_owned()),
        Method::AuthDisable => return Some("disable authentication".to_owned()),
        Method::UserAdd => {
            let request: pb::AuthUserAddRequest = read(message)?;
            Change::AddUser(request.name, User::default())
        }
        Method::UserDelete => Change::DeleteUser(read::<pb::AuthUserDeleteRequest>(message)?.name),
        Method::UserChangePassword => {
            let request: pb::AuthUserChangePasswordRequest = read(message)?;
            Change::SetPassword(request.name, Vec::new())
        }
        Method::UserGrantRole => {
            let request: pb::AuthUserGrantRoleRequest = read(message)?;
            Change::GrantRole(request.user, request.role)
        }
        Method::UserRevokeRole => {
            let request: pb::AuthUserRevokeRoleRequest = read(message)?;
            Change::RevokeRole(request.name, request.role)
        }
        Method::RoleAdd => Change::AddRole(read::<pb::AuthRoleAddRequest>(message)?.name),
        Method::RoleDelete => Change::DeleteRole(read::<pb::AuthRoleDeleteRequest>(message)?.role),
        Method::RoleGrantPermission => {
            let request: pb::AuthRoleGrantPermissionRequest = read(message)?;
            let permission = permission::from_message(request.perm.unwrap_or_default());
            Change::GrantPermission(request.name, permission)
        }
        Method::RoleRevokePermission => {
            let request: pb::AuthRoleRevokePermissionRequest = read(message)?;
            let (key, range_end) = (request.key.into(), request.range_end.into());
            Change::RevokePermission(request.role, key, range_end)
        }
        // A call without a description is audited all the same.
        _ => return Some(method.name().to_owned()),
    };
    Some(change.to_string())
}
