//! Every RPC that can be called, resolved once from the request's path. The API services match on
//! [`Method`], and the counters are indexed by it.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Unary,
    ServerStream,
    Bidi,
}

impl Kind {
    /// As the `grpc_type` label of etcd's metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::Bidi => "bidi_stream",
        }
    }
}

/// What a call may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing.
    Reads,
    /// Only what no log records, such as a lease's deadline.
    Unlogged,
    Keys,
    /// The queue of a lock or an election, through calls of its own.
    Queue,
    /// State without a revision. As in etcd, reads of users and roles count as changes.
    State,
    Login,
    /// The members, or the cluster's version.
    Members,
    /// A standby's copy of another cluster.
    Standby,
}

impl Effect {
    /// Whether a follower needs more than the response's revision to know that it has the change.
    pub fn needs_position(self) -> bool {
        match self {
            Self::State | Self::Standby => true,
            Self::Reads
            | Self::Unlogged
            | Self::Keys
            | Self::Queue
            | Self::Login
            | Self::Members => false,
        }
    }

    /// Whether etcd reports a change of leader during the call as a timeout.
    pub fn is_proposal(self) -> bool {
        match self {
            Self::Keys | Self::State | Self::Login => true,
            Self::Reads | Self::Unlogged | Self::Queue | Self::Members | Self::Standby => false,
        }
    }

    /// Whether the call commits nothing, so that it may be repeated at another leader.
    pub fn is_repeatable(self) -> bool {
        match self {
            Self::Reads | Self::Unlogged => true,
            Self::Keys
            | Self::Queue
            | Self::State
            | Self::Login
            | Self::Members
            | Self::Standby => false,
        }
    }
}

/// Which member runs a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The one that receives it.
    Local,
    /// The same, but the leader stands in for a member that has fallen behind. Clients do not
    /// repeat such a call elsewhere, as they do a range.
    LocalIfFit,
    Leader,
    /// The leader, if a branch of the transaction writes. Otherwise as `LocalIfFit`.
    LeaderIfWrites,
    /// The leader issues simple tokens. As in etcd, the receiving member signs JWTs itself.
    LeaderUnlessJwt,
}

/// Whether the audit log records a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    Audited,
    Silent,
}

macro_rules! methods {
    ($(
        $variant:ident $kind:ident $service:literal $name:literal
        $effect:ident $route:ident $audit:ident;
    )*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Method {
            $(#[doc = concat!("`", $service, "/", $name, "`")] $variant,)*
        }

        impl Method {
            pub const ALL: &'static [Method] = &[$(Method::$variant,)*];

            pub fn from_path(path: impl AsRef<[u8]>) -> Option<Self> {
                $(if path.as_ref() == concat!("/", $service, "/", $name).as_bytes() {
                    return Some(Self::$variant);
                })*
                None
            }

            pub fn service(self) -> &'static str {
                match self { $(Self::$variant => $service,)* }
            }

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            pub fn kind(self) -> Kind {
                match self { $(Self::$variant => Kind::$kind,)* }
            }

            pub fn effect(self) -> Effect {
                match self { $(Self::$variant => Effect::$effect,)* }
            }

            pub fn route(self) -> Route {
                match self { $(Self::$variant => Route::$route,)* }
            }

            pub fn audit(self) -> Audit {
                match self { $(Self::$variant => Audit::$audit,)* }
            }
        }
    };
}

// Columns: variant, kind, service, name, effect, route, audit.
// The hot ones first: paths are compared in this order.
methods! {
    KvRange Unary "etcdserverpb.KV" "Range" Reads Local Silent;
    KvTxn Unary "etcdserverpb.KV" "Txn" Keys LeaderIfWrites Silent;
    KvPut Unary "etcdserverpb.KV" "Put" Keys Leader Silent;
    KvDeleteRange Unary "etcdserverpb.KV" "DeleteRange" Keys Leader Silent;
    KvRangeStream ServerStream "etcdserverpb.KV" "RangeStream" Reads Local Silent;
    KvCompact Unary "etcdserverpb.KV" "Compact" State Leader Audited;
    Watch Bidi "etcdserverpb.Watch" "Watch" Reads Local Silent;
    LeaseGrant Unary "etcdserverpb.Lease" "LeaseGrant" State Leader Silent;
    LeaseRevoke Unary "etcdserverpb.Lease" "LeaseRevoke" State Leader Silent;
    LeaseKeepAlive Bidi "etcdserverpb.Lease" "LeaseKeepAlive" Unlogged Leader Silent;
    LeaseTimeToLive Unary "etcdserverpb.Lease" "LeaseTimeToLive" Reads Leader Silent;
    LeaseLeases Unary "etcdserverpb.Lease" "LeaseLeases" Reads Local Silent;
    MemberAdd Unary "etcdserverpb.Cluster" "MemberAdd" Members Leader Audited;
    MemberRemove Unary "etcdserverpb.Cluster" "MemberRemove" Members Leader Audited;
    MemberUpdate Unary "etcdserverpb.Cluster" "MemberUpdate" Members Leader Audited;
    MemberList Unary "etcdserverpb.Cluster" "MemberList" Reads Local Silent;
    MemberPromote Unary "etcdserverpb.Cluster" "MemberPromote" Members Leader Audited;
    Alarm Unary "etcdserverpb.Maintenance" "Alarm" State Leader Audited;
    Status Unary "etcdserverpb.Maintenance" "Status" Reads Local Silent;
    Defragment Unary "etcdserverpb.Maintenance" "Defragment" Unlogged Local Audited;
    Hash Unary "etcdserverpb.Maintenance" "Hash" Reads Local Silent;
    HashKv Unary "etcdserverpb.Maintenance" "HashKV" Reads Local Silent;
    Snapshot ServerStream "etcdserverpb.Maintenance" "Snapshot" Reads Local Audited;
    MoveLeader Unary "etcdserverpb.Maintenance" "MoveLeader" Unlogged Local Audited;
    Downgrade Unary "etcdserverpb.Maintenance" "Downgrade" Members Leader Audited;
    AuthEnable Unary "etcdserverpb.Auth" "AuthEnable" State Leader Audited;
    AuthDisable Unary "etcdserverpb.Auth" "AuthDisable" State Leader Audited;
    AuthStatus Unary "etcdserverpb.Auth" "AuthStatus" State Leader Silent;
    Authenticate Unary "etcdserverpb.Auth" "Authenticate" Login LeaderUnlessJwt Audited;
    UserAdd Unary "etcdserverpb.Auth" "UserAdd" State Leader Audited;
    UserGet Unary "etcdserverpb.Auth" "UserGet" State Leader Silent;
    UserList Unary "etcdserverpb.Auth" "UserList" State Leader Silent;
    UserDelete Unary "etcdserverpb.Auth" "UserDelete" State Leader Audited;
    UserChangePassword Unary "etcdserverpb.Auth" "UserChangePassword" State Leader Audited;
    UserGrantRole Unary "etcdserverpb.Auth" "UserGrantRole" State Leader Audited;
    UserRevokeRole Unary "etcdserverpb.Auth" "UserRevokeRole" State Leader Audited;
    RoleAdd Unary "etcdserverpb.Auth" "RoleAdd" State Leader Audited;
    RoleGet Unary "etcdserverpb.Auth" "RoleGet" State Leader Silent;
    RoleList Unary "etcdserverpb.Auth" "RoleList" State Leader Silent;
    RoleDelete Unary "etcdserverpb.Auth" "RoleDelete" State Leader Audited;
    RoleGrantPermission Unary "etcdserverpb.Auth" "RoleGrantPermission" State Leader Audited;
    RoleRevokePermission Unary "etcdserverpb.Auth" "RoleRevokePermission" State Leader Audited;
    ElectionCampaign Unary "v3electionpb.Election" "Campaign" Queue LocalIfFit Silent;
    ElectionProclaim Unary "v3electionpb.Election" "Proclaim" Queue Local Silent;
    ElectionLeader Unary "v3electionpb.Election" "Leader" Reads LocalIfFit Silent;
    ElectionObserve ServerStream "v3electionpb.Election" "Observe" Reads Local Silent;
    ElectionResign Unary "v3electionpb.Election" "Resign" Queue Local Silent;
    LockLock Unary "v3lockpb.Lock" "Lock" Queue LocalIfFit Silent;
    LockUnlock Unary "v3lockpb.Lock" "Unlock" Queue Local Silent;
    HealthCheck Unary "grpc.health.v1.Health" "Check" Reads Local Silent;
    HealthWatch ServerStream "grpc.health.v1.Health" "Watch" Reads Local Silent;
    HealthList Unary "grpc.health.v1.Health" "List" Reads Local Silent;
    MigrationStep Unary "stoapb.Migration" "Step" Standby Leader Silent;
    Usage Unary "stoapb.Store" "Usage" Reads Local Silent;
}

impl Method {
    /// Returns the label that etcd's latency metrics use for this method, or `None` if they omit
    /// it.
    pub fn request_type(self) -> Option<&'static str> {
        Some(match self {
            Self::KvCompact => "Compaction",
            Self::KvRange
            | Self::KvPut
            | Self::KvTxn
            | Self::KvDeleteRange
            | Self::LeaseGrant
            | Self::LeaseRevoke
            | Self::Alarm => self.name(),
            _ => return None,
        })
    }

    pub fn is_timed(self) -> bool {
        self.request_type().is_some()
            || matches!(self, Self::Defragment | Self::Snapshot | Self::Hash)
    }
    /// Whether this unary call can block indefinitely on other clients. Like streams, such calls
    /// end when the node drains.
    pub fn waits(self) -> bool {
        matches!(self, Self::ElectionCampaign | Self::LockLock)
    }

    /// Whether this call may queue for the threads that hash passwords.
    pub fn hashes_password(self) -> bool {
        matches!(
            self,
            Self::Authenticate | Self::UserAdd | Self::UserChangePassword
        )
    }

    /// Returns grpc-go's error message for an unknown method path.
    pub fn unknown(path: &str) -> String {
        let trimmed = path.strip_prefix('/').unwrap_or(path);
        let Some((service, method)) = trimmed.rsplit_once('/') else {
            return format!("malformed method name: {path:?}");
        };
        if Self::ALL.iter().any(|m| m.service() == service) {
            format!("unknown method {method} for service {service}")
        } else {
            format!("unknown service {service}")
        }
    }
}

#[cfg(test)]
mod tests;
