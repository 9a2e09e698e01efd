//! Plays ever larger Kubernetes clusters against Stoa and etcd, until each misses an objective, and
//! reports what the members needed.

use std::process::Command;
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use loadgen::client::Options;
use loadgen::report::Table;
use serde_json::Value;
use testkit::cgroup::Cgroup;
use testkit::client::{Client, pb, run as wait};
use testkit::node;
use testkit::process::{Process, peak_of};
use testkit::target::{Kind, Launch, Target};

use crate::rationed::Disks;
use crate::side_by_side::tls::Tls;
use crate::{Failure, cache_bytes, disk_bytes, io_mb, markdown};

/// How long a killed leader stays down.
const OUTAGE: Duration = Duration::from_secs(10);

/// Finds the largest played Kubernetes cluster that each server holds, and prints Markdown.
#[derive(clap::Args)]
pub struct Args {
    /// The numbers of nodes to try, ascending; 10,000 take about 3 GB of disk for each member
    #[arg(long, value_delimiter = ',', default_value = "5000,10000,20000")]
    nodes: Vec<u32>,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=7))]
    members: u8,
    /// Stoa's shards
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    shards: u16,
    /// Stoa's executors [default: the server's]
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    executors: Option<u16>,
    /// Reads a second, and as many writes, that each member's disk allows; needs root
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    iops: Option<u32>,
    /// Each member's memory limit; needs root, and with --iops cgroup v1
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    memory_mib: Option<u32>,
    /// Gives etcd --memory-mlock, so that the kernel keeps its file in memory; needs root
    #[arg(long)]
    etcd_mlock: bool,
    /// Each member's quota
    #[arg(long, default_value_t = 1 << 20, value_parser = value_parser!(u32).range(1..))]
    quota_mib: u32,
    /// Size of a stored pod [default: the model's]
    #[arg(long)]
    pod_bytes: Option<u32>,
    /// Round trip between members, such as 20ms, added by a relay in front of each
    #[arg(long, value_parser = loadgen::span::parse)]
    distance: Option<Duration>,
    /// Uses mutual TLS for clients and peers
    #[arg(long)]
    tls: bool,
    /// Kills the leader as the first compaction begins, and starts it again 10 s later. Calls may
    /// then fail, if their retries meet the objectives
    #[arg(long)]
    kill_leader: bool,
    /// Measured time of each run
    #[arg(long, default_value = "60s", value_parser = crate::measured_time)]
    duration: Duration,
    #[arg(long, value_delimiter = ',', default_value = "stoa,etcd")]
    servers: Vec<Server>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Server {
    Stoa,
    Etcd,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let (mut rows, mut servers) = (Vec::new(), args.servers.clone());
    for nodes in &args.nodes {
        for server in servers.clone() {
            let (is_held, row) = measure(args, server, *nodes)?;
            servers.retain(|it| is_held || *it != server);
            eprintln!("{}", row.join(", "));
            rows.push(row);
        }
    }
    let columns = [
        "server",
        "nodes",
        "CPU of all, s",
        "peak memory of all, MB",
        "of one",
        "disk of one, MB",
        "read from it, MB",
        "cache of all at the end, MB",
        "objectives",
    ];
    print!("{}", markdown::table(&Table::new("", columns, rows)));
    Ok(())
}

/// The options to reach all `members` without TLS.
pub fn plain(members: &[Target]) -> Options {
    Options {
        endpoints: members.iter().map(Target::endpoint).collect(),
        ..Options::default()
    }
}

/// The command that plays a cluster of `nodes`.
pub fn player(options: &Options, nodes: u32, time: Duration) -> std::io::Result<Command> {
    let mut command = Command::new(node::loadgen()?);
    command.args(["kubernetes", "--endpoints", &options.endpoints.join(",")]);
    for (flag, file) in [
        ("cacert", &options.cacert),
        ("cert", &options.cert),
        ("key", &options.key),
    ] {
        command.args(file.iter().map(|it| format!("--{flag}={}", it.display())));
    }
    command.args([
        format!("--nodes={nodes}"),
        format!("--duration={}ms", time.as_millis()),
    ]);
    Ok(command)
}

/// The server's name, its stopped members and their certificates.
fn prepare(
    args: &Args,
    server: Server,
) -> Result<(&'static str, Vec<Target>, Option<Tls>), Failure> {
    let quota_bytes = u64::from(args.quota_mib) << 20;
    let mut flags = vec![format!("--quota-backend-bytes={quota_bytes}")];
    let (name, kind) = match server {
        Server::Stoa => {
            flags.push(format!("--shards={}", args.shards));
            flags.extend(args.executors.map(|count| format!("--cores={count}")));
            ("stoa", Kind::StoaByDefault)
        }
        Server::Etcd => {
            flags.extend(args.etcd_mlock.then(|| "--memory-mlock".to_owned()));
            ("etcd", Kind::EtcdAt(crate::find_etcd()?.path))
        }
    };
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let count = args.members.into();
    let launch = Launch {
        peer_delay: args.distance.map(|round_trip| round_trip / 2),
        ..Launch::bound()
    };
    if args.tls {
        let (members, tls) = Tls::prepare(&kind, count, &flags, launch)?;
        return Ok((name, members, Some(tls)));
    }
    let members = Target::prepare_cluster_as(&kind, count, &flags, &launch)?;
    Ok((name, members, None))
}

/// Returns the leader's place, and its CPU time and peak memory until it died. `None` if the play
/// ended before its first compaction.
fn kill_leader(
    members: &mut [Target],
    player: &mut Process,
) -> Result<Option<(usize, u64, u64)>, Failure> {
    let request = pb::RangeRequest {
        key: "compact_rev_key".into(),
        ..Default::default()
    };
    let compactions = async || {
        let client = Client::connect(members[0].addr()).await.ok()?;
        Some(client.range(&request).await.ok()?.count)
    };
    while wait(compactions()) < Some(1) {
        if player.wait_exit(Duration::from_millis(500)).is_ok() {
            return Ok(None);
        }
    }
    let at = wait(Target::leader(members));
    let process = members[at].process();
    let used = (at, process.usage()?.cpu_ns, peak_of(process.pid())?);
    members[at].kill();
    std::thread::sleep(OUTAGE);
    members[at].restart()?;
    Ok(Some(used))
}

/// Whether the cluster was held, and the words for that.
fn verdict(report: &Value, was_killed: bool) -> (bool, String) {
    let all = report["objectives"].as_array().into_iter().flatten();
    let missed = all.filter(|it| it["held"] != true && it["name"] != "failed calls");
    let show = |it: &Value| {
        let [name, unit] = ["name", "unit"].map(|key| it[key].as_str().unwrap_or_default());
        format!(
            "{name}: {:.0} {unit}",
            it["measured"].as_f64().unwrap_or(0.0)
        )
    };
    let missed = Vec::from_iter(missed.map(show));
    let is_whole = report["verdict"] == "missed" && report["caches_equal"] == true;
    match missed.first() {
        _ if report["held"] == true => (true, "met".to_owned()),
        None if was_killed && is_whole => {
            (true, format!("met, but {} calls failed", report["errors"]))
        }
        Some(worst) if is_whole => (false, format!("{} missed; {worst}", missed.len())),
        _ => (
            false,
            report["summary"]["verdict"]
                .as_str()
                .unwrap_or("the player failed")
                .to_owned(),
        ),
    }
}

fn measure(args: &Args, server: Server, nodes: u32) -> Result<(bool, Vec<String>), Failure> {
    // The cgroups must outlive the members.
    let disks = args.iops.map(|iops| Disks::new(args.members.into(), iops));
    let (disks, mut limits) = (disks.transpose()?, Vec::new());
    let (name, mut members, tls) = prepare(args, server)?;
    if let Some(mib) = args.memory_mib {
        for member in &mut members {
            let limit = Cgroup::new(mib.into())
                .map_err(|e| format!("limiting memory needs root and its cgroup: {e}"))?;
            member.confine(limit.dir());
            limits.push(limit);
        }
    }
    Target::restart_all(&mut members)?;
    if let Some(disks) = &disks {
        disks.ration(&mut members)?;
    }
    let all = Vec::from_iter(0..members.len());
    let options = tls.as_ref().map_or(plain(&members), |it| it.options(&all));
    let [json, log] = ["play.json", "play.log"].map(|name| members[0].home().join(name));
    let mut player = player(&options, nodes, args.duration)?;
    player.args(args.pod_bytes.map(|it| format!("--pod-bytes={it}")));
    let mut player = Process::spawn(player.args(["--keep-keys", "--json"]).arg(&json), &log)?;
    let killed = args
        .kill_leader
        .then(|| kill_leader(&mut members, &mut player));
    let killed = killed.transpose()?.flatten();
    player.wait_exit(args.duration + Duration::from_secs(3600))?;
    eprintln!("{}", player.log_text());
    let mut row = vec![name.to_owned(), nodes.to_string()];
    let (mut cpu_ns, mut peaks) = (0, Vec::new());
    for process in members.iter().map(Target::process) {
        let Ok(peak) = peak_of(process.pid()) else {
            row.extend(["–", "–", "–", "–", "–", "–", "a member died"].map(str::to_owned));
            return Ok((false, row));
        };
        cpu_ns += process.usage()?.cpu_ns;
        peaks.push(peak);
    }
    if let Some((at, cpu_before, peak_before)) = killed {
        (cpu_ns, peaks[at]) = (cpu_ns + cpu_before, peaks[at].max(peak_before));
    }
    let largest = peaks.iter().fold(0, |most, peak| most.max(*peak));
    let figures = [
        cpu_ns / 1000,
        peaks.iter().sum(),
        largest,
        disk_bytes(&members[0].data_dir())?,
    ];
    row.extend(figures.map(|it| (it / 1_000_000).to_string()));
    // If etcd has read much, the kernel has dropped its file from the cache.
    row.push(format!(
        "{:.0}",
        io_mb(members[0].process().pid(), |it| it.read_bytes)?
    ));
    // With TLS, etcd's client port serves no metrics.
    row.push(if args.tls && !members[0].is_stoa() {
        "–".to_owned()
    } else {
        let cache: Result<u64, Failure> = members.iter().map(cache_bytes).sum();
        (cache? / 1_000_000).to_string()
    });
    let report = serde_json::from_slice(&std::fs::read(json).unwrap_or_default());
    let (is_held, words) = verdict(&report.unwrap_or_default(), killed.is_some());
    row.push(words);
    Ok((is_held, row))
}
