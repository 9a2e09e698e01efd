//! The flags this server takes, with etcd's names, defaults and meaning. `argv.rs` turns command
//! line and environment into the form clap reads here; `check.rs` turns the result into a
//! [`Config`](super::Config).

use std::time::Duration;

use clap::{Arg, ArgAction, Parser};
use client::span;
use runtime::executor::Runtime;
use tracing::Level;

use super::gates::Gates;
use super::integrity::IntegrityFlags;
use super::number::{go_bool, go_int, go_uint};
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

{all-args}{after-help}";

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
                  --pre-vote=false is accepted and has no effect: pre-vote is always on.\n\
                  --version prints the versions, and --help prints this page."
)]
pub struct Flags {
    /// YAML config file in etcd's format. If set, other flags and environment variables are
    /// ignored.
    #[arg(long, value_name = "FILE", default_value = "")]
    pub config_file: String,
    /// Name of this member.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Data directory [default: NAME.stoa, or NAME.etcd if only that exists]
    #[arg(long, default_value = "")]
    pub data_dir: String,
    /// Directory for the write-ahead log, if separate from the data directory.
    #[arg(long, default_value = "")]
    pub wal_dir: String,
    /// Comma-separated URLs to listen on for clients; hosts must be IP addresses or localhost.
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS")]
    pub listen_client_urls: Option<Urls>,
    /// Client URLs to advertise to other members and to clients.
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS")]
    pub advertise_client_urls: Option<Urls>,
    /// URLs to listen on for peer traffic.
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS", default_value = PEER_URL)]
    pub listen_peer_urls: Urls,
    /// Peer URLs to advertise to the other members.
    #[arg(long, value_parser = urls::parse_list, value_name = "URLS",
          default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: Urls,
    #[command(flatten)]
    pub client_tls: tls::ClientFlags,
    #[command(flatten)]
    pub peer_tls: tls::PeerFlags,
    #[command(flatten)]
    pub tls: tls::CommonFlags,
    /// Auth token type: simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=DURATION.
    /// If it is empty, nobody can log in.
    #[arg(long, value_name = "KIND", default_value = "simple")]
    pub auth_token: String,
    /// Seconds that a simple token stays valid after its last use.
    #[arg(long, value_name = "SECONDS", value_parser = go_uint::<u32>, default_value = "300")]
    pub auth_token_ttl: u32,
    /// bcrypt cost for new password hashes, 4 to 31; each step doubles the time.
    #[arg(long, value_name = "COST", value_parser = go_uint::<u32>, default_value = "10")]
    pub bcrypt_cost: u32,
    /// URLs to listen on for HTTP clients. If set, --listen-client-urls serves only gRPC.
    #[arg(long, value_name = "URLS", default_value = "")]
    pub listen_client_http_urls: String,
    /// Additional URLs that serve /metrics, /health and similar endpoints.
    #[arg(long, value_name = "URLS", default_value = "")]
    pub listen_metrics_urls: String,
    /// Detail of /metrics: basic, or extensive to add the latency of every RPC.
    #[arg(long, value_name = "LEVEL", default_value = "basic")]
    pub metrics: String,
    /// Allowed CORS origins: * (all) or comma-separated URLs.
    #[arg(long, value_parser = urls::parse_origins, value_name = "ORIGINS", default_value = "*")]
    pub cors: Origins,
    /// Allowed values of the Host header: * (all) or comma-separated host names.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', default_value = "*")]
    pub host_whitelist: Vec<String>,
    /// Serve the etcd API as JSON under /v3/.
    #[arg(long, default_value = "true")]
    pub enable_grpc_gateway: bool,
    /// Members of the new cluster, as NAME=URL,NAME=URL [default: only this member]
    #[arg(long, default_value = "")]
    pub initial_cluster: String,
    /// Whether the cluster is new or existing.
    #[arg(long, value_enum, value_name = "STATE", default_value = "new")]
    pub initial_cluster_state: ClusterState,
    /// Token used to derive the IDs of a new cluster and its members.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    #[command(flatten)]
    pub discovery: discovery::DiscoveryFlags,
    /// Reject membership changes that would cause a loss of quorum.
    #[arg(long, default_value = "true")]
    pub strict_reconfig_check: bool,
    /// Maximum number of learners in the cluster.
    #[arg(long, value_name = "N", value_parser = go_uint::<u32>, default_value = "1")]
    pub max_learners: u32,
    /// Form a one-member cluster from this member's data, to recover from permanent loss of quorum.
    #[arg(long)]
    pub force_new_cluster: bool,
    /// Import etcd's data although some members cannot be asked whether they still run etcd.
    #[arg(long)]
    pub assume_etcd_stopped: bool,
    /// Data size in bytes at which writes are rejected; 0 means 2 GiB, negative means no limit.
    #[arg(long, value_name = "BYTES", value_parser = go_int::<i64>, default_value = "0")]
    pub quota_backend_bytes: i64,
    /// Maximum number of operations in a transaction.
    #[arg(long, value_name = "N", value_parser = go_uint::<u32>, default_value = "128")]
    pub max_txn_ops: u32,
    /// Maximum request size in bytes.
    #[arg(long, value_name = "BYTES", value_parser = go_uint::<u64>, default_value = "1572864")]
    pub max_request_bytes: u64,
    /// Maximum concurrent streams per client connection.
    #[arg(long, value_name = "N", value_parser = go_uint::<u32>, default_value = "4294967295")]
    pub max_concurrent_streams: u32,
    /// Milliseconds between heartbeats [default: 100].
    #[arg(long, value_name = "MS", value_parser = go_uint::<u64>)]
    pub heartbeat_interval: Option<u64>,
    /// Milliseconds without a leader before an election [default: 1000].
    #[arg(long, value_name = "MS", value_parser = go_uint::<u64>)]
    pub election_timeout: Option<u64>,
    /// Interval between progress notifications on an idle watch.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "10m")]
    pub watch_progress_notify_interval: Duration,
    /// Log a warning if applying a change takes longer than this.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "100ms")]
    pub warning_apply_duration: Duration,
    /// Log a warning if a unary request takes longer than this.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "300ms")]
    pub warning_unary_request_duration: Duration,
    /// Minimum interval between client pings; clients that ping more often are disconnected.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "5s")]
    pub grpc_keepalive_min_time: Duration,
    /// Interval between pings on an idle client connection; 0 disables them.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "2h")]
    pub grpc_keepalive_interval: Duration,
    /// How long to wait for a client's ping response; 0 means no limit.
    #[arg(long, value_parser = span::parse, value_name = "DURATION", default_value = "20s")]
    pub grpc_keepalive_timeout: Duration,
    /// How to interpret --auto-compaction-retention: periodic (time) or revision.
    #[arg(long, value_parser = ["periodic", "revision"], value_name = "MODE",
          default_value = "periodic")]
    pub auto_compaction_mode: String,
    /// History to keep: a duration such as 5m or a number of hours (periodic mode), or a number of
    /// revisions (revision mode); 0 keeps everything.
    #[arg(long, value_name = "RETENTION", default_value = "0")]
    pub auto_compaction_retention: String,
    #[command(flatten)]
    pub integrity: IntegrityFlags,
    /// Comma-separated NAME=true or NAME=false. These gates of etcd are obeyed, and off by default:
    /// InitialCorruptCheck, CompactHashCheck, LeaseCheckpoint, LeaseCheckpointPersist.
    #[arg(long, value_parser = Gates::parse, value_name = "GATES", default_value = "")]
    pub feature_gates: Gates,
    /// Minimum severity to log.
    #[arg(long, value_name = "LEVEL", default_value = "info",
          value_parser = log_level)]
    pub log_level: Level,
    /// Log format.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "json")]
    pub log_format: LogFormat,
    /// Comma-separated log destinations: stderr (default), stdout or file paths.
    #[arg(long, value_name = "OUTPUTS", default_value = "default")]
    pub log_outputs: String,
    /// Rotate the log file; requires exactly one file in --log-outputs.
    #[arg(long)]
    pub enable_log_rotation: bool,
    /// Log rotation settings: maxsize (megabytes), maxbackups (old files to keep), maxage (days to
    /// keep them) and compress. Rotated file names use UTC.
    #[arg(long, value_name = "JSON", default_value = ROTATION)]
    pub log_rotation_config_json: String,
    /// Shards in a new cluster, 1 to 1024 [default: half the executors of its smallest founder, at
    /// most 16]
    #[arg(long, value_name = "N", value_parser = up_to_1024)]
    pub shards: Option<u16>,
    /// Executor threads, 1 to 1024 [default: the physical cores available to this process, minus
    /// one if it has the whole host; at most 32]
    #[arg(long, value_name = "N", value_parser = up_to_1024)]
    pub cores: Option<u16>,
    /// Pin each executor thread to a CPU: auto (if the CPUs are exclusive to this process), always
    /// or never.
    #[arg(long, value_enum, value_name = "WHEN", default_value = "auto")]
    pub pin_cores: PinCores,
    /// What runs the tasks and does the I/O: glommio, uring, epoll, or auto (uring where the host
    /// allows io_uring, else epoll).
    #[arg(long, value_name = "NAME", default_value = "auto")]
    pub runtime: Runtime,
    /// Read cache size in bytes [default: a quarter of the memory available to this process, at
    /// most the quota]
    #[arg(long, value_name = "BYTES", value_parser = go_uint::<u64>)]
    pub page_cache_bytes: Option<u64>,
    /// Disk tuning profile: a built-in name or a file [default: chosen by probing the disk]
    #[arg(long, value_name = "PROFILE")]
    pub tuning_profile: Option<String>,
}

/// As in Go, a boolean flag takes a value, and the help omits an empty default.
fn as_in_go(arg: Arg) -> Arg {
    let default = arg.get_default_values().first().cloned();
    match arg.get_action() {
        ArgAction::SetTrue => arg
            .action(ArgAction::Set)
            .value_parser(go_bool)
            .value_name("BOOL")
            .default_value(default.unwrap_or("false".into())),
        _ => arg.hide_default_value(default.is_some_and(|it| it.is_empty())),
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
