//! One server's cluster, with mutual TLS and a store of pods.

use std::time::Duration;

use loadgen::client::Options;
use rustix::thread::sched_setaffinity;
use testkit::cpu_quota::CpuQuota;
use testkit::target::{Kind, Launch, Target};

use super::{Args, Server};
use crate::cpus::Cpus;
use crate::rationed::Disks;
use crate::side_by_side::tls::Tls;
use crate::{Failure, NO_QUOTA, wait};

/// Members are quiet once they use under a tenth of a CPU for this long, which covers the interval
/// at which they begin checkpoints.
const QUIET: Duration = Duration::from_millis(600);
const QUIET_TRIES: usize = 50;

const SLOW_CPU_PARTS: u32 = 8;

pub struct Side {
    members: Vec<Target>,
    leader: usize,
    tls: Tls,
    _disks: Option<Disks>,
    /// With `--slow-cpu`, the cgroup of the clients' member.
    cpu: Option<CpuQuota>,
}

impl Side {
    pub fn start(
        args: &Args,
        (_, kind, program): &Server,
        count: usize,
        cpus: &Cpus,
    ) -> Result<Self, Failure> {
        let launch = Launch {
            program: program.clone(),
            peer_delay: args.distance.map(|round_trip| round_trip / 2),
            ..Launch::bound()
        };
        let mut flags = vec![NO_QUOTA];
        if matches!(kind, Kind::StoaByDefault) {
            flags.extend([
                "--shards=8",
                if count == 1 { "--cores=1" } else { "--cores=2" },
            ]);
            flags.extend(args.stoa_flag.iter().map(String::as_str));
        }
        let disks = args.iops.map(|iops| Disks::new(count, iops)).transpose()?;
        let [of_servers, of_clients] = cpus.divide((count == 1).then_some(1));
        // Processes and threads inherit it.
        sched_setaffinity(None, &of_servers)?;
        let (mut members, tls) = Tls::cluster(kind, count, &flags, launch)?;
        sched_setaffinity(None, &of_clients)?;
        let leader = wait(Target::leader(&members));
        wait(super::pods::fill(&tls.options(&[leader]), args.pods))?;
        if let Some(disks) = &disks {
            disks.ration(&mut members)?;
        }
        let cpu = args.slow_cpu.then(CpuQuota::new).transpose()?;
        if let Some(cpu) = &cpu {
            let pid = members[(leader + 1) % count].process().pid();
            std::fs::write(cpu.dir().join("cgroup.procs"), pid.to_string())?;
        }
        let mut side = Self {
            members,
            leader,
            tls,
            _disks: disks,
            cpu,
        };
        side.wait_until_quiet();
        Ok(side)
    }

    /// For the member that the clients use.
    pub fn options(&self) -> Options {
        self.tls.options(&[(self.leader + 1) % self.members.len()])
    }

    /// Does nothing without `--slow-cpu`.
    pub fn slow_cpu(&self, is_slow: bool) -> std::io::Result<()> {
        match &self.cpu {
            Some(cpu) if is_slow => cpu.limit(SLOW_CPU_PARTS),
            Some(cpu) => cpu.lift(),
            None => Ok(()),
        }
    }

    /// A follower without clients, in a cluster of three or more.
    pub fn bystander(&mut self) -> &mut Target {
        let at = (self.leader + 2) % self.members.len();
        &mut self.members[at]
    }

    /// Of the members that run.
    pub fn cpu_ns(&mut self) -> u64 {
        let of = |member: &mut Target| {
            Some(
                member
                    .is_running()
                    .then(|| member.process())?
                    .activity()
                    .ok()?
                    .cpu_ns,
            )
        };
        self.members.iter_mut().filter_map(of).sum()
    }

    /// Lets the upkeep end that a neighbour has left behind.
    pub fn wait_until_quiet(&mut self) {
        for _ in 0..QUIET_TRIES {
            let before_ns = self.cpu_ns();
            std::thread::sleep(QUIET);
            if Duration::from_nanos(self.cpu_ns().saturating_sub(before_ns)) < QUIET / 10 {
                return;
            }
        }
    }
}
