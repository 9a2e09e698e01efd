//! Validates flags against each other and builds a [`Config`]. Called once, by
//! [`parse`](super::parse).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::span;
use engine::group::types::Peer;
use engine::ids::{ClusterId, MemberId};
use engine::limits;
use tuning::Raft;

use super::auth::AuthConfig;
use super::discovery::Discovery;
use super::flags::{Flags, PEER_URL};
use super::identity::{self, InitialCluster};
use super::settings::Settings;
use super::tls::TlsConfig;
use super::urls::{self, Url};
use super::{AutoCompaction, Config, LogConfig, LogOutput, Rotation, default_host};
use crate::store_dir;
use crate::store_dir::State;

/// A larger quota logs a warning, as in etcd.
const QUOTA_BYTES_ADVISED: i64 = 8 << 30;
/// A value and its surrounding fields must fit in one log entry.
const REQUEST_BYTES_MAX: u64 = limits::REQUEST_BYTES_MAX as u64;
/// etcd's default client URL.
pub const CLIENT_URL: &str = "http://localhost:2379";
/// What 0 means for `--watch-progress-notify-interval` and `--warning-unary-request-duration`.
const PROGRESS_DEFAULT: Duration = Duration::from_secs(600);
const SLOW_REQUEST_DEFAULT: Duration = Duration::from_millis(300);
/// etcd's minimum interval between watch progress notifications.
const PROGRESS_MIN: Duration = Duration::from_millis(100);

pub fn check(mut flags: Flags, settings: Settings) -> Result<Config, String> {
    let mut notes = settings.notes.clone();
    let explain = |name: &str, why: String| format!("{}: {why}", settings.origin(name));
    if flags.name.is_empty() {
        return Err(explain("name", "must not be empty".to_owned()));
    }
    let (data_dir, wal_dir) = directories(&flags, &mut notes)?;
    let (listen_client_urls, advertise_client_urls) = client_urls(&flags)?;
    let [listen_http_urls, listen_metrics_urls] = other_urls(&flags, &settings)?;
    check_listeners(&[
        ("--listen-client-urls", &listen_client_urls),
        ("--listen-client-http-urls", &listen_http_urls),
        ("--listen-metrics-urls", &listen_metrics_urls),
        ("--listen-peer-urls", &flags.listen_peer_urls),
    ])?;
    let clients: Vec<&Url> = listen_client_urls.iter().chain(&listen_http_urls).collect();
    let urls = [clients, listen_metrics_urls.iter().collect()];
    let client_tls = client_tls(&flags, &data_dir, urls, &mut notes)?;
    let peer_tls = peer_tls(&flags, &data_dir, &mut notes)?;
    let auth = AuthConfig::new(&flags, &mut notes);
    let auth = auth.map_err(|why| explain("auth-token", why))?;
    let discovery = flags.discovery.check(&flags.initial_cluster)?;
    if let Some(Discovery::Registry(registry)) = &discovery {
        flags.initial_cluster_token.clone_from(&registry.token);
    }
    let initial_cluster = first_cluster(&mut flags, &settings, &data_dir, &mut notes)?;
    let timing = timing(&flags)?;
    check_sizes(&mut flags, &mut notes)?;
    let profile = flags.tuning_profile.as_deref().map(|which| {
        tuning::Profile::load_with(which, |path| crate::reexec::read_settings_text(path))
    });
    let tuning = profile.transpose();
    let tuning = tuning.map_err(|error| explain("tuning-profile", error.to_string()))?;
    let log = log(&flags, explain)?;
    let auto_compaction = auto_compaction(
        &flags.auto_compaction_mode,
        &flags.auto_compaction_retention,
        &mut notes,
    )
    .map_err(|why| explain("auto-compaction-retention", why))?;
    normalize_limits(&mut flags);
    let mut config = Config {
        member_id: MemberId(0),
        others: BTreeMap::new(),
        learners: BTreeSet::new(),
        cluster_id: ClusterId(0),
        discovery,
        data_dir,
        wal_dir,
        listen_client_urls,
        advertise_client_urls,
        listen_http_urls,
        listen_metrics_urls,
        client_tls,
        peer_tls,
        auth,
        initial_cluster,
        quota_bytes: quota_bytes(&flags),
        timing,
        auto_compaction,
        log,
        tuning,
        etcd_member_id: None,
        flags,
        notes,
    };
    config.derive_ids();
    Ok(config)
}

impl Config {
    /// Sets the initial members of a new cluster and recomputes the IDs. `cluster` must list this
    /// member's name with URLs that resolve to it.
    pub fn begin_with(&mut self, cluster: InitialCluster) {
        if let Some(urls) = cluster.urls_of(&self.flags.name) {
            self.flags.initial_advertise_peer_urls = urls.to_vec();
        }
        self.initial_cluster = cluster;
        self.derive_ids();
    }

    fn derive_ids(&mut self) {
        let (flags, cluster) = (&self.flags, &self.initial_cluster);
        let token = &flags.initial_cluster_token;
        self.member_id = identity::member_id(&flags.initial_advertise_peer_urls, token);
        self.others = others(cluster, &flags.name, token);
        self.cluster_id = cluster.cluster_id(token);
    }
}

/// As in etcd, 0 stands for the default, and a negative size for no quota.
fn quota_bytes(flags: &Flags) -> Option<u64> {
    match flags.quota_backend_bytes {
        0 => Some(limits::QUOTA_BYTES_DEFAULT),
        bytes => u64::try_from(bytes).ok(),
    }
}

/// As in etcd, treats 0 as the default and enforces the minimum progress interval.
fn normalize_limits(flags: &mut Flags) {
    if flags.max_concurrent_streams == 0 {
        flags.max_concurrent_streams = u32::MAX;
    }
    let interval = &mut flags.watch_progress_notify_interval;
    *interval = match *interval {
        Duration::ZERO => PROGRESS_DEFAULT,
        interval => interval.max(PROGRESS_MIN),
    };
    if flags.warning_unary_request_duration.is_zero() {
        flags.warning_unary_request_duration = SLOW_REQUEST_DEFAULT;
    }
}

/// The data and WAL directories as absolute paths, which the executors require.
fn directories(
    flags: &Flags,
    notes: &mut Vec<String>,
) -> Result<(PathBuf, Option<PathBuf>), String> {
    let absolute = |path: &Path| {
        std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let own = format!("{}.stoa", flags.name);
    let of_etcd = format!("{}.etcd", flags.name);
    let exists = |dir: &str| Path::new(dir).exists();
    let dir = match flags.data_dir.as_str() {
        // Use the default directory of an etcd that ran here without `--data-dir`.
        "" if exists(&of_etcd) && !exists(&own) => &of_etcd,
        // The unit runs in its default data directory, whose variable a configuration file hides.
        "" if !exists(&own)
            && State::of(Path::new("."), None)
                .is_ok_and(|it| it.has_store() || it == State::Imported) =>
        {
            "."
        }
        "" => {
            if exists(&of_etcd) {
                notes.push(format!(
                    "using data directory {own}; ignoring {of_etcd} unless --data-dir names it"
                ));
            }
            &own
        }
        dir => dir,
    };
    let data_dir = absolute(Path::new(dir))?;
    let wal_dir = match flags.wal_dir.as_str() {
        "" => None,
        dir => Some(absolute(Path::new(dir))?),
    };
    if wal_dir.as_ref() == Some(&data_dir) {
        return Err(
            "--wal-dir is the data directory; leave it out or name another directory".to_owned(),
        );
    }
    let wal_dir = wal_dir.filter(|wal| !store_dir::is_default_wal(&data_dir, wal));
    Ok((data_dir, wal_dir))
}

/// The listen and advertise URLs. As in etcd, setting the former requires setting the latter.
fn client_urls(flags: &Flags) -> Result<(Vec<Url>, Vec<Url>), String> {
    let default = || urls::parse_list(CLIENT_URL).expect("the default client URL is well formed");
    match (&flags.listen_client_urls, &flags.advertise_client_urls) {
        (Some(_), None) => {
            Err("--advertise-client-urls is required when --listen-client-urls is set".to_owned())
        }
        (listen, advertise) => {
            let listen = listen.clone().unwrap_or_else(default);
            let advertise = advertise.clone().unwrap_or_else(default);
            let replacement = default_host::replacement(&advertise, CLIENT_URL, &listen);
            Ok((listen, replacement.unwrap_or(advertise)))
        }
    }
}

/// The TLS config of the client and metrics listeners. `None` if none of them uses TLS.
fn client_tls(
    flags: &Flags,
    data_dir: &Path,
    [clients, pages]: [Vec<&Url>; 2],
    notes: &mut Vec<String>,
) -> Result<Option<TlsConfig>, String> {
    let found = flags.client_tls.check(&flags.tls, data_dir)?;
    let mut urls = clients.iter().chain(&pages).copied();
    match (&found, urls.find(|url| url.is_tls())) {
        // Both messages start with etcd's wording.
        (None, Some(url)) => Err(match pages.contains(&url) {
            true => format!(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure \
                 url {url}; or give --auto-tls"
            ),
            false => format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with \
                 HTTPS scheme; or give --auto-tls"
            ),
        }),
        (_, None) => {
            if found.is_some() {
                notes
                    .push("--cert-file and --key-file are not used: no URL is https://".to_owned());
            }
            Ok(None)
        }
        (Some(tls), Some(_)) if tls.is_auto_with_checks() && tls.trusted_ca.is_none() => Err(
            "--auto-tls makes no CA that could vouch for clients; give --trusted-ca-file, or \
             remove --client-cert-auth, --client-crl-file and the allowed names"
                .to_owned(),
        ),
        (Some(tls), Some(_)) => {
            // A plain metrics URL gives no access to the store, and kubeadm always sets one.
            let plain = clients.iter().find(|url| !url.is_tls());
            if let (true, Some(url)) = (tls.asks_for_cert, plain) {
                notes.push(format!(
                    "{url} does not use TLS, so client certificates are not checked there"
                ));
            }
            Ok(found)
        }
    }
}

/// The HTTP-only client URLs and the metrics URLs. Either list may be empty.
fn other_urls(flags: &Flags, settings: &Settings) -> Result<[Vec<Url>; 2], String> {
    let urls = |name: &str, text: &str| match text {
        "" => Ok(Vec::new()),
        text => urls::parse_list(text).map_err(|why| format!("{}: {why}", settings.origin(name))),
    };
    Ok([
        urls("listen-client-http-urls", &flags.listen_client_http_urls)?,
        urls("listen-metrics-urls", &flags.listen_metrics_urls)?,
    ])
}

/// The TLS config for peer connections, if any.
fn peer_tls(
    flags: &Flags,
    data_dir: &Path,
    notes: &mut Vec<String>,
) -> Result<Option<TlsConfig>, String> {
    let found = flags.peer_tls.check(&flags.tls, data_dir)?;
    let listened = flags.listen_peer_urls.iter();
    let mut all = listened.chain(&flags.initial_advertise_peer_urls);
    match (&found, all.find(|url| url.is_tls())) {
        (None, Some(url)) => Err(format!(
            "{url} requires TLS: set --peer-cert-file and --peer-key-file, or --peer-auto-tls"
        )),
        (Some(_), None) => {
            notes.push(
                "no peer URL of this member is https://; its peer certificate is used only to \
                 connect to https:// peers"
                    .to_owned(),
            );
            // Do not generate a self-signed certificate just for outgoing connections.
            Ok(found.filter(|tls| tls.own_years.is_none()))
        }
        (Some(tls), Some(_)) if tls.is_auto_with_checks() => Err(
            "members cannot verify the self-signed certificates of --peer-auto-tls; give \
             --peer-cert-file and --peer-key-file, or remove --peer-client-cert-auth, \
             --peer-trusted-ca-file, --peer-crl-file and the allowed names"
                .to_owned(),
        ),
        _ => Ok(found),
    }
}

/// Checks that listen addresses are valid and distinct. One flag may use an address for both TLS
/// and plain HTTP. Port 0 picks any free port and never conflicts.
fn check_listeners(all: &[(&'static str, &[Url])]) -> Result<(), String> {
    let all = all
        .iter()
        .flat_map(|(flag, urls)| urls.iter().map(|url| (*flag, url)));
    let mut taken: BTreeMap<String, (&str, bool)> = BTreeMap::new();
    for (flag, url) in all {
        if url.socket().is_none() {
            url.bind_addr().map_err(|why| format!("{flag}: {why}"))?;
        }
        let Some(address) = url.place() else { continue };
        let other = taken.insert(address.clone(), (flag, url.is_tls()));
        let shares = flag != "--listen-peer-urls" && other == Some((flag, !url.is_tls()));
        if let Some((other, _)) = other.filter(|_| !shares) {
            return Err(format!(
                "{flag}: {address} is already used by {other}; give each its own port"
            ));
        }
    }
    Ok(())
}

/// Like [`cluster`], but if data already exists errors are only warnings, as in etcd. Replaces the
/// advertised peer URLs with those listed for this member.
fn first_cluster(
    flags: &mut Flags,
    settings: &Settings,
    data_dir: &Path,
    notes: &mut Vec<String>,
) -> Result<InitialCluster, String> {
    let advertised = &flags.initial_advertise_peer_urls;
    let replacement = default_host::replacement(advertised, PEER_URL, &flags.listen_peer_urls);
    if let Some(urls) = replacement.filter(|_| flags.initial_cluster.is_empty()) {
        flags.initial_advertise_peer_urls = urls;
    }
    let found = cluster(flags, settings).or_else(|why| {
        if State::of(data_dir, None).is_ok_and(|it| !it.has_store() && !it.is_etcd_member()) {
            return Err(why);
        }
        notes.push(format!(
            "{why}. Ignoring this error and using the stored membership"
        ));
        let urls = &flags.initial_advertise_peer_urls;
        Ok(InitialCluster::single(&flags.name, urls))
    })?;
    // IDs derive from the listed URLs, which may use a host name where the flag has an address.
    // If that name does not resolve yet, `discovery::find` waits for it and replaces them.
    let checked = identity::check_self(&found, &flags.name, &flags.initial_advertise_peer_urls);
    if let Some(urls) = found.urls_of(&flags.name).filter(|_| checked.is_ok()) {
        flags.initial_advertise_peer_urls = urls.to_vec();
    }
    Ok(found)
}

/// The initial members, including this one. Without `--initial-cluster`, only this member.
fn cluster(flags: &Flags, settings: &Settings) -> Result<InitialCluster, String> {
    if flags.initial_cluster.is_empty() {
        // Going on alone would give each member a cluster of its own.
        if let Some(origin) = &settings.v2_discovery {
            return Err(format!(
                "{origin}: v2 discovery is not supported; replace it with --initial-cluster or \
                 --discovery-endpoints"
            ));
        }
        return Ok(InitialCluster::single(
            &flags.name,
            &flags.initial_advertise_peer_urls,
        ));
    }
    let origin = settings.origin("initial-cluster");
    let cluster =
        InitialCluster::parse(&flags.initial_cluster).map_err(|why| format!("{origin}: {why}"))?;
    identity::try_check_self(&cluster, &flags.name, &flags.initial_advertise_peer_urls)?;
    Ok(cluster)
}

/// All members except `name`. Each publishes its own client URLs later.
fn others(cluster: &InitialCluster, name: &str, token: &str) -> BTreeMap<MemberId, Peer> {
    let peer = |(id, name, urls): (MemberId, &str, &[Url])| {
        let peer = Peer {
            name: name.to_owned(),
            peer_urls: urls.iter().map(|url| url.as_str().to_owned()).collect(),
            client_urls: Vec::new(),
            level: 0,
        };
        (id, peer)
    };
    cluster.others(name, token).map(peer).collect()
}

/// Raft timing from the flags, or `None` if neither is set. An unset one takes etcd's default.
fn timing(flags: &Flags) -> Result<Option<Raft>, String> {
    let given = (flags.heartbeat_interval, flags.election_timeout);
    if given == (None, None) {
        return Ok(None);
    }
    let default = Raft::default();
    let heartbeat = given.0.unwrap_or(default.heartbeat_interval_ms);
    let election = given.1.unwrap_or(default.election_timeout_ms);
    if heartbeat == 0 {
        return Err("--heartbeat-interval is 0; it must be at least 1 ms".to_owned());
    }
    if election > Raft::ELECTION_MS_MAX {
        return Err(format!(
            "--election-timeout is {election} ms; give at most {}",
            Raft::ELECTION_MS_MAX
        ));
    }
    if election < heartbeat.saturating_mul(5) {
        return Err(format!(
            "--election-timeout is {election} ms; it has to be at least 5 times \
             --heartbeat-interval ({heartbeat} ms)"
        ));
    }
    Ok(Some(Raft {
        heartbeat_interval_ms: heartbeat,
        election_timeout_ms: election,
    }))
}

fn check_sizes(flags: &mut Flags, notes: &mut Vec<String>) -> Result<(), String> {
    if flags.max_request_bytes == 0 {
        return Err(format!(
            "--max-request-bytes is 0; give 1 to {REQUEST_BYTES_MAX}"
        ));
    }
    if flags.max_request_bytes > REQUEST_BYTES_MAX {
        notes.push(format!(
            "--max-request-bytes={} is over Stoa's limit; requests of more than \
             {REQUEST_BYTES_MAX} bytes are refused",
            flags.max_request_bytes
        ));
        flags.max_request_bytes = REQUEST_BYTES_MAX;
    }
    if flags.quota_backend_bytes > QUOTA_BYTES_ADVISED {
        notes.push(format!(
            "--quota-backend-bytes={} is over the 8 GiB that etcd advises",
            flags.quota_backend_bytes
        ));
    }
    Ok(())
}

/// Parses the retention for `mode`. As in etcd, a bare number means hours in periodic mode, and a
/// duration keeps a revision for each of its nanoseconds in revision mode.
fn auto_compaction(
    mode: &str,
    retention: &str,
    notes: &mut Vec<String>,
) -> Result<AutoCompaction, String> {
    let number = retention.parse::<i64>().ok().filter(|it| *it >= 0);
    match (mode, number) {
        _ if retention.is_empty() => Ok(AutoCompaction::Off),
        (_, Some(0)) => Ok(AutoCompaction::Off),
        ("revision", Some(count)) => Ok(AutoCompaction::Revision(count)),
        ("revision", None) => {
            let count = span::parse(retention)
                .map_err(|_| format!("{retention:?} is not a number of revisions (mode revision)"))?
                .as_nanos();
            if count == 0 {
                return Ok(AutoCompaction::Off);
            }
            notes.push(format!(
                "--auto-compaction-retention={retention} keeps {count} revisions in mode revision, \
                 as in etcd; to keep that much time, give --auto-compaction-mode=periodic"
            ));
            let count = count.try_into().expect("a duration has under 2^63 ns");
            Ok(AutoCompaction::Revision(count))
        }
        (_, Some(hours)) => Ok(AutoCompaction::Periodic(Duration::from_secs(
            hours.unsigned_abs().min(u32::MAX.into()) * 3600,
        ))),
        (_, None) => match span::parse(retention)? {
            Duration::ZERO => Ok(AutoCompaction::Off),
            time => Ok(AutoCompaction::Periodic(time)),
        },
    }
}

fn log(flags: &Flags, explain: impl Fn(&str, String) -> String) -> Result<LogConfig, String> {
    let outputs = log_outputs(&flags.log_outputs).map_err(|why| explain("log-outputs", why))?;
    let rotation = rotation(flags, &outputs);
    Ok(LogConfig {
        level: flags.log_level,
        format: flags.log_format,
        rotation: rotation.map_err(|why| explain("enable-log-rotation", why))?,
        outputs,
    })
}

fn rotation(flags: &Flags, outputs: &[LogOutput]) -> Result<Option<Rotation>, String> {
    if !flags.enable_log_rotation {
        return Ok(None);
    }
    let files = outputs.iter().filter(|it| matches!(it, LogOutput::File(_)));
    if files.count() != 1 {
        return Err("give exactly one file in --log-outputs".to_owned());
    }
    let read = serde_json::from_str(&flags.log_rotation_config_json);
    read.map(Some)
        .map_err(|error| format!("--log-rotation-config-json: {error}"))
}

fn log_outputs(text: &str) -> Result<Vec<LogOutput>, String> {
    let mut outputs = Vec::new();
    for part in text.split(',').map(str::trim) {
        let output = match part {
            "" => return Err("an output is empty; give stderr, stdout or a file".to_owned()),
            "default" if text.trim() != "default" => {
                return Err(
                    "default cannot be combined with other outputs; write stderr instead"
                        .to_owned(),
                );
            }
            // journald captures stderr.
            "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            file => LogOutput::File(PathBuf::from(file)),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    Ok(outputs)
}
