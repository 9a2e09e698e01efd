//! Sets a lone member beside mem_etcd, which serves Kubernetes' part of etcd's API from memory.
//! Both sync their log before they answer.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use loadgen::progress::{Progress, Stop};
use loadgen::report::Table;
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::{Process, free_port};
use testkit::target::{Kind, Launch, Target, disk_dir};

use crate::side_by_side::results::{ETCD, Results, STOA, Sample};
use crate::side_by_side::workload::{Disk, Figure, Workload, chosen};
use crate::{Failure, NO_QUOTA, markdown, options, repeat, wait};

/// What mem_etcd has the calls for.
const LOADS: [&str; 6] = [
    "put-1",
    "put-64",
    "put-1152",
    "get-1152",
    "swap-1152",
    "swap-one-conn",
];

const WARM_UP: Duration = Duration::from_millis(300);

/// Compares one member with mem_etcd in its synced mode. That listens on all addresses, so this
/// runs only in a network namespace of its own: as root, `unshare --net` and `ip link set lo up`.
#[derive(clap::Args)]
pub struct Args {
    /// The mem_etcd program, from the repository bchess/k8s-1m
    program: PathBuf,
    /// Number of rounds per server, each on fresh data
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Measured time of each load in each round
    #[arg(long, default_value = "2s", value_parser = crate::measured_time)]
    duration: Duration,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    check_isolated(procfs::net::dev_status()?.keys().map(String::as_str))?;
    let (stop, mut results) = (Stop::listen()?, Results::default());
    for round in 0..usize::from(args.rounds) {
        for side in [[ETCD, STOA], [STOA, ETCD]][round % 2] {
            let mut measure_all = |addr| {
                for load in chosen(Disk::Plain, &LOADS.map(String::from)) {
                    let sample = measure(load, addr, args.duration, stop)?;
                    results.add((Disk::Plain, load), round, side, sample);
                }
                Ok::<_, Failure>(())
            };
            if side == STOA {
                let stoa =
                    Target::cluster_as(&Kind::StoaByDefault, 1, &[NO_QUOTA], &Launch::bound())?;
                measure_all(stoa[0].addr())?;
            } else {
                let dir = tempfile::tempdir_in(disk_dir())?;
                let named = |why| format!("{}: {why}", args.program.display());
                let (_process, addr) = start(&args.program, dir.path()).map_err(named)?;
                measure_all(addr)?;
            }
        }
    }
    print!("{}", table(&results));
    Ok(())
}

/// `devices` are the names of the network interfaces.
fn check_isolated<'a>(devices: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    match devices.into_iter().find(|name| *name != "lo") {
        None => Ok(()),
        Some(name) => Err(format!(
            "mem_etcd would listen on {name}: run `unshare --net` and `ip link set lo up` first"
        )),
    }
}

fn start(program: &Path, dir: &Path) -> Result<(Process, SocketAddr), Failure> {
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()?));
    let mut command = Command::new(program);
    command
        .args(["--wal-default=fsync", "--metrics-port=0"])
        .arg(format!("--port={}", addr.port()))
        .arg("--wal-dir")
        .arg(dir.join("wal"));
    let mut process = Process::spawn(&mut command, &dir.join("log"))?;
    process.wait_for_line("Starting gRPC server", 0, WAIT_TIMEOUT)?;
    testkit::wait::until(|| TcpStream::connect(addr).is_ok());
    Ok((process, addr))
}

fn measure(
    workload: &Workload,
    addr: SocketAddr,
    time: Duration,
    stop: Stop,
) -> Result<Sample, Failure> {
    let load = workload.load(1, WARM_UP, time, 1);
    let progress = Progress::new(workload.name, time.as_millis() as u64);
    let run = wait(loadgen::bench::run::run(
        &load,
        &options(&[addr]),
        stop,
        &progress,
    ))?;
    if stop.is_set() {
        return Err("interrupted".into());
    }
    repeat::check(&run.outcome.results)?;
    Ok(Sample::of(&run.outcome, None))
}

fn table(results: &Results) -> String {
    let rows = results.on(Disk::Plain).map(|it| {
        let rates = [STOA, ETCD].map(|side| it.side(side, Figure::Throughput));
        let figures = [Figure::Throughput, Figure::P99, Figure::ServerCpu];
        let ratios = figures.map(|figure| it.ratio(figure, (STOA, ETCD)));
        let cells = rates.into_iter().chain(ratios).map(markdown::spread);
        Vec::from_iter([it.workload.label()].into_iter().chain(cells))
    });
    let columns = ["load", "per second", "mem_etcd's", "rate", "p99", "CPU"];
    markdown::table(&Table::new("", columns, rows))
}

#[test]
fn refuses_a_network_with_more_than_loopback() {
    assert_eq!(check_isolated(["lo"]), Ok(()));
    let refused = check_isolated(["lo", "eth0"]);
    assert!(refused.is_err_and(|why| why.contains("listen on eth0")));
}
