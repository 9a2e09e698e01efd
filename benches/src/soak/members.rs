//! The day's three members, each with TLS, a relay before its peer port, and cgroups of its own.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{array, io};

use loadgen::client::Options;
use loadgen::progress::Stop;
use testkit::cgroup::Cgroup;
use testkit::client::{Client, pb};
use testkit::cpu_quota::CpuQuota;
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;

use super::record::{Death, MEMBERS, Recorder, member_name};
use crate::side_by_side::tls::Tls;
use crate::{Failure, NO_QUOTA};

/// A disk's ration each second, as of a small cloud volume: reads, and as many writes.
const IOPS: u32 = 3000;
const READ_BYTES: u64 = 250_000_000;
const WRITTEN_BYTES: u64 = 80_000_000;
/// At this rate a disk takes 4 s for one block. The kernel has no rate of zero.
const STALLED_BYTES: u64 = 1024;

/// Writes pile up for this long behind a silent leader, and a stall of the disks outlasts it.
const ELECTION_TIMEOUT: &str = "--election-timeout=3000";

/// How long a member that has died stays down, as under a service manager.
const RESTART_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Server {
    Stoa,
    Etcd,
}

/// Why this host cannot play the day.
pub fn obstacle() -> Option<&'static str> {
    let has = |controller: &str| Path::new("/sys/fs/cgroup").join(controller).exists();
    // With cgroup v2, a process cannot be in one group for each resource.
    let is_able = rustix::process::geteuid().is_root() && has("memory") && has("cpu");
    (!is_able).then_some("the day needs root and cgroup v1")
}

/// What any thread may know and do of one member's machine.
pub struct Host {
    pub memory: Cgroup,
    pub cpu: CpuQuota,
    pub disk: Throttle,
    pub data_dir: PathBuf,
    /// For the loads, and for status and metrics.
    pub secured: Options,
    pub plain: Options,
    pub is_stoa: bool,
    /// 0 while the member is down.
    pid: AtomicU32,
}

impl Host {
    pub fn pid(&self) -> Option<u32> {
        Some(self.pid.load(Relaxed)).filter(|pid| *pid != 0)
    }

    pub fn ration_disk(&self) -> io::Result<()> {
        self.disk.limit_bytes(READ_BYTES, WRITTEN_BYTES)
    }

    pub fn stall_disk(&self) -> io::Result<()> {
        self.disk.limit_bytes(STALLED_BYTES, STALLED_BYTES)
    }
}

pub type Hosts = [Arc<Host>; MEMBERS];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Serving,
    Down { until: Instant },
    Starting { log_offset: u64 },
}

pub struct Members {
    // The processes must end before their cgroups are removed.
    pub targets: Vec<Target>,
    pub hosts: Hosts,
    /// Each member's limit.
    pub memory_mib: u32,
    states: [State; MEMBERS],
    /// When each member last served, or was meant to be down.
    excused_until: [Instant; MEMBERS],
    _tls: Tls,
}

impl Members {
    pub fn start(server: Server, memory_mib: u32, stop: Stop) -> Result<Self, Failure> {
        let mut flags = vec![NO_QUOTA, ELECTION_TIMEOUT];
        let kind = match server {
            Server::Stoa => {
                // The scrubber's reads would count as those of a list.
                flags.extend(["--cores=2", "--shards=16", "--scrub-rate=0"]);
                Kind::StoaByDefault
            }
            Server::Etcd => Kind::EtcdAt(crate::find_etcd()?.path),
        };
        let launch = Launch {
            peer_delay: Some(Duration::ZERO),
            stop: Some(stop.flag()),
            ..Launch::bound()
        };
        let (mut targets, tls) = Tls::prepare(&kind, MEMBERS, &flags, launch)?;
        let mut hosts = Vec::new();
        for (member, target) in targets.iter_mut().enumerate() {
            let host = Host {
                memory: Cgroup::new(memory_mib.into())?,
                cpu: CpuQuota::new()?,
                disk: Throttle::of_both(&disk_dir(), IOPS)?,
                data_dir: target.data_dir(),
                secured: tls.options(&[member]),
                plain: crate::options(&[target.addr()]),
                is_stoa: target.is_stoa(),
                pid: AtomicU32::new(0),
            };
            for group in [host.memory.dir(), host.cpu.dir(), host.disk.group()] {
                target.confine(group);
            }
            hosts.push(Arc::new(host));
        }
        let mut members = Self {
            targets,
            hosts: array::from_fn(|member| hosts[member].clone()),
            memory_mib,
            states: [State::Serving; MEMBERS],
            excused_until: [Instant::now(); MEMBERS],
            _tls: tls,
        };
        drop(hosts);
        Target::restart_all(&mut members.targets)?;
        (0..MEMBERS).for_each(|member| members.enter(member, State::Serving));
        Ok(members)
    }

    /// Limits the bytes of each disk, beside its I/Os.
    pub fn ration(&self) -> io::Result<()> {
        self.hosts.iter().try_for_each(|it| it.ration_disk())
    }

    /// A directory for logs and results, which is removed with the members.
    pub fn scratch(&self) -> &Path {
        self.targets[0].home()
    }

    pub fn serves(&self, member: usize) -> bool {
        self.states[member] == State::Serving
    }

    pub fn all_serve(&self) -> bool {
        (0..MEMBERS).all(|member| self.serves(member))
    }

    /// Kills a member. [`Members::supervise`] starts it again after `outage`.
    pub fn kill(&mut self, member: usize, outage: Duration) {
        // A process does not end while its I/O is stalled, so it is reaped only at its restart.
        self.signal(member, rustix::process::Signal::KILL);
        let until = Instant::now() + outage;
        self.excused_until[member] = until;
        self.enter(member, State::Down { until });
    }

    /// Does nothing to a member that is down.
    pub fn signal(&self, member: usize, signal: rustix::process::Signal) {
        let target = &self.targets[member];
        if target.is_running() {
            // `supervise` reports a process that has ended.
            let _ = target.process().signal(signal.as_raw());
        }
    }

    /// Records the members that have died, and starts those whose time has come. Never waits.
    pub fn supervise(&mut self, recorder: &Recorder) -> Result<(), Failure> {
        for member in 0..MEMBERS {
            let (target, name, now) = (
                &mut self.targets[member],
                member_name(member),
                Instant::now(),
            );
            match (self.states[member], target.reap()?) {
                (State::Down { until }, _) if now < until || target.is_running() => {}
                (State::Down { .. }, _) => {
                    let log_offset = target.begin_restart()?;
                    self.enter(member, State::Starting { log_offset });
                }
                (_, Some(status)) => {
                    let what = self.death(member, status);
                    eprintln!("{what}:\n{}", self.end_of_log(member));
                    let at = recorder.now();
                    recorder.day().deaths.push(Death { at, member, what });
                    let until = now + RESTART_DELAY;
                    self.enter(member, State::Down { until });
                }
                (State::Starting { log_offset }, None) if target.is_ready_since(log_offset) => {
                    self.enter(member, State::Serving);
                }
                (State::Starting { .. } | State::Serving, None) => {}
            }
            if self.serves(member) {
                self.excused_until[member] = now;
            } else if now > self.excused_until[member] + WAIT_TIMEOUT {
                let log = self.end_of_log(member);
                return Err(format!("{name} has not served for {WAIT_TIMEOUT:?}:\n{log}").into());
            }
        }
        Ok(())
    }

    /// Fails if a member has died. For the time before the day, in which none is restarted.
    pub fn check_running(&mut self) -> Result<(), Failure> {
        for member in 0..MEMBERS {
            if let Some(status) = self.targets[member].reap()? {
                let (what, log) = (self.death(member, status), self.end_of_log(member));
                let advice = "for lack of memory, raise --memory-mib or lower --pods";
                return Err(format!("{what} before the day began; {advice}:\n{log}").into());
            }
        }
        Ok(())
    }

    fn death(&self, member: usize, status: ExitStatus) -> String {
        let (name, kills) = (member_name(member), self.hosts[member].memory.kills());
        format!("{name} died ({status}; kills for lack of memory so far: {kills})")
    }

    fn enter(&mut self, member: usize, state: State) {
        let target = &self.targets[member];
        let is_up = !matches!(state, State::Down { .. });
        assert!(target.is_running() || !is_up, "{state:?} needs a process");
        let pid = if is_up { target.process().pid() } else { 0 };
        self.hosts[member].pid.store(pid, Relaxed);
        self.states[member] = state;
    }

    fn end_of_log(&self, member: usize) -> String {
        let text = std::fs::read_to_string(self.targets[member].log_path()).unwrap_or_default();
        let lines = Vec::from_iter(text.lines());
        lines[lines.len().saturating_sub(5)..].join("\n")
    }

    /// Checks that the members have the same hash at one revision.
    pub async fn agree(&self) -> Result<(), Failure> {
        let header = self.targets[0].status().await?.header;
        let (revision, mut hashes) = (header.unwrap_or_default().revision, Vec::new());
        for member in &self.targets {
            let client = Client::connect(member.addr()).await?;
            // A linearizable read waits until the member has that revision.
            client.get("any", "").await?;
            hashes.push(client.hash_kv(&pb::HashKvRequest { revision }).await?.hash);
        }
        match hashes.iter().all(|hash| *hash == hashes[0]) {
            true => Ok(()),
            false => Err(format!("the members differ at revision {revision}: {hashes:?}").into()),
        }
    }
}

impl Drop for Members {
    /// A member cannot end while its disk is stalled, and ends slowly on a slow CPU.
    fn drop(&mut self) {
        for host in &self.hosts {
            let _ = host.ration_disk();
            let _ = host.cpu.lift();
        }
    }
}
