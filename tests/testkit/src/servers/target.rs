//! A Stoa or etcd server under test: its command line, data directory, ports and lifecycle. Tests
//! treat both alike unless they are known to differ.

mod cluster;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Signal, set_parent_process_death_signal};

use crate::client::{Client, Status, pb, run};
use crate::hosts::Hosts;
use crate::process::{self, Process};
use crate::proxy::Proxy;
use crate::target_dir::target_dir;
use crate::throttle::{Throttle, in_cgroup};
use crate::{node, peer, seccomp};

/// How often a start checks for cancellation.
const LISTEN_EVERY: Duration = Duration::from_millis(200);

/// Which program, and how it is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Real etcd, of the reference release.
    Etcd,
    EtcdAt(PathBuf),
    /// Stoa with this many shards and, unless `--cores` is given, at least two executors (the
    /// default on a small machine is one).
    Stoa(u16),
    /// Stoa with default settings.
    StoaByDefault,
}

impl Kind {
    /// This kind, after etcd if [`peer::is_thorough`]. For a scenario that compares nothing between
    /// the two: its run on etcd only shows that the scenario is right.
    pub fn and_etcd(self) -> Vec<Kind> {
        let etcd = peer::is_thorough().then_some(Kind::Etcd);
        etcd.into_iter().chain([self]).collect()
    }
}

/// Options for starting a server.
#[derive(Clone, Debug)]
pub struct Launch {
    /// Parent of the server's temporary directory.
    pub dir: PathBuf,
    /// Overrides the executable.
    pub program: Option<PathBuf>,
    /// Limits the server's disk writes.
    pub throttle: Option<Arc<Throttle>>,
    /// The directories of the cgroups to run in, each of another hierarchy.
    pub cgroups: Vec<PathBuf>,
    /// Runs each cluster member on its own host.
    pub hosts: Option<Arc<Hosts>>,
    /// One-way latency to add between members.
    pub peer_delay: Option<Duration>,
    /// Whether peer URLs use `https://`.
    pub peers_secured: bool,
    /// Makes io_uring setup fail with this errno.
    pub no_io_uring: Option<i32>,
    /// The kernel cannot limit a process's huge pages to where it asks for them.
    pub no_huge_page_exception: bool,
    /// Makes IPv6 sockets fail, as on a kernel without them.
    pub no_ipv6: bool,
    /// The `GOMAXPROCS` of an etcd.
    pub go_max_procs: Option<u16>,
    /// Startup timeout.
    pub limit: Duration,
    /// Setting this flag cancels the wait for readiness.
    pub stop: Option<&'static AtomicBool>,
    /// Kills the server when the spawning thread exits for any reason, and shields it from the
    /// terminal's ctrl-C. For programs other than tests.
    pub is_bound: bool,
}

impl Default for Launch {
    fn default() -> Launch {
        Launch {
            dir: disk_dir(),
            program: None,
            throttle: None,
            cgroups: Vec::new(),
            hosts: None,
            peer_delay: None,
            peers_secured: false,
            no_io_uring: None,
            no_huge_page_exception: false,
            no_ipv6: false,
            go_max_procs: None,
            limit: process::START_TIMEOUT,
            stop: None,
            is_bound: false,
        }
    }
}

impl Launch {
    /// The defaults for programs other than tests; see [`Launch::is_bound`].
    pub fn bound() -> Launch {
        Launch {
            is_bound: true,
            ..Launch::default()
        }
    }
}

/// A server and its data directory, which is removed on drop.
pub struct Target {
    pub kind: Kind,
    // Dropped before `home`, so that a failing test can still print the log.
    process: Option<Process>,
    program: PathBuf,
    home: tempfile::TempDir,
    extra: Vec<String>,
    launch: Launch,
    ip: Ipv4Addr,
    client_port: u16,
    peer_port: u16,
    /// Proxy in front of this member's peer port.
    proxy: Option<Proxy>,
    /// The peer URL to advertise, if it is not the one that it listens on.
    advertised: Option<String>,
    /// Values of `--name` and `--initial-cluster`. Without `members` it is a one-member cluster.
    name: String,
    members: Option<String>,
    /// The release level to emulate, if any.
    played: Option<u16>,
    /// Runs on three executors with a log each, unless the test's flags say otherwise.
    is_spread: bool,
    /// Runs on glommio, unless the test chooses the runtime or the program.
    is_on_glommio: bool,
    ran: bool,
}

/// Where servers keep their data: `STOA_TEST_DIR`, else inside the target directory. The system
/// temp directory may be tmpfs, which would not exercise fsync.
pub fn disk_dir() -> PathBuf {
    let dir = std::env::var_os("STOA_TEST_DIR")
        .map(PathBuf::from)
        .unwrap_or_else(|| {
            target_dir()
                .map(|dir| dir.join("tmp"))
                .unwrap_or_else(std::env::temp_dir)
        });
    let _ = std::fs::create_dir_all(&dir);
    dir
}

/// Returns the executable for `kind`.
fn program(kind: &Kind) -> io::Result<PathBuf> {
    match kind {
        Kind::EtcdAt(path) => Ok(path.clone()),
        Kind::Stoa(_) | Kind::StoaByDefault => node::stoa(),
        Kind::Etcd => Ok(peer::find("etcd", peer::RELEASES[0])?.path),
    }
}

impl Target {
    /// Starts the server on a fresh data directory.
    pub fn start(kind: Kind, extra: &[&str]) -> io::Result<Target> {
        let mut target = Target::prepare(kind, extra)?;
        target.restart()?;
        Ok(target)
    }

    /// As [`Target::start`], but leaves the server stopped.
    pub fn prepare(kind: Kind, extra: &[&str]) -> io::Result<Target> {
        Target::prepare_as(kind, extra, Launch::default())
    }

    /// As [`Target::prepare`], with launch options.
    pub fn prepare_as(kind: Kind, extra: &[&str], launch: Launch) -> io::Result<Target> {
        let program = launch.program.clone().map_or_else(|| program(&kind), Ok)?;
        let home = tempfile::Builder::new()
            .prefix("stoa-")
            .tempdir_in(&launch.dir)?;
        let extra = extra.iter().map(|s| (*s).to_owned()).collect();
        let (client_port, peer_port) = (process::free_port()?, process::free_port()?);
        let near = (Ipv4Addr::LOCALHOST, peer_port).into();
        let proxy = launch.peer_delay.map(|delay| Proxy::start(near, delay));
        let is_free = launch.no_io_uring.is_none() && launch.program.is_none();
        Ok(Target {
            is_on_glommio: is_free && cluster::is_on_glommio(),
            kind,
            program,
            home,
            extra,
            launch,
            ip: Ipv4Addr::LOCALHOST,
            client_port,
            peer_port,
            proxy: proxy.transpose()?,
            advertised: None,
            name: "m1".to_owned(),
            members: None,
            played: None,
            is_spread: false,
            ran: false,
            process: None,
        })
    }

    /// The index of this server's host.
    fn host(&self) -> usize {
        usize::from(self.ip.octets()[3]) - 1
    }

    /// Switches to another kind of server at the next start, keeping the flags and directory.
    ///
    /// # Errors
    /// If that server is not installed.
    pub fn become_kind(&mut self, kind: Kind) -> io::Result<()> {
        self.program = program(&kind)?;
        self.kind = kind;
        Ok(())
    }

    /// Whether the server was started and has not since been stopped or killed through this handle.
    /// Takes effect at its next start.
    pub fn set_program(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Runs it in the cgroup with this directory from its next start on.
    pub fn confine(&mut self, group: &Path) {
        self.launch
            .cgroups
            .retain(|it| it.parent() != group.parent());
        self.launch.cgroups.push(group.to_owned());
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Builds the server's current command line, for tests that need to modify it.
    pub fn command(&self) -> Command {
        let (client, peer) = (self.endpoint(), self.peer_url());
        let mut command = match (&self.launch.throttle, &self.launch.hosts) {
            (Some(throttle), _) => throttle.command(&self.program),
            (None, Some(hosts)) => hosts.command(self.host(), &self.program),
            (None, None) => {
                self.launch
                    .cgroups
                    .iter()
                    .fold(Command::new(&self.program), |inner, group| {
                        let mut outer = in_cgroup(group, inner.get_program().as_ref());
                        outer.args(inner.get_args());
                        outer
                    })
            }
        };
        if self.launch.is_bound {
            bind(&mut command);
        }
        if self.launch.no_huge_page_exception {
            seccomp::refuse_huge_page_exception(&mut command);
        }
        if let Some(errno) = self.launch.no_io_uring {
            seccomp::refuse_io_uring(&mut command, errno);
        }
        if self.launch.no_ipv6 {
            seccomp::refuse_ipv6(&mut command);
        }
        command
            .args(["--name", &self.name, "--data-dir"])
            .arg(self.data_dir());
        command.args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ]);
        command.args([
            "--listen-peer-urls",
            &self.listen_peer_url(),
            "--initial-advertise-peer-urls",
            &peer,
        ]);
        let alone = format!("{}={peer}", self.name);
        let members = self.members.as_ref().unwrap_or(&alone);
        command.args(["--initial-cluster", members]);
        if let Kind::Stoa(shards) = self.kind {
            command.args(["--shards", &shards.to_string()]);
            command.args(self.layout());
        }
        let has_runtime = self.extra.iter().any(|flag| flag.starts_with("--runtime"));
        if self.is_on_glommio && self.is_stoa() && !has_runtime {
            command.args(["--runtime", "glommio"]);
        }
        command.args(&self.extra);
        // The user's environment must not affect the test.
        for (name, _) in std::env::vars().filter(|(n, _)| n.starts_with("ETCD")) {
            command.env_remove(name);
        }
        if let Some(count) = self.launch.go_max_procs.filter(|_| !self.is_stoa()) {
            command.env("GOMAXPROCS", count.to_string());
        }
        if let Some(level) = self.played {
            command.env("STOA_PLAYED_LEVEL", level.to_string());
        }
        command
    }

    /// Starts or restarts the server and waits until it is ready. The first start retries with new
    /// ports if they are in use.
    pub fn restart(&mut self) -> io::Result<()> {
        self.kill();
        let mut last = None;
        for _ in 0..3 {
            match self.start_once() {
                Ok(()) => return Ok(()),
                // No retry on a restart: the server must be able to rebind its port immediately,
                // despite lingering connections.
                Err(e) if !self.ran && e.to_string().contains("in use") => {
                    self.client_port = process::free_port()?;
                    self.peer_port = process::free_port()?;
                    last = Some(e);
                }
                Err(e) => return Err(e),
            }
        }
        Err(last.unwrap_or_else(|| io::Error::other("never started")))
    }

    fn start_once(&mut self) -> io::Result<()> {
        // The log is appended to, so look for readiness only in this start's output.
        let from = std::fs::metadata(self.log_path())
            .map(|m| m.len())
            .unwrap_or(0);
        let mut process = Process::spawn(&mut self.command(), &self.log_path())?;
        self.wait_ready(&mut process, from)?;
        self.process = Some(process);
        self.wait_settled()?;
        self.ran = true;
        Ok(())
    }

    fn wait_ready(&self, process: &mut Process, from: u64) -> io::Result<()> {
        let (begun, launch) = (Instant::now(), &self.launch);
        loop {
            let left = launch.limit.saturating_sub(begun.elapsed());
            let ready = process.wait_for_line(process::READY, from, left.min(LISTEN_EVERY));
            match ready {
                Err(e) if e.kind() == io::ErrorKind::TimedOut && left > LISTEN_EVERY => {}
                ready => return ready,
            }
            if self.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
        }
    }

    /// Waits until etcd has determined its cluster and storage versions, which `Status` reports
    /// since 3.6. It serves before that, but some responses differ.
    fn wait_settled(&self) -> io::Result<()> {
        if self.ran || matches!(self.kind, Kind::Stoa(_) | Kind::StoaByDefault) {
            return Ok(());
        }
        let begun = Instant::now();
        // Use a new thread: the caller may already be inside a runtime.
        std::thread::scope(|scope| {
            let waits = scope.spawn(|| {
                run(async {
                    while !self.is_settled().await {
                        if begun.elapsed() > self.launch.limit || self.is_cancelled() {
                            let text = format!("{} never settled its version", self.endpoint());
                            return Err(io::Error::other(text));
                        }
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    Ok(())
                })
            });
            waits.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    async fn is_settled(&self) -> bool {
        let status = match self.status().await {
            Ok(status) => status,
            // With auth enabled, anonymous clients cannot read the status.
            Err(refused) => return refused.message == "etcdserver: user name is empty",
        };
        let is_old = ["3.4.", "3.5."]
            .iter()
            .any(|old| status.version.starts_with(old));
        let level = status.version.rsplit_once('.').map(|(level, _)| level);
        is_old
            || status
                .storage_version
                .rsplit_once('.')
                .map(|(form, _)| form)
                == level
    }

    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        let client = Client::connect(self.addr())
            .await
            .map_err(Status::transport)?;
        let path = "/etcdserverpb.Maintenance/Status";
        client.unary(path, &pb::StatusRequest {}).await
    }

    fn is_cancelled(&self) -> bool {
        let stop = self.launch.stop;
        stop.is_some_and(|stop| stop.load(Ordering::Relaxed))
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
        }
    }

    /// Sends SIGTERM and returns the exit status, or `None` if the server was not running.
    pub fn stop(&mut self) -> io::Result<Option<ExitStatus>> {
        match self.process.take() {
            Some(mut process) => process.stop(crate::limit::WAIT_TIMEOUT).map(Some),
            None => Ok(None),
        }
    }

    /// Starts the server, expecting it to refuse to run. Returns its exit status and output.
    pub fn refused(&mut self) -> io::Result<(ExitStatus, String)> {
        self.kill();
        let log = self.home().join("refusal.log");
        let mut process = Process::spawn(&mut self.command(), &log)?;
        let status = process.wait_exit(process::START_TIMEOUT)?;
        Ok((status, process.log_text()))
    }

    /// The exit status, if the server has ended on its own. It then counts as stopped.
    pub fn reap(&mut self) -> io::Result<Option<ExitStatus>> {
        let process = self.process.as_mut();
        let ended = process.map(Process::try_wait).transpose()?.flatten();
        self.process.take_if(|_| ended.is_some());
        Ok(ended)
    }

    /// Waits for the server to exit on its own.
    pub fn wait_exit(&mut self, limit: Duration) -> io::Result<Option<ExitStatus>> {
        self.process
            .as_mut()
            .map(|process| process.wait_exit(limit))
            .transpose()
    }

    /// From the next start, emulates the Stoa release of `level` (`engine::level`). Release builds
    /// do not support this.
    pub fn play(&mut self, level: u16) {
        self.played = Some(level);
    }

    /// Replaces the extra flags for the next start.
    pub fn set_extra(&mut self, extra: &[&str]) {
        self.extra = extra.iter().map(|s| (*s).to_owned()).collect();
    }

    /// The running process.
    ///
    /// # Panics
    /// If the server is stopped.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the server is running")
    }

    pub fn addr(&self) -> SocketAddr {
        (self.ip, self.client_port).into()
    }

    /// Where clients connect, as an endpoint for etcdctl.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.addr())
    }

    pub fn data_dir(&self) -> PathBuf {
        self.home.path().join("data")
    }

    /// Where Stoa has its store in the data directory.
    pub fn store_dir(&self) -> PathBuf {
        self.data_dir().join("member/stoa")
    }

    /// A scratch directory on the same disk as the data.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Where the server's output goes.
    pub fn log_path(&self) -> PathBuf {
        self.home.path().join("server.log")
    }

    pub fn is_stoa(&self) -> bool {
        matches!(self.kind, Kind::Stoa(_) | Kind::StoaByDefault)
    }
}

impl Drop for Target {
    /// Shows a stopped server's log if the test is failing. A [`Process`] shows its own.
    #[allow(clippy::print_stderr)]
    fn drop(&mut self) {
        let log = self.log_path();
        if std::thread::panicking() && self.process.is_none() && log.exists() {
            eprintln!("{}", process::end_of_log(&log, "stopped"));
        }
    }
}

/// Puts the command's process in its own process group and kills it when the spawning thread exits.
pub fn bind(command: &mut Command) {
    command.process_group(0);
    // SAFETY: between fork and exec it makes one system call and touches no memory of the parent's.
    unsafe {
        command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?));
    }
}
