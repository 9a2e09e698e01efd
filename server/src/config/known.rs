//! etcd 3.7 flags that this server does not implement. They are listed so that a start script
//! written for etcd either works or fails naming the unsupported flag. Used by `argv.rs`.

/// How to handle a flag whose value differs from etcd's default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// Accept it, with a warning that explains why it has no effect.
    Ignored(&'static str),
    /// Reject it with this reason, because ignoring it would defeat the user's intent.
    Refused(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub struct Known {
    /// Without leading dashes.
    pub name: &'static str,
    /// etcd's default. This value is accepted without a warning.
    pub default: &'static str,
    pub treatment: Treatment,
}

impl Known {
    pub fn is_bool(&self) -> bool {
        matches!(self.default, "true" | "false")
    }
}

pub fn find(name: &str) -> Option<&'static Known> {
    KNOWN.iter().find(|known| known.name == name)
}

/// Flags that etcd has silently ignored since v2, for the sake of old start scripts.
pub const OBSOLETE_FLAGS: [&str; 13] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
];

/// etcd's feature gates: name, stage, and whether this server has the gated behaviour.
pub const GATES: [(&str, &str, bool); 11] = [
    ("AllAlpha", "ALPHA", false),
    ("AllBeta", "BETA", false),
    ("CompactHashCheck", "ALPHA", false),
    ("FastLeaseKeepAlive", "BETA", true),
    ("InitialCorruptCheck", "ALPHA", false),
    ("LeaseCheckpoint", "ALPHA", false),
    ("LeaseCheckpointPersist", "ALPHA", false),
    ("PriorityRequest", "ALPHA", false),
    ("SetMemberLocalAddr", "ALPHA", false),
    ("StopGRPCServiceOnDefrag", "ALPHA", false),
    ("TxnModeWriteWithSharedBuffer", "BETA", true),
];

/// Flags of etcd 3.5 and 3.6, without `experimental-`, that became feature gates.
pub const BECAME_GATES: [(&str, &str); 7] = [
    ("initial-corrupt-check", "InitialCorruptCheck"),
    ("compact-hash-check-enabled", "CompactHashCheck"),
    ("enable-lease-checkpoint", "LeaseCheckpoint"),
    ("enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    (
        "txn-mode-write-with-shared-buffer",
        "TxnModeWriteWithSharedBuffer",
    ),
    ("set-member-localaddr", "SetMemberLocalAddr"),
];

const ONE_CALL: &str = "each discovery request uses its own connection";
const TRACING: &str = "traces are not yet exported";
const NO_BBOLT: &str = "there is no bbolt database here";
const RECYCLED: &str = "log segments are recycled";
const OWN_RAFT: &str = "elections and catching up have no such setting";
const IN_STEPS: &str = "compaction works in small steps of its own";
const CHECKED: &str = "data is checked whenever it is read from disk";
const TIMEOUTS: &str = "links between members have their own deadlines";

/// Declares each flag's name, etcd's default, the treatment of other values, and the reason.
macro_rules! known {
    ($($name:literal $default:literal $treatment:ident $why:expr;)*) => {
        /// Every etcd 3.7 flag that is not in `Flags`.
        pub const KNOWN: &[Known] = &[$(Known {
            name: $name,
            default: $default,
            treatment: Treatment::$treatment($why),
        },)*];
    };
}

known! {
    "snapshot-catchup-entries" "5000" Ignored OWN_RAFT;
    "initial-election-tick-advance" "true" Ignored OWN_RAFT;
    "snapshot-count" "10000" Ignored "checkpoints are triggered by log size";
    "max-snapshots" "5" Ignored "log segments are recycled; --max-snapshots is deprecated in 3.6 \
        and will be decommissioned in 3.8";
    "max-wals" "5" Ignored RECYCLED;
    "memory-mlock" "false" Ignored "there is no memory-mapped database to lock";
    "backend-bbolt-freelist-type" "map" Ignored NO_BBOLT;
    "backend-batch-interval" "0s" Ignored NO_BBOLT;
    "backend-batch-limit" "0" Ignored NO_BBOLT;
    "bootstrap-defrag-threshold-megabytes" "0"
        Ignored "Skipping defragmentation: there is no bbolt database here";
    "socket-reuse-port" "false" Ignored "every core has its own listener";
    "socket-reuse-address" "false" Ignored "it is always set";
    "raft-read-timeout" "5s" Ignored TIMEOUTS;
    "raft-write-timeout" "5s" Ignored TIMEOUTS;
    "discovery-keepalive-time" "2s" Ignored ONE_CALL;
    "discovery-keepalive-timeout" "6s" Ignored ONE_CALL;
    "discovery-fallback" "exit" Ignored "it belongs to v2 discovery, which was removed";
    "pre-vote" "true" Ignored "pre-vote is always on";
    "v2-deprecation" "write-only" Ignored "there never was a v2 store here; --v2-deprecation is \
        deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user \
        input";
    "enable-pprof" "false" Ignored "there is no Go runtime to profile";
    "enable-distributed-tracing" "false" Refused TRACING;
    "distributed-tracing-address" "localhost:4317" Refused TRACING;
    "distributed-tracing-service-name" "etcd" Refused TRACING;
    "distributed-tracing-instance-id" "" Refused TRACING;
    "distributed-tracing-sampling-rate" "0" Refused TRACING;
    "logger" "zap" Refused "zap is the only logger";
    "corrupt-check-time" "0s" Ignored CHECKED;
    "compact-hash-check-time" "1m" Ignored CHECKED;
    "compaction-batch-limit" "1000" Ignored IN_STEPS;
    "compaction-sleep-interval" "10ms" Ignored IN_STEPS;
    "downgrade-check-time" "5s" Ignored "the leader checks whenever a member's version changes";
    "unsafe-no-fsync" "false" Ignored "writes are always synced";
    "feature-gates" "" Ignored "no such gate changes anything here";
}
