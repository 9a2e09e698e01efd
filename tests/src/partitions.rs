//! Network partitions and process pauses in a cluster, for `tests/cases/cluster/cuts.rs`.

use std::io;
use std::sync::Arc;

use testkit::client::run;
use testkit::hosts::Hosts;
use testkit::target::{Kind, Launch, Target};

/// Members are numbered from the leader, which is 0.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Drops all packets from the first member of each pair to the second.
    Cut(&'static [(usize, usize)]),
    /// Sends SIGSTOP to a member.
    Pause(usize),
    /// Drops one in so many packets to each member, at random.
    Loss(u32),
}

/// Faults that leave a quorum of three members connected, with their names.
pub const FAULTS: [(&str, Fault); 9] = [
    (
        "leader isolated",
        Fault::Cut(&[(0, 1), (1, 0), (0, 2), (2, 0)]),
    ),
    ("leader cannot send", Fault::Cut(&[(0, 1), (0, 2)])),
    ("leader cannot receive", Fault::Cut(&[(1, 0), (2, 0)])),
    (
        "follower isolated",
        Fault::Cut(&[(1, 0), (0, 1), (1, 2), (2, 1)]),
    ),
    (
        "follower cut from the leader",
        Fault::Cut(&[(1, 0), (0, 1)]),
    ),
    (
        "followers cut from each other",
        Fault::Cut(&[(1, 2), (2, 1)]),
    ),
    ("leader paused", Fault::Pause(0)),
    ("follower paused", Fault::Pause(1)),
    ("5% of packets lost", Fault::Loss(20)),
];

/// Members that each run in their own network namespace.
pub struct Cluster {
    pub members: Vec<Target>,
    hosts: Arc<Hosts>,
}

impl Cluster {
    /// Starts `size` members and moves the calling thread into their network.
    pub fn start(kind: &Kind, size: usize, launch: Launch) -> io::Result<Self> {
        Self::start_with(kind, size, &[], launch)
    }

    /// As [`Cluster::start`], with `flags` for each member.
    pub fn start_with(
        kind: &Kind,
        size: usize,
        flags: &[&str],
        mut launch: Launch,
    ) -> io::Result<Self> {
        let hosts = Hosts::new(size)?;
        launch.hosts = Some(hosts.clone());
        let members = Target::cluster_as(kind, size, flags, &launch)?;
        Ok(Self { members, hosts })
    }

    /// Waits for a leader and applies `fault` until [`Cluster::heal`].
    pub fn inject(&self, fault: Fault) -> io::Result<()> {
        let leader = run(Target::leader(&self.members));
        let host = |member| (leader + member) % self.members.len();
        match fault {
            Fault::Cut(pairs) => pairs
                .iter()
                .try_for_each(|&(from, to)| self.hosts.cut(host(from), host(to))),
            Fault::Pause(member) => self.members[host(member)].process().signal(libc::SIGSTOP),
            Fault::Loss(one_in) => {
                (0..self.members.len()).try_for_each(|at| self.hosts.lose(at, one_in))
            }
        }
    }

    /// Cuts all links of `members[at]` until [`Cluster::heal`]. With a `peer_delay` the links pass
    /// this thread's host, so its clients lose that member too.
    pub fn isolate(&self, at: usize) -> io::Result<()> {
        if self.members[at].proxy().is_some() {
            return self.hosts.cut(at, self.hosts.own());
        }
        let mut others = (0..self.members.len()).filter(|other| *other != at);
        others.try_for_each(|other| self.hosts.cut(at, other).and(self.hosts.cut(other, at)))
    }

    /// Ends all faults.
    pub fn heal(&self) -> io::Result<()> {
        self.hosts.heal()?;
        let resume = |member: &Target| member.process().signal(libc::SIGCONT);
        self.members.iter().try_for_each(resume)
    }
}
