//! One or more confined members. Calls and waits outlast a busy machine's timeouts and elections,
//! but fail as soon as a member has died.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use testkit::client::{Client, Status};
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Launch, Target};

use super::member::Member;
use super::refusal::Refusal;

pub const SHARDS: u16 = 4;
pub const CORES: &str = "--cores=3";
const FLAGS: [&str; 2] = ["--max-txn-ops=1000", "--election-timeout=3000"];
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Cluster {
    // Dropped first: only an empty cgroup can be removed.
    pub targets: Vec<Target>,
    pub members: Vec<Arc<Member>>,
}

/// Whom a call asks.
#[derive(Clone, Copy, Debug)]
pub enum At {
    Leader,
    Member(usize),
}

impl Cluster {
    /// Starts a member for each limit.
    pub fn start(limits_mib: &[u64]) -> Self {
        Self::prepare(limits_mib, SHARDS, &[CORES]).started()
    }

    /// The same, with this round trip between the members.
    pub fn start_apart(limits_mib: &[u64], round_trip: Duration) -> Self {
        let launch = Launch {
            peer_delay: Some(round_trip / 2),
            ..Launch::default()
        };
        Self::prepare_as(limits_mib, SHARDS, &[CORES], &launch).started()
    }

    pub fn prepare(limits_mib: &[u64], shards: u16, flags: &[&str]) -> Self {
        Self::prepare_as(limits_mib, shards, flags, &Launch::default())
    }

    pub fn prepare_as(limits_mib: &[u64], shards: u16, flags: &[&str], launch: &Launch) -> Self {
        let (kind, flags) = (Kind::Stoa(shards), [&FLAGS[..], flags].concat());
        let mut targets =
            Target::prepare_cluster_as(&kind, limits_mib.len(), &flags, launch).unwrap();
        let pairs = targets.iter_mut().zip(limits_mib);
        let members = pairs
            .map(|(target, mib)| Arc::new(Member::confine(target, *mib)))
            .collect();
        Self { targets, members }
    }

    pub fn started(mut self) -> Self {
        if let Err(error) = Target::restart_all(&mut self.targets) {
            panic!("a member did not start: {error}\n{self}");
        }
        self
    }

    /// Prepares a further member, and returns its peer URL.
    pub fn prepare_newcomer(&mut self, limit_mib: u64) -> String {
        let mut target = Target::newcomer(&self.targets[0]).unwrap();
        let mut flags = vec![CORES, "--initial-cluster-state=existing"];
        flags.extend(FLAGS);
        target.set_extra(&flags);
        let mut urls: Vec<String> = self.targets.iter().map(Target::named_url).collect();
        urls.push(target.named_url());
        target.set_members(&urls);
        let url = target.peer_url();
        self.members
            .push(Arc::new(Member::confine(&mut target, limit_mib)));
        self.targets.push(target);
        url
    }

    pub fn kill(&mut self, at: usize) {
        self.assert_alive("the steps before a planned kill");
        self.targets[at].kill();
    }

    pub fn restart(&mut self, at: usize) {
        self.kill(at);
        if let Err(error) = self.targets[at].restart() {
            panic!("a member did not start: {error}\n{}", self.members[at]);
        }
    }

    /// The members that the test has not stopped.
    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.targets.len()).filter(move |at| self.targets[*at].is_running())
    }

    pub fn assert_alive(&self, during: &str) {
        for at in self.running() {
            let member = &self.members[at];
            let is_alive = member.cgroup.kills() == 0 && member.cgroup.pid().is_some();
            assert!(is_alive, "a member died during {during}\n{member}");
        }
    }

    pub fn wait_for<'a>(&'a self, what: &'a str) -> Wait<'a> {
        Wait {
            cluster: self,
            what,
            begun: Instant::now(),
        }
    }

    pub async fn leader(&self) -> usize {
        let wait = self.wait_for("an election");
        loop {
            for at in self.running() {
                if let Ok(status) = self.targets[at].status().await
                    && status.header.unwrap().member_id == status.leader
                {
                    return at;
                }
            }
            wait.pause().await;
        }
    }

    /// Repeats `call` until it succeeds or its refusal is not transient.
    pub async fn call<T>(
        &self,
        at: At,
        what: &str,
        call: impl AsyncFn(&Client) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let wait = self.wait_for(what);
        loop {
            let member = match at {
                At::Member(at) => at,
                At::Leader if self.members.len() == 1 => 0,
                At::Leader => self.leader().await,
            };
            match self.members[member].attempt(what, &call).await {
                Err(status) if Refusal::of(&status).is_some_and(Refusal::is_transient) => {}
                result => return result,
            }
            wait.pause().await;
        }
    }

    /// As [`Cluster::call`], for a call that may not be refused.
    pub async fn must<T>(
        &self,
        at: At,
        what: &str,
        call: impl AsyncFn(&Client) -> Result<T, Status>,
    ) -> T {
        let result = self.call(at, what, call).await;
        result.unwrap_or_else(|status| panic!("{what} was refused at {at:?}: {status}\n{self}"))
    }

    #[track_caller]
    pub fn assert_refused<T>(&self, result: Result<T, Status>, text: &str) {
        let status = result.err();
        let says_so = status.as_ref().is_some_and(|it| it.message.contains(text));
        assert!(says_so, "no refusal with {text:?}: {status:?}\n{self}");
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.members.iter().try_for_each(|it| write!(f, "{it}"))
    }
}

/// Paces and bounds a polling loop.
pub struct Wait<'a> {
    cluster: &'a Cluster,
    what: &'a str,
    begun: Instant,
}

impl Wait<'_> {
    pub async fn pause(&self) {
        let (cluster, what) = (self.cluster, self.what);
        tokio::time::sleep(POLL_INTERVAL).await;
        cluster.assert_alive(what);
        let is_in_time = self.begun.elapsed() < WAIT_TIMEOUT;
        assert!(is_in_time, "timed out waiting for {what}\n{cluster}");
    }
}
