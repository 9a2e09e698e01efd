//! Repeatedly replaces the leader of a three-member Stoa or etcd cluster under write load and
//! prints how long writes were unavailable. Finally checks that no acknowledged write was lost, no
//! watcher missed an event and the history is linearizable.

use std::time::{Duration, Instant};

use bytes::Bytes;
use loadgen::span;
use proto::etcdserverpb as pb;
use testkit::client::{Client, run as wait};
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;
use tests::linear::UNCHECKED;

use crate::Failure;
use crate::neighbours::pods;
use crate::side_by_side::results::Spread;

const QUOTA: &str = "--quota-backend-bytes=8589934592";
const PAGE_PODS: u32 = 500;

/// Times how long writes are interrupted when the leader of a cluster is killed, stopped or moved.
#[derive(clap::Args)]
pub struct Args {
    /// Ways to end a leadership, separated by commas
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "kill,sigterm,move-leader"
    )]
    ways: Vec<Way>,
    /// Number of fail-overs per way
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Number of writing clients; each may use any member
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=1000))]
    clients: u16,
    /// Client timeout before trying another member. Requests in flight on the old leader complete
    /// late or never
    #[arg(long, default_value = "100ms", value_parser = span::parse)]
    patience: Duration,
    /// Round trip between members, such as 20ms, added by a relay in front of each
    #[arg(long, value_parser = span::parse)]
    distance: Option<Duration>,
    /// Pods of 2,500 bytes in the store. The leader lists them before each fail-over, so that it
    /// has them in memory, which the kernel frees before it closes the leader's connections
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=2_000_000))]
    pods: u32,
}

/// The longest gaps between acknowledged writes during one fail-over.
struct Outage {
    /// From the signal or request until a new leader accepts writes.
    without: Duration,
    /// From then on until the member is back and has caught up.
    back: Duration,
}

/// How a leadership is ended.
#[derive(Clone, Copy, clap::ValueEnum)]
enum Way {
    Kill,
    Sigterm,
    MoveLeader,
}

impl Way {
    fn name(self) -> &'static str {
        match self {
            Way::Kill => "kill -9",
            Way::Sigterm => "SIGTERM",
            Way::MoveLeader => "move-leader",
        }
    }
}

/// Stoa and etcd with default flags, each with its name.
pub fn sides() -> Result<[(String, Kind); 2], Failure> {
    let etcd = crate::find_etcd()?;
    Ok([
        ("stoa".to_owned(), Kind::StoaByDefault),
        (format!("etcd {}", etcd.version), Kind::EtcdAt(etcd.path)),
    ])
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let sides = sides()?;
    println!(
        "| leader ended by | server | rounds | outage, ms: median | worst | outage on rejoining, \
         ms: median | worst | acknowledged writes |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for &way in &args.ways {
        for (name, kind) in &sides {
            let (outages, writes) = one_cluster(args, kind, way)?;
            let without = shown(outages.iter().map(|outage| outage.without));
            let back = shown(outages.iter().map(|outage| outage.back));
            let (way, times) = (way.name(), args.rounds);
            println!("| {way} | {name} | {times} | {without} | {back} | {writes} |");
        }
    }
    Ok(())
}

/// Formats the median and the maximum as two table cells.
pub fn shown(times: impl Iterator<Item = Duration>) -> String {
    let spread = Spread::of(times.map(|time| time.as_secs_f64() * 1e3));
    spread.map_or("– | –".to_owned(), |spread| {
        format!("{:.0} | {:.0}", spread.median, spread.highest)
    })
}

/// Returns one cluster's outages and its number of acknowledged writes.
fn one_cluster(args: &Args, kind: &Kind, way: Way) -> Result<(Vec<Outage>, usize), Failure> {
    let launch = Launch {
        peer_delay: args.distance.map(|round_trip| round_trip / 2),
        ..Launch::bound()
    };
    let flags = if args.pods > 0 { &[QUOTA][..] } else { &[] };
    let mut targets = Target::cluster_as(kind, 3, flags, &launch)?;
    let leader = targets[wait(Target::leader(&targets))].addr();
    let put = |pod| pb::PutRequest {
        key: pod_key(pod),
        ..pods::put(pod)
    };
    crate::wait(async { pods::write(&crate::connect(leader).await?, args.pods, put).await })?;
    let clients = Clients::start(&targets, args.clients.into(), args.patience).at_full_speed();
    // Well above the one response per client that may be in flight when the leader exits.
    let some = usize::from(args.clients) * 10;
    let mut spans = Vec::new();
    for _ in 0..args.rounds {
        let leader = wait(Target::leader(&targets));
        wait(list_pods(&targets[leader], args.pods))?;
        clients.more(some)?;
        let leader = wait(Target::leader(&targets));
        let ended = Instant::now();
        match way {
            Way::Kill => targets[leader].kill(),
            Way::Sigterm => targets[leader].stop().map(drop)?,
            Way::MoveLeader => wait(Target::move_leader(&targets)).map(drop)?,
        }
        clients.more(some)?;
        let led = Instant::now();
        if !targets[leader].is_running() {
            targets[leader].restart()?;
        }
        wait(catch_up(&targets[leader]))?;
        clients.more(some)?;
        spans.push([ended, led, Instant::now()]);
    }
    let history = clients.end()?;
    wait(history.check(&targets))?;
    let outage = |[ended, led, back]: [Instant; 3]| Outage {
        without: history.longest_pause(ended..led),
        back: history.longest_pause(led..back),
    };
    Ok((spans.into_iter().map(outage).collect(), history.times.len()))
}

/// The check of the clients' history passes over such a key.
fn pod_key(pod: u32) -> Bytes {
    [UNCHECKED.as_bytes(), &pods::key(pod)].concat().into()
}

async fn list_pods(target: &Target, count: u32) -> Result<(), Failure> {
    let client = Client::connect(target.addr()).await?;
    for first in (0..count).step_by(PAGE_PODS as usize) {
        let page = pb::RangeRequest {
            key: pod_key(first),
            range_end: pod_key(first + PAGE_PODS),
            ..Default::default()
        };
        client.range(&page).await?;
    }
    Ok(())
}

/// Waits for the member to catch up: a linearizable read needs all earlier commits.
async fn catch_up(target: &Target) -> Result<(), Failure> {
    let client = Client::connect(target.addr()).await?;
    client.get("w/", "").await?;
    Ok(())
}
