//! Host faults: a process pauses and resumes, a disk stalls, or a disk operation fails, after which
//! the member exits and is restarted.

use std::time::Duration;

use engine::env::memory::OpKind;
use engine::error::Error;

use super::Cluster;
use crate::sim::network::Member;

/// Disk operations that may fail. File syncs are excluded: no server can detect data that is still
/// readable after its fsync failed.
const FAILURES: [(&str, OpKind); 7] = [
    ("wal/", OpKind::Write),
    ("wal/", OpKind::Open),
    ("wal/", OpKind::Read),
    ("pages/", OpKind::Write),
    ("checkpoint/", OpKind::Write),
    ("checkpoint/", OpKind::Rename),
    ("", OpKind::SyncDir),
];

impl Cluster {
    pub(super) fn fail_host(&self) {
        let mut fate = self.fate.borrow_mut();
        let running = self.members().filter(|member| member.life.get() != 0);
        let running: Vec<&Member> = running.collect();
        let Some(member) = running.get(fate.below(running.len().max(1) as u64) as usize) else {
            return;
        };
        match fate.below(6) {
            0 | 1 => {
                self.summary.borrow_mut().pauses += 1;
                self.executor.pause(member.life.get());
            }
            2 => {
                self.summary.borrow_mut().pauses += 1;
                member.disk_hangs.set(true);
            }
            3 | 4 => {
                let (path, kind) = FAILURES[fate.below(FAILURES.len() as u64) as usize];
                member.disk_fails.set(true);
                member.disk.borrow().fail_next(path, kind);
            }
            _ => self.resume_hosts(),
        }
    }

    /// Gives each host a random clock offset, as if booted at different times.
    pub(super) fn set_clocks(&self) {
        let mut clocks = self.clocks.borrow_mut();
        for member in &self.net.members {
            member
                .clock
                .jump(Duration::from_secs(clocks.below(1 << 24)));
        }
    }

    /// Jumps a random host's clock forward, as after a VM migration.
    pub(super) fn jump_clock(&self) {
        let mut clocks = self.clocks.borrow_mut();
        let member = clocks.below(self.net.members.len() as u64) as usize;
        let most_ms = [50, 1_500, 100_000][clocks.below(3) as usize];
        let ahead = Duration::from_millis(clocks.below(most_ms));
        self.net.members[member].clock.jump(ahead);
        self.summary.borrow_mut().jumps += 1;
    }

    fn resume_hosts(&self) {
        self.executor.resume();
        for member in &self.net.members {
            member.disk_hangs.set(false);
        }
    }

    /// Resumes all hosts and clears pending disk failures.
    pub(super) fn repair_hosts(&self) {
        self.resume_hosts();
        for member in &self.net.members {
            member.disk.borrow().repair();
        }
    }

    /// Shuts down members whose disk failed. They restart with the next general restart, or
    /// immediately once the cluster is healed.
    pub(super) fn end_failed(&self) {
        for member in &self.net.members {
            let is_of_disk = |error: &Error| matches!(error, Error::Storage(_));
            let has_failed = member.stopped().iter().any(is_of_disk);
            let has_failed = member.has_failed.replace(false) || has_failed;
            if has_failed && member.disk_fails.replace(false) {
                self.end(member, false);
                member.disk.borrow().repair();
                self.summary.borrow_mut().failed += 1;
                if self.is_healed.get() {
                    self.start(member);
                }
            }
        }
    }
}
