//! The flags this server takes, with etcd's names, defaults and meaning. `argv.rs` turns command
//! line and environment into the form clap reads here; `check.rs` turns the result into a
//! [`Config`](super::Config).
//!
//! A flag's doc comment is its text in `--help` and in `docs/reference/flags.md`. It ends in
//! `[default: ...]` if the default is computed or needs explaining.
#![allow(rustdoc::bare_urls)]

use std::time::Duration;

use clap::{Arg, ArgAction, Parser};
use runtime::executor::Runtime;
use tracing::Level;

use super::gates::Gates;
use super::integrity::IntegrityFlags;
use super::number::{go_bool, go_int, go_limit, go_uint, zero_if_negative};
use super::urls::{self, Url};
use super::{ClusterState, LogFormat, PinCores, discovery, tls};

/// etcd's default peer URL.
pub const PEER_URL: &str = "http://localhost:2380";

/// etcd's default, verbatim.
const ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

/// The layout of `--help`. The subcommands have their own parsers, so clap does not know them.
const HELP_TEMPLATE: &str = "\
{about}

{usage-heading} {usage}

Commands (each has its own --help):
  snapshot save     Save a snapshot of a running cluster or of a stopped member
  snapshot status   Show a summary of a snapshot file
  snapshot restore  Create a data directory from a snapshot file
  gateway start     Forward TCP connections to the members of a cluster
  backup            Keep snapshots and changes, and restore any revision or moment
  migrate           Move a running etcd cluster to Stoa
  kubeadm           Act on the member that runs as kubeadm's static pod
  salvage           Save what is sound in a damaged data directory as a snapshot
  usage             Show what fills the store, by prefix and by key

{all-args}{after-help}";

// The sections of `--help`, and of `docs/reference/flags.md`.
const MEMBER: &str = "Member and storage";
const TUNING: &str = "Sizing and tuning";
const LISTENERS: &str = "Listeners and requests";
const CLUSTER: &str = "Clustering";
const DISCOVERY: &str = "Discovery";
const CHECKS: &str = "Checks and feature gates";
const SECURITY: &str = "TLS and authentication";
const LOGS: &str = "Logs and metrics";

/// A URL list. The alias makes clap treat the list as a single value.
pub type Urls = Vec<Url>;

/// A list of CORS origins, aliased for the same reason.
pub type Origins = Vec<String>;

/// The raw flags, each validated in isolation.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "stoa",
    about = "An etcd-compatible key-value server",
    override_usage = "stoa [OPTIONS]\n       stoa <COMMAND>",
    help_template = HELP_TEMPLATE,
    disable_help_flag = true,
    disable_version_flag = true,
    args_override_self = true,
    mut_args = as_in_go,
    after_help = "Flags take one or two dashes, as in etcd. Instead of a flag, you can set ETCD_ \
                  and its name in capitals (ETCD_DATA_DIR); setting both is an error.\n\
                  A DURATION has units, as in 300ms, 10s or 1h30m. A BOOL is true or \
                  false.\n\
                  etcd's flags that Stoa does not need, such as --snapshot-count or \
                  --pre-vote=false, are accepted with a warning.\n\
                  --version prints the versions, and --help prints this page."
)]
pub struct Flags {
    /// YAML config file in etcd's format. If set, other flags and environment variables are
    /// ignored.
    #[arg(long, value_name = "FILE", default_value = "", help_heading = MEMBER)]
    pub config_file: String,
    /// Name of this member, as in --initial-cluster.
    #[arg(long, default_value = "default", help_heading = MEMBER)]
    pub name: String,
    /// Directory for this member's data. If it is not set, an existing NAME.stoa is used, else an
    /// existing NAME.etcd, else the working directory if it holds a store [default: NAME.stoa]
    #[arg(long, value_name = "DIR", default_value = "", help_heading = MEMBER)]
    pub data_dir: String,
    /// Separate directory for the write-ahead log [default: within the data directory]
    #[arg(long, value_name = "DIR", default_value = "", help_heading = MEMBER)]
    pub wal_dir: String,
    /// Bytes of keys, values and uncompacted history at which the NOSPACE alarm is raised and puts
    /// are refused; negative means no limit [default: 0, which means 2 GiB]
    #[arg(long, value_name = "BYTES", value_parser = go_int::<i64>, default_value = "0")]
    #[arg(help_heading = MEMBER)]
    pub quota_backend_bytes: i64,
    /// How to interpret --auto-compaction-retention: periodic (time) or revision.
    #[arg(long, value_parser = ["periodic", "revision"], value_name = "MODE",
          default_value = "periodic", help_heading = MEMBER)]
    pub auto_compaction_mode: String,
    /// History that automatic compaction keeps: a duration such as 5m or a number of hours
    /// (periodic mode), or a number of revisions (revision mode) [default: 0, which keeps
    /// everything]
    #[arg(long, value_name = "RETENTION", default_value = "0")]
    #[arg(help_heading = MEMBER)]
    pub auto_compaction_retention: String,
    /// Never wait for the disk; for tests only. A killed process loses nothing, but a crash of the
    /// host can lose or damage any data.
    #[arg(long, help_heading = MEMBER)]
    pub unsafe_no_fsync: bool,

    /// Number of shards, 1 to 1024. Keys are hashed over the shards, and one thread writes each. It
    /// is fixed when the cluster is created [default: half of --cores on the smallest initial
    /// member, rounded up and at most 16]
    #[arg(long, value_name = "N", value_parser = up_to_1024, help_heading = TUNING)]
    pub shards: Option<u16>,
    /// Number of executors, the threads that serve requests, 1 to 1024. It may change at any
    /// restart [default: the physical cores available to this process, minus one if it has the
    /// whole host; at most 32]
    #[arg(long, value_name = "N", value_parser = up_to_1024, help_heading = TUNING)]
    pub cores: Option<u16>,
    /// Pin each executor thread to a CPU: auto (if the CPUs are exclusive to this process), always
    /// or never.
    #[arg(long, value_enum, value_name = "WHEN", default_value = "auto")]
    #[arg(help_heading = TUNING)]
    pub pin_cores: PinCores,
    /// I/O backend: uring (io_uring), epoll, glommio (io_uring through that library), or auto
    /// (uring where the host allows io_uring, else epoll).
    #[arg(long, value_name = "NAME", default_value = "auto")]
    #[arg(help_heading = TUNING)]
    pub runtime: Runtime,
    /// Maximum bytes of values cached in memory. The cache shrinks when memory is scarce [default:
    /// three quarters of the memory, less all that the member needs otherwise]
    #[arg(long, value_name = "BYTES", value_parser = go_uint::<u64>, help_heading = TUNING)]
    pub page_cache_bytes: Option<u64>,
    /// Write-ahead log settings for a kind of disk: nvme-plp, nvme-consumer, virtio, cloud-volume,
    /// sata-ssd, spinning, or a TOML file [default: chosen by probing the disk at the first start]
    #[arg(long, value_name = "PROFILE", help_heading = TUNING)]
    pub tuning_profile: Option<String>,

    /// Comma-separated URLs to listen on for clients; hosts must be IP addresses or localhost.
    /// Requires --advertise-client-urls [default: http://localhost:2379]
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS", help_heading = LISTENERS)]
    pub listen_client_urls: Option<Urls>,
    /// URLs at which clients reach this member, for the member list [default:
    /// http://localhost:2379]
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS", help_heading = LISTENERS)]
    pub advertise_client_urls: Option<Urls>,
    /// URLs to listen on for the other members.
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS", default_value = PEER_URL)]
    #[arg(help_heading = LISTENERS)]
    pub listen_peer_urls: Urls,
    /// URLs at which the other members reach this one.
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS",
          default_value = "http://localhost:2380", help_heading = LISTENERS)]
    pub initial_advertise_peer_urls: Urls,
    /// URLs to listen on for HTTP clients. If set, --listen-client-urls serves only gRPC.
    #[arg(long, value_name = "URLS", default_value = "")]
    #[arg(help_heading = LISTENERS)]
    pub listen_client_http_urls: String,
    /// Additional URLs that serve /metrics, /health and similar endpoints.
    #[arg(long, value_name = "URLS", default_value = "")]
    #[arg(help_heading = LISTENERS)]
    pub listen_metrics_urls: String,
    /// Sites whose web pages may send requests: * (all) or comma-separated URLs. Requests with any
    /// other Origin header are refused.
    #[arg(long, value_parser = urls::parse_origins, value_name = "ORIGINS", default_value = "")]
    #[arg(help_heading = LISTENERS)]
    pub cors: Origins,
    /// Allowed Host headers of HTTP requests without TLS: * (all) or comma-separated host names
    /// [default: all, but a web page on this machine must use an address, localhost or a client
    /// URL's host]
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    #[arg(help_heading = LISTENERS)]
    pub host_whitelist: Vec<String>,
    /// Serve the etcd API as JSON under /v3/.
    #[arg(long, default_value = "true", help_heading = LISTENERS)]
    pub enable_grpc_gateway: bool,
    /// Maximum number of operations in a transaction.
    #[arg(long, value_name = "N", value_parser = go_limit, default_value = "128")]
    #[arg(help_heading = LISTENERS)]
    pub max_txn_ops: u32,
    /// Maximum request size in bytes, capped at 64 MiB [default: 1572864, which is 1.5 MiB]
    #[arg(long, value_name = "BYTES", value_parser = go_uint::<u64>, default_value = "1572864")]
    #[arg(help_heading = LISTENERS)]
    pub max_request_bytes: u64,
    /// Maximum open requests and streams per client connection, capped at 65536; 0 means the cap
    /// [default: 4294967295, in effect 65536]
    #[arg(long, value_name = "N", value_parser = go_uint::<u32>, default_value = "4294967295")]
    #[arg(help_heading = LISTENERS)]
    pub max_concurrent_streams: u32,
    /// Interval between progress notifications on an idle watch that asks for them; at least 100ms,
    /// and 0 means 10m.
    #[arg(long, value_parser = zero_if_negative, value_name = "DURATION", default_value = "10m")]
    #[arg(help_heading = LISTENERS)]
    pub watch_progress_notify_interval: Duration,
    /// Minimum interval between client pings; clients that ping more often are disconnected.
    #[arg(long, value_parser = zero_if_negative, value_name = "DURATION", default_value = "5s")]
    #[arg(help_heading = LISTENERS)]
    pub grpc_keepalive_min_time: Duration,
    /// Interval between pings on an idle client connection; 0 disables them.
    #[arg(long, value_parser = zero_if_negative, value_name = "DURATION", default_value = "2h")]
    #[arg(help_heading = LISTENERS)]
    pub grpc_keepalive_interval: Duration,
    /// How long to wait for a client's ping response; 0 means no limit.
    #[arg(long, value_parser = zero_if_negative, value_name = "DURATION", default_value = "20s")]
    #[arg(help_heading = LISTENERS)]
    pub grpc_keepalive_timeout: Duration,

    /// Members of the cluster at this member's first start, as NAME=URL,NAME=URL with their peer
    /// URLs [default: only this member]
    #[arg(long, value_name = "LIST", default_value = "", help_heading = CLUSTER)]
    pub initial_cluster: String,
    /// What a member without data does: new (form a cluster) or existing (join a running one).
    #[arg(long, value_enum, value_name = "STATE", default_value = "new")]
    #[arg(help_heading = CLUSTER)]
    pub initial_cluster_state: ClusterState,
    /// Token used to derive the IDs of a new cluster and its members.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    #[arg(help_heading = CLUSTER)]
    pub initial_cluster_token: String,
    /// Milliseconds between the leader's heartbeats; must be the same on all members [default: 100]
    #[arg(long, value_name = "MS", value_parser = go_uint::<u64>, help_heading = CLUSTER)]
    pub heartbeat_interval: Option<u64>,
    /// Milliseconds without a leader before an election, from five heartbeat intervals to 50000;
    /// must be the same on all members [default: 1000]
    #[arg(long, value_name = "MS", value_parser = go_uint::<u64>, help_heading = CLUSTER)]
    pub election_timeout: Option<u64>,
    /// Reject membership changes that would cause a loss of quorum.
    #[arg(long, default_value = "true", help_heading = CLUSTER)]
    pub strict_reconfig_check: bool,
    /// Maximum number of learners in the cluster.
    #[arg(long, value_name = "N", value_parser = go_limit, default_value = "1")]
    #[arg(help_heading = CLUSTER)]
    pub max_learners: u32,
    /// Form a one-member cluster from this member's data, to recover from permanent loss of quorum.
    /// If that drops members, the revision jumps and the history is compacted. Use it for one start
    /// only.
    #[arg(long, help_heading = CLUSTER)]
    pub force_new_cluster: bool,
    /// Import etcd's data although some members cannot be asked whether they still run etcd.
    #[arg(long, help_heading = CLUSTER)]
    pub assume_etcd_stopped: bool,

    #[command(flatten, next_help_heading = DISCOVERY)]
    pub discovery: discovery::DiscoveryFlags,

    #[command(flatten, next_help_heading = CHECKS)]
    pub integrity: IntegrityFlags,
    /// Comma-separated NAME=true or NAME=false. These gates of etcd are obeyed, and off by default:
    /// InitialCorruptCheck, CompactHashCheck, LeaseCheckpoint, LeaseCheckpointPersist.
    #[arg(long, value_parser = Gates::parse, value_name = "GATES", default_value = "")]
    #[arg(help_heading = CHECKS)]
    pub feature_gates: Gates,

    #[command(flatten, next_help_heading = SECURITY)]
    pub client_tls: tls::ClientFlags,
    #[command(flatten, next_help_heading = SECURITY)]
    pub peer_tls: tls::PeerFlags,
    #[command(flatten, next_help_heading = SECURITY)]
    pub tls: tls::CommonFlags,
    /// Auth token type: simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=DURATION.
    /// If it is empty, nobody can log in.
    #[arg(long, value_name = "KIND", default_value = "simple")]
    #[arg(help_heading = SECURITY)]
    pub auth_token: String,
    /// Seconds that a simple token stays valid after its last use; 0 means 300.
    #[arg(long, value_name = "SECONDS", value_parser = go_limit, default_value = "300")]
    #[arg(help_heading = SECURITY)]
    pub auth_token_ttl: u32,
    /// bcrypt cost for new password hashes, 4 to 31; each step doubles the time.
    #[arg(long, value_name = "COST", value_parser = go_limit, default_value = "10")]
    #[arg(help_heading = SECURITY)]
    pub bcrypt_cost: u32,

    /// Minimum severity to log: debug, info, warn or error. etcd's dpanic, panic and fatal mean
    /// error.
    #[arg(long, value_name = "LEVEL", default_value = "info",
          value_parser = log_level, help_heading = LOGS)]
    pub log_level: Level,
    /// Log format: json (an object per line) or console (columns separated by tabs).
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "json")]
    #[arg(help_heading = LOGS)]
    pub log_format: LogFormat,
    /// Comma-separated log destinations: stderr, stdout or file paths [default: default, which
    /// means stderr]
    #[arg(long, value_name = "OUTPUTS", default_value = "default")]
    #[arg(help_heading = LOGS)]
    pub log_outputs: String,
    /// Rotate the log file; requires exactly one file in --log-outputs.
    #[arg(long, help_heading = LOGS)]
    pub enable_log_rotation: bool,
    /// Log rotation settings: maxsize (megabytes per file), maxbackups (old files to keep; 0 keeps
    /// all), maxage (days to keep them; 0 means forever) and compress. Rotated file names use UTC.
    #[arg(long, value_name = "JSON", default_value = ROTATION)]
    #[arg(help_heading = LOGS)]
    pub log_rotation_config_json: String,
    /// Log a warning if a write or range request takes this long in all; 0 disables the warning.
    #[arg(long, value_parser = zero_if_negative, value_name = "DURATION", default_value = "100ms")]
    #[arg(help_heading = LOGS)]
    pub warning_apply_duration: Duration,
    /// Log a warning if any request other than a stream takes this long; 0 means 300ms.
    #[arg(long, value_parser = zero_if_negative, value_name = "DURATION", default_value = "300ms")]
    #[arg(help_heading = LOGS)]
    pub warning_unary_request_duration: Duration,
    /// Detail of /metrics: basic, or extensive to add the latency of every RPC.
    #[arg(long, value_name = "LEVEL", default_value = "basic")]
    #[arg(help_heading = LOGS)]
    pub metrics: String,
}

/// As in Go, a boolean flag takes a value, and the help omits a default that is empty, or that the
/// text states itself.
fn as_in_go(arg: Arg) -> Arg {
    let default = arg.get_default_values().first().cloned();
    let help = arg.get_help().map(ToString::to_string);
    let is_stated = help.is_some_and(|help| help.contains("[default: "));
    match arg.get_action() {
        ArgAction::SetTrue => arg
            .action(ArgAction::Set)
            .value_parser(go_bool)
            .value_name("BOOL")
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value(default.unwrap_or("false".into())),
        _ => arg.hide_default_value(is_stated || default.is_some_and(|it| it.is_empty())),
    }
}

fn up_to_1024(text: &str) -> Result<u16, String> {
    match go_uint::<u16>(text)? {
        n @ 1..=1024 => Ok(n),
        _ => Err("give 1 to 1024".to_owned()),
    }
}

/// Parses a level case-insensitively, as etcd does. `dpanic`, `panic` and `fatal` map to error.
fn log_level(text: &str) -> Result<Level, String> {
    Ok(match text.to_ascii_lowercase().as_str() {
        "debug" => Level::DEBUG,
        "info" | "" => Level::INFO,
        "warn" | "warning" => Level::WARN,
        "error" | "dpanic" | "panic" | "fatal" => Level::ERROR,
        _ => return Err("give debug, info, warn, error, dpanic, panic or fatal".to_owned()),
    })
}

const _: () = assert!(engine::limits::SHARDS_MAX == 1024);
const _: () = assert!(engine::limits::TXN_OPS_DEFAULT == 128);
const _: () = assert!(engine::limits::REQUEST_BYTES_DEFAULT == 1_572_864);
