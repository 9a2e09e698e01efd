//! Maps etcd's gateway paths to RPCs.

use crate::grpc::{Kind, Method};

const ROUTES: &[(&str, Method)] = &[
    ("kv/range", Method::KvRange),
    ("kv/put", Method::KvPut),
    ("kv/deleterange", Method::KvDeleteRange),
    ("kv/txn", Method::KvTxn),
    ("kv/compaction", Method::KvCompact),
    ("watch", Method::Watch),
    ("lease/grant", Method::LeaseGrant),
    ("lease/revoke", Method::LeaseRevoke),
    ("kv/lease/revoke", Method::LeaseRevoke),
    ("lease/keepalive", Method::LeaseKeepAlive),
    ("lease/timetolive", Method::LeaseTimeToLive),
    ("kv/lease/timetolive", Method::LeaseTimeToLive),
    ("lease/leases", Method::LeaseLeases),
    ("kv/lease/leases", Method::LeaseLeases),
    ("cluster/member/add", Method::MemberAdd),
    ("cluster/member/remove", Method::MemberRemove),
    ("cluster/member/update", Method::MemberUpdate),
    ("cluster/member/list", Method::MemberList),
    ("cluster/member/promote", Method::MemberPromote),
    ("maintenance/alarm", Method::Alarm),
    ("maintenance/status", Method::Status),
    ("maintenance/defragment", Method::Defragment),
    ("maintenance/hash", Method::Hash),
    ("maintenance/hashkv", Method::HashKv),
    ("maintenance/snapshot", Method::Snapshot),
    ("maintenance/transfer-leadership", Method::MoveLeader),
    ("maintenance/downgrade", Method::Downgrade),
    ("auth/enable", Method::AuthEnable),
    ("auth/disable", Method::AuthDisable),
    ("auth/status", Method::AuthStatus),
    ("auth/authenticate", Method::Authenticate),
    ("auth/user/add", Method::UserAdd),
    ("auth/user/get", Method::UserGet),
    ("auth/user/list", Method::UserList),
    ("auth/user/delete", Method::UserDelete),
    ("auth/user/changepw", Method::UserChangePassword),
    ("auth/user/grant", Method::UserGrantRole),
    ("auth/user/revoke", Method::UserRevokeRole),
    ("auth/role/add", Method::RoleAdd),
    ("auth/role/get", Method::RoleGet),
    ("auth/role/list", Method::RoleList),
    ("auth/role/delete", Method::RoleDelete),
    ("auth/role/grant", Method::RoleGrantPermission),
    ("auth/role/revoke", Method::RoleRevokePermission),
    ("election/campaign", Method::ElectionCampaign),
    ("election/proclaim", Method::ElectionProclaim),
    ("election/leader", Method::ElectionLeader),
    ("election/observe", Method::ElectionObserve),
    ("election/resign", Method::ElectionResign),
    ("lock/lock", Method::LockLock),
    ("lock/unlock", Method::LockUnlock),
];

/// Strips the gateway prefix, `/v3/` or its alias `/v3beta/`. Returns `None` for other paths.
pub fn below(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"))
}

pub fn find(below: &str) -> Option<Method> {
    let found = ROUTES.iter().find(|(path, _)| *path == below);
    found.map(|(_, method)| *method)
}

/// Whether `path` maps to a bidirectional streaming RPC.
pub fn is_bidi_path(path: &str) -> bool {
    let method = below(path).and_then(find);
    method.is_some_and(|method| method.kind() == Kind::Bidi)
}
