//! The configuration: flags and environment, parsed once into checked types. `main.rs` calls
//! [`parse`]; everything else gets the parts of [`Config`] it needs.

mod argv;
pub mod auth;
mod check;
mod default_host;
pub mod discovery;
pub mod file;
pub mod flags;
mod gates;
pub mod identity;
mod integrity;
mod kind;
pub mod known;
pub mod number;
mod old;
pub mod secrets;
mod settings;
mod suspect;
pub mod tls;
pub mod urls;
pub mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, ValueEnum};
use client::without_userinfo;
use engine::group::Timing;
use engine::group::types::Peer;
use engine::ids::{ClusterId, MemberId};
pub use flags::Flags;
pub use gates::Gates;
pub use identity::InitialCluster;
pub use urls::{Destination, Url};

pub use crate::log::settings::{LogConfig, LogFormat, LogOutput, Rotation};

#[derive(Debug)]
pub enum Parsed {
    /// Print this text and exit, for `--help`.
    Print(String),
    /// Print [`version::page`] and exit. Only the binary knows its commit.
    Version,
    Run(Box<Config>),
}

/// A validated configuration: the raw flags and the values derived from them.
#[derive(Clone, Debug)]
pub struct Config {
    pub flags: Flags,
    /// An absolute path.
    pub data_dir: PathBuf,
    /// Absolute path of the WAL directory, if separate from the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Every listen URL, here and below, has a [`Url::bind_addr`] or a [`Url::socket`].
    pub listen_client_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    /// HTTP-only listeners. If empty, the client URLs serve both HTTP and gRPC.
    pub listen_http_urls: Vec<Url>,
    pub listen_metrics_urls: Vec<Url>,
    /// TLS for the client and metrics listeners, if any of them uses it.
    pub client_tls: Option<tls::TlsConfig>,
    /// TLS for connections on `https://` peer URLs.
    pub peer_tls: Option<tls::TlsConfig>,
    pub auth: auth::AuthConfig,
    /// The members of a new cluster, including this one.
    pub initial_cluster: InitialCluster,
    pub member_id: MemberId,
    /// The ID with which a member joins that was too far behind to import etcd's data.
    pub etcd_member_id: Option<MemberId>,
    /// The other initial members, by ID.
    pub others: BTreeMap<MemberId, Peer>,
    /// The initial members that are learners, possibly including this one.
    pub learners: BTreeSet<MemberId>,
    /// How to discover a new cluster's members. `None` if the flags list them.
    pub discovery: Option<discovery::Discovery>,
    /// The ID for a new cluster, derived as in etcd.
    pub cluster_id: ClusterId,
    /// Data size at which writes are rejected. `None` means no limit.
    pub quota_bytes: Option<u64>,
    /// `None` if neither timing flag is set, in which case etcd's defaults apply.
    pub timing: Option<tuning::Raft>,
    pub auto_compaction: AutoCompaction,
    pub log: LogConfig,
    /// The disk tuning profile. `None` means it is chosen by a probe.
    pub tuning: Option<tuning::Profile>,
    /// Warnings to log at startup, such as for settings that have no effect.
    pub notes: Vec<String>,
}

impl Config {
    /// Whether the configuration names other members.
    pub fn is_cluster(&self) -> bool {
        self.initial_cluster.members() > 1
    }

    /// Whether other members or a peer listen URL other than the default are configured. The peer
    /// port must then be free at startup. A standalone node can start with the default port taken.
    pub fn expects_members(&self) -> bool {
        let mut listened = self.flags.listen_peer_urls.iter();
        self.is_cluster() || listened.any(|url| url.as_str() != flags::PEER_URL)
    }

    /// Timing from the flags or etcd's defaults. The tuning profile is ignored: all members need
    /// the same timing regardless of their disks, and a standalone node may gain members later.
    pub fn raft_timing(&self) -> Timing {
        let raft = self.timing.unwrap_or_default();
        Timing {
            heartbeat_ms: raft.heartbeat_interval_ms,
            election_ms: raft.election_timeout_ms,
        }
    }
}

// The variants of the next three enums avoid doc comments, which would show up in `--help`.

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PinCores {
    // Pin only if no other process may use the CPUs.
    Auto,
    // Always pin. Requires enough CPUs.
    Always,
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClusterState {
    // Bootstrap the cluster if the data directory is empty.
    New,
    // Join or rejoin an existing cluster.
    Existing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    Periodic(Duration),
    /// Keep this many revisions; positive.
    Revision(i64),
}

/// Parses the command line (without the program name) and the environment. An error is one line
/// that names the flag or variable and how to fix it. No error or note has a password.
pub fn parse(
    args: &[String],
    env: impl Iterator<Item = (String, String)>,
) -> Result<Parsed, String> {
    let mut parsed = read(args, env).map_err(|why| without_userinfo(&why))?;
    if let Parsed::Run(config) = &mut parsed {
        (config.notes.iter_mut()).for_each(|note| *note = without_userinfo(note));
    }
    Ok(parsed)
}

fn read(args: &[String], env: impl Iterator<Item = (String, String)>) -> Result<Parsed, String> {
    let mut settings = match argv::read(args, env)? {
        argv::Request::Help => {
            let page = Flags::command().render_long_help();
            return Ok(Parsed::Print(page.to_string()));
        }
        argv::Request::Version => return Ok(Parsed::Version),
        argv::Request::Run(settings) => settings,
        argv::Request::File(path, note) => {
            let bytes = crate::reexec::read_settings(&path);
            let bytes = bytes.map_err(|error| format!("--config-file: {path}: {error}"))?;
            let mut settings = file::read(&path, &bytes)?;
            settings.notes.splice(0..0, note);
            settings
        }
    };
    let flags = Flags::command()
        .mut_args(|arg| file::with_listed_names(arg, &settings))
        .try_get_matches_from(settings.to_argv())
        .and_then(|matches| Flags::from_arg_matches(&matches))
        .map_err(|error| one_line(&error, &settings))?;
    settings.notes.extend(flags.feature_gates.notes());
    check::check(flags, settings).map(|config| Parsed::Run(Box::new(config)))
}

/// Reduces clap's error to one line, without the usage text.
fn one_line(error: &clap::Error, settings: &settings::Settings) -> String {
    use clap::error::{ContextKind, ContextValue};
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        Some(ContextValue::Strings(texts)) => Some(texts.join(", ")),
        _ => None,
    };
    let Some(arg) = text(ContextKind::InvalidArg) else {
        let text = error.to_string();
        return text.lines().next().unwrap_or("bad flags").to_owned();
    };
    let name = arg.trim_start_matches('-').split([' ', '=', '[']).next();
    let origin = settings.origin(name.unwrap_or_default());
    let value = text(ContextKind::InvalidValue).unwrap_or_default();
    let source = std::error::Error::source(error);
    let why = match (source, text(ContextKind::ValidValue)) {
        (Some(source), _) => source.to_string(),
        (None, Some(valid)) => format!("{value:?} is not one of {valid}"),
        (None, None) => format!("invalid value {value:?}"),
    };
    match why.contains(&format!("{value:?}")) || value.is_empty() {
        true => format!("{origin}: {why}"),
        false => format!("{origin}: {value:?}: {why}"),
    }
}

#[cfg(test)]
pub(crate) mod tests;
