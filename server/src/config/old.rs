//! The flags of etcd 3.4, 3.5 and 3.6 that 3.7 dropped. Each works as its successor, with a
//! warning, because the data of those releases is imported with their command lines.

use std::collections::BTreeMap;

use super::kind::Kind;
use super::known::{self, FEATURE_GATES};
use super::settings::{Setting, Settings};

/// Flags whose names began with `experimental-`.
const GRADUATED: [&str; 19] = [
    "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "max-learners",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

const NO_V2: &str = "the v2 API is not served";
const NO_PROXY: &str = "there is no v2 proxy";
const NO_DISCOVERY: &str = "there is no v2 discovery";

#[derive(Clone, Copy)]
enum Successor {
    Flag(&'static str),
    Gate(&'static str),
    /// `--log-level=debug`.
    DebugLevel,
    /// The flag has no effect, for this reason.
    Nothing(Kind, &'static str),
}

fn successor(name: &str) -> Option<Successor> {
    use Successor::{DebugLevel, Flag, Gate, Nothing};
    let Some(plain) = name.strip_prefix("experimental-") else {
        return Some(match name {
            "debug" => DebugLevel,
            "log-output" => Flag("log-outputs"),
            "log-package-levels" => Nothing(Kind::Text, "--log-level applies to all messages"),
            "enable-v2" => Nothing(Kind::Switch, NO_V2),
            "discovery" | "discovery-proxy" => Nothing(Kind::Text, NO_DISCOVERY),
            "next-cluster-version-compatible" => {
                Nothing(Kind::Switch, "it applies only to etcd 3.4")
            }
            "proxy" => Nothing(Kind::Text, NO_PROXY),
            "proxy-dial-timeout"
            | "proxy-failure-wait"
            | "proxy-read-timeout"
            | "proxy-refresh-interval"
            | "proxy-write-timeout" => Nothing(Kind::Unsigned, NO_PROXY),
            _ => return None,
        });
    };
    Some(match plain {
        "compact-hash-check-enabled" => Gate("CompactHashCheck"),
        "enable-lease-checkpoint" => Gate("LeaseCheckpoint"),
        "enable-lease-checkpoint-persist" => Gate("LeaseCheckpointPersist"),
        "initial-corrupt-check" => Gate("InitialCorruptCheck"),
        "set-member-localaddr" => Gate("SetMemberLocalAddr"),
        "stop-grpc-service-on-defrag" => Gate("StopGRPCServiceOnDefrag"),
        "txn-mode-write-with-shared-buffer" => Gate("TxnModeWriteWithSharedBuffer"),
        "enable-v2v3" => Nothing(Kind::Text, NO_V2),
        "wait-cluster-ready-timeout" => Nothing(Kind::Duration, "there is no such timeout"),
        // The spelling in the file.
        "snapshot-catch-up-entries" => Flag("snapshot-catchup-entries"),
        _ => Flag(GRADUATED.into_iter().find(|flag| *flag == plain)?),
    })
}

impl Successor {
    fn kind(self) -> Kind {
        match self {
            Self::Flag(name) => known::kind(name).unwrap_or(Kind::Text),
            Self::Gate(_) | Self::DebugLevel => Kind::Switch,
            Self::Nothing(kind, _) => kind,
        }
    }
}

/// `None` if `name` is not an old flag.
pub fn kind(name: &str) -> Option<Kind> {
    successor(name).map(Successor::kind)
}

/// Replaces the old names in `given`. A successor that is given too takes precedence.
pub fn translate(
    given: &mut BTreeMap<String, Setting>,
    settings: &mut Settings,
) -> Result<(), String> {
    let old = |name: &String| Some((name.clone(), successor(name)?));
    for (name, successor) in given.keys().filter_map(old).collect::<Vec<_>>() {
        let Some(mut setting) = given.remove(&name) else {
            continue;
        };
        let value = setting.normalized(successor.kind())?;
        let origin = setting.origin.clone();
        let mut rename = |flag: &str, setting| {
            if given.contains_key(flag) {
                return format!("{origin} is ignored because its replacement --{flag} is set");
            }
            given.insert(flag.to_owned(), setting);
            format!("{origin} is an old name; it is read as --{flag}")
        };
        let note = match successor {
            Successor::Flag(flag) => rename(flag, setting),
            Successor::DebugLevel if value == "true" => {
                "debug".clone_into(&mut setting.value);
                rename("log-level", setting)
            }
            Successor::DebugLevel => format!("{origin} is an old name; use --log-level"),
            Successor::Gate(gate) => {
                setting.value = String::new();
                setting.origin = format!("--{FEATURE_GATES}");
                let gates = given.entry(FEATURE_GATES.to_owned()).or_insert(setting);
                // The last mention of a gate counts.
                let all = format!("{gate}={value},{}", gates.value);
                all.trim_end_matches(',').clone_into(&mut gates.value);
                format!("{origin} is an old name; it is read as --{FEATURE_GATES}={gate}={value}")
            }
            // Whoever asks for a proxy must not get a member with an empty store.
            Successor::Nothing(..) if name == "proxy" && value != "off" => {
                return Err(format!(
                    "{origin} is {value:?}, but {NO_PROXY}; use `stoa gateway start`"
                ));
            }
            Successor::Nothing(_, why) => {
                if name == "discovery" && !value.is_empty() {
                    settings.v2_discovery = Some(origin.clone());
                }
                format!("{origin} is obsolete and has no effect: {why}")
            }
        };
        settings.notes.push(note);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
