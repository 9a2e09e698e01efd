//! Slows, stalls and fills one member's disk in a cluster of three under load, alternating between
//! Stoa and etcd, and prints what clients notice. Fails unless every history is linearizable and
//! complete.

use std::ops::Range;
use std::time::{Duration, Instant};

use loadgen::span;
use testkit::client::{Client, run as wait};
use testkit::page::samples;
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;
use testkit::volume::Volume;
use tests::clients::Clients;

use crate::Failure;
use crate::fail_over::{CLIENTS, PROGRESS_WRITES, alternate, catch_up_all, shown, sides};
use crate::side_by_side::results::Spread;

/// How long a client waits for a response before it tries another member.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Size of a volume that is filled: etcd preallocates 128 MB of log.
const VOLUME_MIB: u64 = 160;

#[derive(Clone, Copy)]
enum Fault {
    /// The disk takes this many writes a second.
    Slow(u32),
    Full,
}

/// Each with its name, and whether it hits the leader or a follower.
const FAULTS: [(&str, Fault, bool); 6] = [
    ("leader's disk slow", Fault::Slow(20), true),
    ("leader's disk stalls", Fault::Slow(1), true),
    ("leader's disk full", Fault::Full, true),
    ("follower's disk slow", Fault::Slow(20), false),
    ("follower's disk stalls", Fault::Slow(1), false),
    ("follower's disk full", Fault::Full, false),
];

/// Measures what clients notice of one member's slow, stalled or full disk. Needs root.
#[derive(clap::Args)]
pub struct Args {
    /// Runs per fault and server, each on a new cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of a fault
    #[arg(long, default_value = "5s", value_parser = span::parse)]
    hold: Duration,
}

/// What one fault did.
struct Effect {
    /// The longest time without an acknowledged write.
    outage: Duration,
    writes_per_second: f64,
    has_exited: bool,
    has_new_leader: bool,
}

pub fn run(args: &Args) -> Result<(), Failure> {
    let sides = sides()?;
    println!(
        "| fault | server | outage, ms: median | worst | writes a second during the fault | \
         leader changed | member exited |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (what, fault, hits_leader) in FAULTS {
        let measure = |kind: &Kind| measure(kind, fault, hits_leader, args.hold);
        let runs = alternate(&sides, args.rounds, what, measure)?;
        for ((name, _), runs) in sides.iter().zip(runs) {
            let outage = shown(runs.iter().map(|run| run.outage));
            let rate = Spread::of(runs.iter().map(|run| run.writes_per_second));
            let rate = rate.map_or(0.0, |rate| rate.median);
            let times = |has: fn(&&Effect) -> bool| {
                format!("{} of {}", runs.iter().filter(has).count(), runs.len())
            };
            let (changed, exited) = (times(|it| it.has_new_leader), times(|it| it.has_exited));
            println!("| {what} | {name} | {outage} | {rate:.0} | {changed} | {exited} |");
        }
    }
    Ok(())
}

/// Applies `fault` to the first member of a new cluster.
fn measure(
    kind: &Kind,
    fault: Fault,
    hits_leader: bool,
    hold: Duration,
) -> Result<Effect, Failure> {
    let disk = match fault {
        Fault::Slow(writes) => BadDisk::Slow(Throttle::new(&disk_dir(), writes)?),
        Fault::Full => BadDisk::Full(Volume::mount(VOLUME_MIB)?),
    };
    let mut targets = Target::prepare_cluster_as(kind, 3, &[], &Launch::bound())?;
    if let BadDisk::Full(volume) = &disk {
        targets[0].set_extra(&["--data-dir", &volume.path().join("data").to_string_lossy()]);
    }
    Target::restart_all(&mut targets)?;
    while (wait(Target::leader(&targets)) == 0) != hits_leader {
        wait(Target::move_leader(&targets))?;
    }
    let leader = wait(Target::leader(&targets));
    let clients = Clients::start(&targets, CLIENTS, CLIENT_TIMEOUT).at_full_speed();
    clients.more(PROGRESS_WRITES)?;
    let injected = Instant::now();
    let held = disk.hold(&mut targets, hold)?;
    let has_exited = targets[0].wait_exit(Duration::ZERO).is_ok();
    if has_exited {
        targets[0].restart()?;
    }
    catch_up_all(&targets)?;
    clients.more(PROGRESS_WRITES)?;
    let log = clients.end()?;
    wait(log.check(&targets))?;
    let writes = log.times.iter().filter(|at| held.contains(*at)).count();
    Ok(Effect {
        outage: log.longest_pause(injected..),
        writes_per_second: writes as f64 / (held.end - held.start).as_secs_f64(),
        has_exited,
        has_new_leader: wait(Target::leader(&targets)) != leader,
    })
}

enum BadDisk {
    Slow(Throttle),
    Full(Volume),
}

impl BadDisk {
    /// Breaks the first member's disk for `time` and repairs it. Returns when it was broken.
    fn hold(&self, targets: &mut [Target], time: Duration) -> Result<Range<Instant>, Failure> {
        let wait_out = || {
            let begun = Instant::now();
            std::thread::sleep(time);
            begun..Instant::now()
        };
        match self {
            Self::Slow(throttle) => {
                let pid = targets[0].process().pid();
                throttle.slow(pid)?;
                let held = wait_out();
                throttle.release(pid)?;
                Ok(held)
            }
            Self::Full(volume) => {
                let ballast = volume.fill(0)?;
                use_up_preallocated_space(targets)?;
                let held = wait_out();
                std::fs::remove_file(ballast)?;
                Ok(held)
            }
        }
    }
}

/// Writes large values through another member until the first one exits or reports a full disk.
fn use_up_preallocated_space(targets: &mut [Target]) -> Result<(), Failure> {
    let is_full = |target: &Target| samples(target.addr()).get("stoa_disk_full") == Some(&1.0);
    let other = targets[1].addr();
    for number in 0..4 * VOLUME_MIB {
        let first = &mut targets[0];
        if first.wait_exit(Duration::ZERO).is_ok() || first.is_stoa() && is_full(first) {
            return Ok(());
        }
        let value = format!("{number} {}", "v".repeat(256 << 10));
        wait(async {
            let client = Client::connect(other).await?.with_timeout(CLIENT_TIMEOUT);
            // A leader change may lose the response.
            let _ = client.put_pair("large", value).await;
            Ok::<_, Failure>(())
        })?;
    }
    Err("the member never noticed that its disk is full".into())
}
