//! Servers that are members of one cluster.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::{Kind, Launch, Target};
use crate::client::{Client, Status, pb};
use crate::env::number;
use crate::hosts::Hosts;
use crate::limit::Deadline;
use crate::process::{Process, READY, free_port};
use crate::proxy::Proxy;

/// Two executors usually share one log. With these flags there are three, with a log each.
const SPREAD: [&str; 4] = ["--cores", "3", "--tuning-profile", SPREAD_PROFILE];
const SPREAD_PROFILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/spread.toml");

/// Whether the current test's clusters get [`SPREAD`]. One test in `STOA_SPREAD_ONE_IN` does,
/// chosen by its name; 0 means none.
fn is_spread() -> bool {
    test_number().checked_rem(number("STOA_SPREAD_ONE_IN", 4)) == Some(0)
}

/// Whether the current test's servers run on glommio. One test in `STOA_GLOMMIO_ONE_IN` does, which
/// `tests/run` sets; 0 means none.
pub(super) fn is_on_glommio() -> bool {
    test_number().checked_rem(number("STOA_GLOMMIO_ONE_IN", 0)) == Some(0)
}

/// A number made from the current test's name.
fn test_number() -> u64 {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    name.bytes().map(u64::from).sum()
}

impl Target {
    /// Starts a cluster of `count` members on fresh data directories.
    pub fn cluster(kind: &Kind, count: usize, extra: &[&str]) -> io::Result<Vec<Target>> {
        Target::cluster_as(kind, count, extra, &Launch::default())
    }

    /// As [`Target::cluster`], with launch options.
    pub fn cluster_as(
        kind: &Kind,
        count: usize,
        extra: &[&str],
        launch: &Launch,
    ) -> io::Result<Vec<Target>> {
        let mut last = None;
        for _ in 0..3 {
            let mut targets = Target::prepare_cluster_as(kind, count, extra, launch)?;
            // No member is ready until a quorum is up.
            match Target::restart_all(&mut targets) {
                Ok(()) => return Ok(targets),
                Err(e) if e.to_string().contains("in use") => last = Some(e),
                Err(e) => return Err(e),
            }
        }
        Err(last.unwrap_or_else(|| io::Error::other("never started")))
    }

    /// As [`Target::cluster`], but leaves all members stopped.
    pub fn prepare_cluster(kind: &Kind, count: usize) -> io::Result<Vec<Target>> {
        Target::prepare_cluster_as(kind, count, &[], &Launch::default())
    }

    /// As [`Target::prepare_cluster`], with launch options.
    pub fn prepare_cluster_as(
        kind: &Kind,
        count: usize,
        extra: &[&str],
        launch: &Launch,
    ) -> io::Result<Vec<Target>> {
        let mut targets = Vec::new();
        for number in 1..=count {
            let mut target = Target::prepare_as(kind.clone(), extra, launch.clone())?;
            target.name = format!("m{number}");
            target.is_spread = !launch.is_bound && is_spread();
            if let Some(hosts) = &launch.hosts {
                target.ip = Hosts::address(number - 1);
                let own = Hosts::address(hosts.own());
                let relay = |delay| Proxy::start_on(own, target.peer_addr(), delay);
                target.proxy = launch.peer_delay.map(relay).transpose()?;
            }
            targets.push(target);
        }
        let members: Vec<String> = targets.iter().map(Target::named_url).collect();
        let each = targets.iter_mut();
        each.for_each(|target| target.set_members(&members));
        Ok(targets)
    }

    /// Prepares a stopped server that can be added to `other`'s cluster.
    pub fn newcomer(other: &Target) -> io::Result<Target> {
        let existing = ["--initial-cluster-state", "existing"];
        let mut target = Target::prepare_as(other.kind.clone(), &existing, other.launch.clone())?;
        target.name = format!("m{}", target.peer_port);
        target.is_spread = other.is_spread;
        Ok(target)
    }

    /// The flags that set the executors and logs of a [`Kind::Stoa`].
    pub(super) fn layout(&self) -> Vec<String> {
        let has = |name: &str| self.extra.iter().any(|flag| flag.starts_with(name));
        let is_sharded = self.kind != Kind::Stoa(1);
        if has("--cores") {
            Vec::new()
        } else if self.is_spread && is_sharded && !has("--tuning-profile") {
            SPREAD.map(str::to_owned).to_vec()
        } else {
            let cpus = std::thread::available_parallelism().map_or(2, |n| n.get().max(2));
            vec!["--cores".to_owned(), cpus.to_string()]
        }
    }

    /// Makes the server re-execute itself, as after a checkpoint transfer, and waits until it
    /// serves again. Release builds do not support this.
    pub fn reexec(&mut self) -> io::Result<()> {
        let stopped = || io::Error::other("the server is not running");
        let mut process = self.process.take().ok_or_else(stopped)?;
        let from = process.log_len();
        process.signal(libc::SIGRTMIN())?;
        let ready = self.wait_ready(&mut process, from);
        self.process = Some(process);
        ready
    }

    /// Sets `--initial-cluster` for the next start, from each member's [`Target::named_url`].
    pub fn set_members(&mut self, members: &[String]) {
        self.members = Some(members.join(","));
    }

    /// This member's `name=url` entry for `--initial-cluster`.
    pub fn named_url(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// Picks a new peer port for the next start.
    ///
    /// # Errors
    /// If no port can be bound.
    pub fn move_peers(&mut self) -> io::Result<()> {
        self.peer_port = free_port()?;
        Ok(())
    }

    /// Uses an `https://` peer URL from the next start.
    pub fn secure_peers(&mut self) {
        self.launch.peers_secured = true;
    }

    /// Advertises `url` from the next start, and keeps listening where it did.
    pub fn advertise(&mut self, url: String) {
        self.advertised = Some(url);
    }

    /// The advertised peer URL.
    pub fn peer_url(&self) -> String {
        match (&self.advertised, &self.proxy) {
            (Some(url), _) => url.clone(),
            (None, Some(proxy)) => format!("{}://{}", self.peer_scheme(), proxy.addr()),
            (None, None) => self.listen_peer_url(),
        }
    }

    /// Impersonates `other` from the next start: takes its flags but keeps its own listen
    /// addresses.
    pub fn impersonate(&mut self, other: &Target) {
        self.name.clone_from(&other.name);
        self.members.clone_from(&other.members);
        self.extra.clone_from(&other.extra);
        self.advertised = Some(other.peer_url());
    }

    /// The address that it listens on for peers.
    pub fn peer_addr(&self) -> SocketAddr {
        (self.ip, self.peer_port).into()
    }

    pub(super) fn listen_peer_url(&self) -> String {
        format!("{}://{}:{}", self.peer_scheme(), self.ip, self.peer_port)
    }

    fn peer_scheme(&self) -> &'static str {
        match self.launch.peers_secured {
            true => "https",
            false => "http",
        }
    }

    /// Closes all inbound peer connections. Requires `Launch::peer_delay`.
    pub fn cut_peers(&self) {
        self.proxy.as_ref().inspect(|proxy| proxy.cut());
    }

    /// The proxy in front of the peer port, with `Launch::peer_delay`.
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref()
    }

    /// Starts a member that has run before, and does not wait for it. Returns the offset in its log
    /// for [`Target::is_ready_since`].
    pub fn begin_restart(&mut self) -> io::Result<u64> {
        assert!(self.ran, "a first start may need other ports");
        self.kill();
        let (process, from) = self.begin()?;
        self.process = Some(process);
        Ok(from)
    }

    /// Whether the server runs, and has logged after offset `from` that it serves.
    pub fn is_ready_since(&mut self, from: u64) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|it| it.wait_for_line(READY, from, Duration::ZERO).is_ok())
    }

    /// Starts all members at once, and waits until each serves.
    pub fn restart_all(targets: &mut [Target]) -> io::Result<()> {
        let mut begun = Vec::new();
        for target in targets.iter_mut() {
            target.kill();
            begun.push(target.begin()?);
        }
        Target::all_serve(targets, begun)
    }

    /// Starts the members in `order`, each once the previous one's peer port is open, and waits
    /// until all are ready.
    pub fn restart_in(targets: &mut [Target], order: &[usize]) -> io::Result<()> {
        targets.iter_mut().for_each(Target::kill);
        let mut begun = BTreeMap::new();
        for at in order {
            let target = &targets[*at];
            let (mut process, from) = target.begin()?;
            let deadline = Deadline::start();
            while TcpStream::connect((target.ip, target.peer_port)).is_err() {
                deadline.check();
                if let Some(ended) = process.try_wait()? {
                    return Err(io::Error::other(format!("ended with {ended}")));
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            begun.insert(*at, (process, from));
        }
        Target::all_serve(targets, begun.into_values().collect())
    }

    /// Spawns the process and returns it with the log offset where its output starts.
    fn begin(&self) -> io::Result<(Process, u64)> {
        let from = std::fs::metadata(self.log_path()).map_or(0, |m| m.len());
        let process = Process::spawn(&mut self.command(), &self.log_path())?;
        Ok((process, from))
    }

    fn all_serve(targets: &mut [Target], begun: Vec<(Process, u64)>) -> io::Result<()> {
        for (target, (mut process, from)) in targets.iter_mut().zip(begun) {
            target.wait_ready(&mut process, from)?;
            target.process = Some(process);
        }
        for target in targets {
            target.wait_settled()?;
            target.ran = true;
        }
        Ok(())
    }

    /// Waits for a leader and returns its index in `targets`.
    pub async fn leader(targets: &[Target]) -> usize {
        let deadline = Deadline::start();
        loop {
            deadline.check();
            for (at, target) in targets.iter().enumerate() {
                if target.is_running() && target.leads().await {
                    return at;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Transfers leadership to the next member in `targets` and returns its index. Retries on
    /// timeouts, which occur on a busy machine.
    ///
    /// # Errors
    /// Any error other than a timeout.
    pub async fn move_leader(targets: &[Target]) -> Result<usize, Status> {
        let deadline = Deadline::start();
        loop {
            deadline.check();
            let leads = Target::leader(targets).await;
            let next = (leads + 1) % targets.len();
            let request = pb::MoveLeaderRequest {
                target_id: targets[next]
                    .status()
                    .await?
                    .header
                    .unwrap_or_default()
                    .member_id,
            };
            let leader = Client::connect(targets[leads].addr()).await;
            let leader = leader.map_err(Status::transport)?;
            let path = "/etcdserverpb.Maintenance/MoveLeader";
            match leader.unary(path, &request).await {
                Ok(pb::MoveLeaderResponse { .. }) => return Ok(next),
                Err(status) if status.message.contains("timed out") => {}
                Err(status) => return Err(status),
            }
        }
    }

    pub(super) async fn leads(&self) -> bool {
        let status = self.status().await;
        status.is_ok_and(|status| status.header.is_some_and(|h| h.member_id == status.leader))
    }
}
