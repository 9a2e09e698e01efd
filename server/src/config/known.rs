//! etcd 3.7 flags that this server does not implement. They are listed so that a start script
//! written for etcd either works or fails naming the unsupported flag. Used by `argv.rs`.

use super::kind::Kind;
use super::settings::Setting;

pub const FEATURE_GATES: &str = "feature-gates";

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
    pub kind: Kind,
    /// etcd's default. This value is accepted without a warning.
    pub default: &'static str,
    pub treatment: Treatment,
}

impl Known {
    /// For a value other than the default, returns a warning if the flag is ignored. An error if
    /// the flag is refused, or if etcd would refuse the value.
    pub fn treat(&self, setting: &Setting) -> Result<Option<String>, String> {
        let Setting { value, origin } = setting;
        let normalized = setting.normalized(self.kind)?;
        check(self.name, &normalized).map_err(|why| format!("{origin}: {why}"))?;
        if self.kind.normalize(self.default) == Ok(normalized) {
            return Ok(None);
        }
        match self.treatment {
            Treatment::Ignored(why) => {
                let why = with_etcds_message(self.name, why);
                Ok(Some(format!("{origin}={value} has no effect: {why}")))
            }
            Treatment::Refused(why) => Err(format!("{origin} is not supported: {why}; remove it")),
        }
    }
}

/// Adds what etcd logs about the flag, since etcd's own tests wait for those words.
fn with_etcds_message(name: &str, why: &str) -> String {
    match name {
        "bootstrap-defrag-threshold-megabytes" => format!("Skipping defragmentation: {why}"),
        "max-snapshots" => {
            format!("{why}; --{name} is deprecated in 3.6 and will be decommissioned in 3.8")
        }
        "v2-deprecation" => format!(
            "{why}; --{name} is deprecated and scheduled for removal in v3.8. The default value is \
             enforced, ignoring user input"
        ),
        _ => why.to_owned(),
    }
}

/// The checks of etcd beyond a value's type. What a release since 3.4 takes is valid.
fn check(name: &str, normalized: &str) -> Result<(), String> {
    let one_of = |valid: &[&str], value: &str| match valid.contains(&value) {
        true => Ok(()),
        false => Err(format!("{value:?} is not one of {}", valid.join(", "))),
    };
    match name {
        "discovery-fallback" => one_of(&["exit", "proxy"], normalized),
        "v2-deprecation" => normalized
            .split(',')
            .try_for_each(|it| one_of(&V2_STAGES, it)),
        _ => Ok(()),
    }
}

/// `None` if neither this server nor etcd 3.7 has a flag of this name.
pub fn kind(name: &str) -> Option<Kind> {
    Kind::of_supported(name).or_else(|| find(name).map(|known| known.kind))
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

const V2_STAGES: [&str; 5] = [
    "not-yet",
    "write-only",
    "write-only-skip-check",
    "write-only-drop-data",
    "gone",
];

const ONE_CALL: &str = "each discovery request uses its own connection";
const TRACING: &str = "no spans are exported";
const NO_BBOLT: &str = "Stoa does not use bbolt";
const RECYCLED: &str = "log segments are recycled";
const OWN_RAFT: &str = "Stoa's elections and catch-up have no such setting";
const IN_STEPS: &str = "compaction paces itself";
const TIMEOUTS: &str = "peer connections use built-in timeouts";

/// Declares each flag's name, type, default, the treatment of other values, and the reason.
macro_rules! known {
    ($($name:literal $kind:ident $default:literal $treatment:ident $why:expr;)*) => {
        /// Every etcd 3.7 flag that is not in `Flags`.
        pub const KNOWN: &[Known] = &[$(Known {
            name: $name,
            kind: Kind::$kind,
            default: $default,
            treatment: Treatment::$treatment($why),
        },)*];
    };
}

known! {
    "snapshot-catchup-entries" Unsigned "5000" Ignored OWN_RAFT;
    "initial-election-tick-advance" Switch "true" Ignored OWN_RAFT;
    "snapshot-count" Unsigned "10000" Ignored "checkpoints are triggered by log size";
    "max-snapshots" Unsigned "5" Ignored RECYCLED;
    "max-wals" Unsigned "5" Ignored RECYCLED;
    "memory-mlock" Switch "false" Ignored "there is no memory-mapped database to lock";
    "backend-bbolt-freelist-type" Text "map" Ignored NO_BBOLT;
    "backend-batch-interval" Duration "0s" Ignored NO_BBOLT;
    "backend-batch-limit" Signed "0" Ignored NO_BBOLT;
    "bootstrap-defrag-threshold-megabytes" Unsigned "0" Ignored NO_BBOLT;
    "socket-reuse-port" Switch "false" Ignored "every core has its own listener";
    "socket-reuse-address" Switch "false" Ignored "SO_REUSEADDR is always set";
    "raft-read-timeout" Duration "5s" Ignored TIMEOUTS;
    "raft-write-timeout" Duration "5s" Ignored TIMEOUTS;
    "discovery-keepalive-time" Duration "2s" Ignored ONE_CALL;
    "discovery-keepalive-timeout" Duration "6s" Ignored ONE_CALL;
    "discovery-fallback" Text "exit" Ignored "it belongs to v2 discovery, which was removed";
    "pre-vote" Switch "true" Ignored "pre-vote is always on";
    "v2-deprecation" Text "write-only" Ignored "Stoa has no v2 store";
    "enable-pprof" Switch "false" Ignored "there is no Go runtime to profile";
    "enable-distributed-tracing" Switch "false" Ignored TRACING;
    "distributed-tracing-address" Text "localhost:4317" Ignored TRACING;
    "distributed-tracing-service-name" Text "etcd" Ignored TRACING;
    "distributed-tracing-instance-id" Text "" Ignored TRACING;
    "distributed-tracing-sampling-rate" Signed "0" Ignored TRACING;
    "logger" Text "zap" Refused "zap is the only logger";
    "disable-log-sampling" Switch "false" Ignored "log lines are not sampled";
    "compaction-batch-limit" Signed "1000" Ignored IN_STEPS;
    "compaction-sleep-interval" Duration "10ms" Ignored IN_STEPS;
    "downgrade-check-time" Duration "5s"
        Ignored "the leader checks whenever a member's version changes";
}
