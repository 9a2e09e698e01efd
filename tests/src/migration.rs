//! Runs `stoa migrate` between servers under test. For the cases `migrate` and the benchmark.

use std::io;
use std::process::Command;

use testkit::limit::WAIT_TIMEOUT;
use testkit::node;
use testkit::process::Process;
use testkit::target::Target;

use crate::snapshots::{command, default_restore_command, said};

pub struct Migration {
    pub etcd: Vec<Target>,
    /// Stopped and without data until [`Self::restore`].
    pub stoa: Vec<Target>,
    /// For every command.
    pub flags: Vec<&'static str>,
}

impl Migration {
    pub fn command(&self, words: &[&str]) -> io::Result<Command> {
        let all = |members: &[Target]| {
            members
                .iter()
                .map(Target::endpoint)
                .collect::<Vec<_>>()
                .join(",")
        };
        let mut command = command(&node::stoa()?, &["migrate"]);
        command
            .args(words)
            .args(&self.flags)
            .current_dir(self.etcd[0].home());
        command
            .env("ETCDCTL_ENDPOINTS", all(&self.etcd))
            .env("ETCDCTL_DIAL_TIMEOUT", "60s");
        command.env("STOA_MIGRATE_TO", all(&self.stoa));
        Ok(command)
    }

    /// Runs a command to its end, and returns what it printed.
    pub fn run(&self, words: &[&str]) -> io::Result<String> {
        said(self.command(words)?)
    }

    pub fn spawn(&self, words: &[&str]) -> io::Result<Process> {
        let log = self.etcd[0]
            .home()
            .join(format!("{}.log", rand::random::<u64>()));
        Process::spawn(&mut self.command(words)?, &log)
    }

    /// Runs `start` until it has saved the snapshot.
    pub fn start(&self) -> io::Result<Process> {
        let mut start = self.spawn(&["start", "seed.db"])?;
        start.wait_for_line("leave this running", 0, WAIT_TIMEOUT)?;
        Ok(start)
    }

    /// Restores the snapshot on Stoa's members, and starts them.
    pub fn restore(&mut self, flags: &[&str]) -> io::Result<()> {
        let (program, seed) = (node::stoa()?, self.etcd[0].home().join("seed.db"));
        for member in &self.stoa {
            let mut restore = command(&program, &["migrate"]);
            restore.args(
                default_restore_command(member, &program, &seed, flags)
                    .get_args()
                    .skip(1),
            );
            said(restore)?;
        }
        Target::restart_all(&mut self.stoa)
    }
}

/// Waits until `start` or `follow` has verified the standby.
pub fn wait_following(follower: &mut Process) -> io::Result<()> {
    follower.wait_for_line("following etcd", 0, WAIT_TIMEOUT)
}
