//! A script step and its text format: a keyword, a stream number if needed, then the request.

use std::fmt;

use proto::{v3electionpb as el, v3lockpb as lo};
use testkit::client::{Client, pb};

use super::outcome::{Normalize, Outcome, Setting};
use super::text;

macro_rules! calls {
    ($($name:ident, $word:literal, $request:path, $path:literal => $answer:path;)*) => {
        /// A unary request.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs)]
        pub enum Call { $($name($request),)* }

        impl Call {
            pub async fn ask(&self, client: &Client, setting: Setting) -> Outcome {
                match self {$(
                    Call::$name(request) => {
                        let mut result = client.unary::<_, $answer>($path, request).await;
                        if let Ok(answer) = &mut result {
                            plain(&mut answer.header);
                            request.tidy(answer, setting);
                        }
                        Outcome::of($path, result)
                    }
                )*}
            }

            fn parse(word: &str, text: &str) -> Option<Result<Call, String>> {
                match word {
                    $($word => Some(text::parse($path, text).map(Call::$name)),)*
                    _ => None,
                }
            }
        }

        impl fmt::Display for Call {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {$(
                    Call::$name(q) => write!(f, "{} {}", $word, text::request($path, q)),
                )*}
            }
        }
    };
}

/// Zeroes all header fields except the revision, the only one that two clusters share.
pub fn plain(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        (header.cluster_id, header.member_id, header.raft_term) = (0, 0, 0);
    }
}

calls! {
    Range, "range", pb::RangeRequest, "/etcdserverpb.KV/Range" => pb::RangeResponse;
    Put, "put", pb::PutRequest, "/etcdserverpb.KV/Put" => pb::PutResponse;
    Delete, "delete", pb::DeleteRangeRequest, "/etcdserverpb.KV/DeleteRange"
        => pb::DeleteRangeResponse;
    Txn, "txn", pb::TxnRequest, "/etcdserverpb.KV/Txn" => pb::TxnResponse;
    Compact, "compact", pb::CompactionRequest, "/etcdserverpb.KV/Compact"
        => pb::CompactionResponse;
    Grant, "grant", pb::LeaseGrantRequest, "/etcdserverpb.Lease/LeaseGrant"
        => pb::LeaseGrantResponse;
    Revoke, "revoke", pb::LeaseRevokeRequest, "/etcdserverpb.Lease/LeaseRevoke"
        => pb::LeaseRevokeResponse;
    TimeToLive, "ttl", pb::LeaseTimeToLiveRequest, "/etcdserverpb.Lease/LeaseTimeToLive"
        => pb::LeaseTimeToLiveResponse;
    Leases, "leases", pb::LeaseLeasesRequest, "/etcdserverpb.Lease/LeaseLeases"
        => pb::LeaseLeasesResponse;
    Alarm, "alarm", pb::AlarmRequest, "/etcdserverpb.Maintenance/Alarm" => pb::AlarmResponse;
    Status, "status", pb::StatusRequest, "/etcdserverpb.Maintenance/Status"
        => pb::StatusResponse;
    Defragment, "defragment", pb::DefragmentRequest, "/etcdserverpb.Maintenance/Defragment"
        => pb::DefragmentResponse;
    Hash, "hash", pb::HashRequest, "/etcdserverpb.Maintenance/Hash" => pb::HashResponse;
    HashKv, "hashkv", pb::HashKvRequest, "/etcdserverpb.Maintenance/HashKV"
        => pb::HashKvResponse;
    Proclaim, "proclaim", el::ProclaimRequest, "/v3electionpb.Election/Proclaim"
        => el::ProclaimResponse;
    Leader, "leader", el::LeaderRequest, "/v3electionpb.Election/Leader" => el::LeaderResponse;
    Resign, "resign", el::ResignRequest, "/v3electionpb.Election/Resign" => el::ResignResponse;
    Campaign, "campaign", el::CampaignRequest, "/v3electionpb.Election/Campaign"
        => el::CampaignResponse;
    Lock, "lock", lo::LockRequest, "/v3lockpb.Lock/Lock" => lo::LockResponse;
    Unlock, "unlock", lo::UnlockRequest, "/v3lockpb.Lock/Unlock" => lo::UnlockResponse;
    AuthEnable, "auth-enable", pb::AuthEnableRequest, "/etcdserverpb.Auth/AuthEnable"
        => pb::AuthEnableResponse;
    AuthStatus, "auth-status", pb::AuthStatusRequest, "/etcdserverpb.Auth/AuthStatus"
        => pb::AuthStatusResponse;
    UserAdd, "user-add", pb::AuthUserAddRequest, "/etcdserverpb.Auth/UserAdd"
        => pb::AuthUserAddResponse;
    UserGet, "user-get", pb::AuthUserGetRequest, "/etcdserverpb.Auth/UserGet"
        => pb::AuthUserGetResponse;
    UserList, "user-list", pb::AuthUserListRequest, "/etcdserverpb.Auth/UserList"
        => pb::AuthUserListResponse;
    UserDelete, "user-delete", pb::AuthUserDeleteRequest, "/etcdserverpb.Auth/UserDelete"
        => pb::AuthUserDeleteResponse;
    UserChangePassword, "user-password", pb::AuthUserChangePasswordRequest,
        "/etcdserverpb.Auth/UserChangePassword" => pb::AuthUserChangePasswordResponse;
    UserGrantRole, "user-grant", pb::AuthUserGrantRoleRequest, "/etcdserverpb.Auth/UserGrantRole"
        => pb::AuthUserGrantRoleResponse;
    UserRevokeRole, "user-revoke", pb::AuthUserRevokeRoleRequest,
        "/etcdserverpb.Auth/UserRevokeRole" => pb::AuthUserRevokeRoleResponse;
    RoleAdd, "role-add", pb::AuthRoleAddRequest, "/etcdserverpb.Auth/RoleAdd"
        => pb::AuthRoleAddResponse;
    RoleGet, "role-get", pb::AuthRoleGetRequest, "/etcdserverpb.Auth/RoleGet"
        => pb::AuthRoleGetResponse;
    RoleList, "role-list", pb::AuthRoleListRequest, "/etcdserverpb.Auth/RoleList"
        => pb::AuthRoleListResponse;
    RoleDelete, "role-delete", pb::AuthRoleDeleteRequest, "/etcdserverpb.Auth/RoleDelete"
        => pb::AuthRoleDeleteResponse;
    RoleGrantPermission, "role-grant", pb::AuthRoleGrantPermissionRequest,
        "/etcdserverpb.Auth/RoleGrantPermission" => pb::AuthRoleGrantPermissionResponse;
    RoleRevokePermission, "role-revoke", pb::AuthRoleRevokePermissionRequest,
        "/etcdserverpb.Auth/RoleRevokePermission" => pb::AuthRoleRevokePermissionResponse;
}

pub const WATCH: &str = "/etcdserverpb.Watch/Watch";

pub const OBSERVE: &str = "/v3electionpb.Election/Observe";

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// A unary request. Campaigns and locks may block.
    Call(Call),
    /// Renews this lease on the session's keep-alive stream.
    KeepAlive(i64),
    /// Creates a watch on the stream with this index.
    Watch(usize, pb::WatchCreateRequest),
    Cancel(usize, i64),
    /// Requests a progress notification on a stream.
    Progress(usize),
    /// Waits until all watchers have received everything, and compares what they got.
    Settle,
    /// Puts a harness key until the store reaches this revision; replaces removed steps.
    Pad(i64),
    /// Starts observing an election.
    Observe(el::LeaderRequest),
    /// Stops observing all elections.
    Unobserve,
    /// Transfers leadership in every cluster.
    Lead,
    /// A write during which the leader of every cluster is killed.
    Interrupted(Call),
    /// Restarts the servers.
    Restart {
        /// Use SIGKILL instead of SIGTERM.
        kill: bool,
    },
    /// Sends later requests as this user, with a new token; anonymously if the name is empty.
    As(String),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Call(call) => call.fmt(f),
            Step::KeepAlive(id) => write!(f, "keepalive {id}"),
            Step::Watch(stream, create) => {
                let request = testkit::client::create(create.clone());
                write!(f, "watch {stream} {}", text::request(WATCH, &request))
            }
            Step::Cancel(stream, id) => write!(f, "cancel {stream} {id}"),
            Step::Progress(stream) => write!(f, "progress {stream}"),
            Step::Settle => f.write_str("settle"),
            Step::Pad(revision) => write!(f, "pad {revision}"),
            Step::Observe(name) => write!(f, "observe {}", text::request(OBSERVE, name)),
            Step::Unobserve => f.write_str("unobserve"),
            Step::Lead => f.write_str("lead"),
            Step::Interrupted(call) => write!(f, "interrupted {}", Step::Call(call.clone())),
            Step::As(user) => write!(f, "as {user}"),
            Step::Restart { kill } => f.write_str(if *kill {
                "restart kill"
            } else {
                "restart term"
            }),
        }
    }
}

impl std::str::FromStr for Step {
    type Err = String;

    fn from_str(line: &str) -> Result<Step, String> {
        let (word, rest) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
        if let Some(call) = Call::parse(word, rest) {
            return call.map(Step::Call);
        }
        let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
        let number = |text: &str| text.parse::<i64>().map_err(|e| format!("{line:.80}: {e}"));
        let stream = || number(first).map(|n| n as usize);
        Ok(match word {
            "keepalive" => Step::KeepAlive(number(first)?),
            "cancel" => Step::Cancel(stream()?, number(second)?),
            "progress" => Step::Progress(stream()?),
            "settle" => Step::Settle,
            "pad" => Step::Pad(number(first)?),
            "observe" => Step::Observe(text::parse(OBSERVE, rest)?),
            "unobserve" => Step::Unobserve,
            "lead" => Step::Lead,
            "interrupted" => {
                let call = Call::parse(first, second);
                Step::Interrupted(call.ok_or_else(|| format!("{line:.80}: not a request"))??)
            }
            "as" => Step::As(first.to_owned()),
            "restart" => Step::Restart {
                kill: first == "kill",
            },
            "watch" => {
                use pb::watch_request::RequestUnion::CreateRequest;
                let request: pb::WatchRequest = text::parse(WATCH, second)?;
                let Some(CreateRequest(create)) = request.request_union else {
                    return Err(format!("{line:.80}: no create_request"));
                };
                Step::Watch(stream()?, create)
            }
            _ => return Err(format!("{line:.80}: no such step")),
        })
    }
}
