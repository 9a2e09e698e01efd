//! Plays ever larger Kubernetes clusters against Stoa and etcd, until each misses an objective, and
//! reports what the members needed.

use std::process::Command;
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use loadgen::report::Table;
use testkit::cgroup::Cgroup;
use testkit::node;
use testkit::process::peak_of;
use testkit::target::{Kind, Launch, Target};

use crate::rationed::Disks;
use crate::{Failure, cache_bytes, disk_bytes, markdown};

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
    #[arg(long, value_parser = value_parser!(u32).range(1..), conflicts_with = "memory_mib")]
    iops: Option<u32>,
    /// Each member's memory limit; needs root
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    memory_mib: Option<u32>,
    /// Each member's quota
    #[arg(long, default_value_t = 1 << 20, value_parser = value_parser!(u32).range(1..))]
    quota_mib: u32,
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
        "cache of all at the end, MB",
        "objectives",
    ];
    print!("{}", markdown::table(&Table::new("", columns, rows)));
    Ok(())
}

/// The command that plays a cluster of `nodes` on `members`.
pub fn player(members: &[Target], nodes: u32, time: Duration) -> std::io::Result<Command> {
    let endpoints = Vec::from_iter(members.iter().map(Target::endpoint)).join(",");
    let mut command = Command::new(node::loadgen()?);
    command.args(["kubernetes", "--keep-keys", "--endpoints", &endpoints]);
    command.args([
        format!("--nodes={nodes}"),
        format!("--duration={}ms", time.as_millis()),
    ]);
    Ok(command)
}

/// The server's name, and its stopped members.
fn prepare(args: &Args, server: Server) -> Result<(&'static str, Vec<Target>), Failure> {
    let quota_bytes = u64::from(args.quota_mib) << 20;
    let mut flags = vec![format!("--quota-backend-bytes={quota_bytes}")];
    let (name, kind) = match server {
        Server::Stoa => {
            flags.push(format!("--shards={}", args.shards));
            flags.extend(args.executors.map(|count| format!("--cores={count}")));
            ("stoa", Kind::StoaByDefault)
        }
        Server::Etcd => ("etcd", Kind::EtcdAt(crate::find_etcd()?.path)),
    };
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let members = Target::prepare_cluster_as(&kind, args.members.into(), &flags, &Launch::bound())?;
    Ok((name, members))
}

fn measure(args: &Args, server: Server, nodes: u32) -> Result<(bool, Vec<String>), Failure> {
    // The cgroups must outlive the members.
    let disks = args.iops.map(|iops| Disks::new(args.members.into(), iops));
    let (disks, mut limits) = (disks.transpose()?, Vec::new());
    let (name, mut members) = prepare(args, server)?;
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
    let output = player(&members, nodes, args.duration)?.output()?;
    let said = String::from_utf8([output.stderr, output.stdout].concat())?;
    eprintln!("{said}");
    let mut row = vec![name.to_owned(), nodes.to_string()];
    let (mut cpu_ns, mut peaks) = (0, Vec::new());
    for process in members.iter().map(Target::process) {
        let Ok(peak) = peak_of(process.pid()) else {
            row.extend(["–", "–", "–", "–", "–", "a member died"].map(str::to_owned));
            return Ok((false, row));
        };
        cpu_ns += process.usage()?.cpu_ns;
        peaks.push(peak);
    }
    let largest = peaks.iter().fold(0, |most, peak| most.max(*peak));
    let figures = [
        cpu_ns / 1000,
        peaks.iter().sum(),
        largest,
        disk_bytes(&members[0].data_dir())?,
        members
            .iter()
            .map(cache_bytes)
            .sum::<Result<u64, Failure>>()?,
    ];
    row.extend(figures.map(|it| (it / 1_000_000).to_string()));
    row.push(match output.status.success() {
        true => "met".to_owned(),
        false => said
            .lines()
            .last()
            .unwrap_or_default()
            .replace("verdict: ", ""),
    });
    Ok((output.status.success(), row))
}
