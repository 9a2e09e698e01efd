//! Host faults: a process pauses, a clock jumps, the number of cores changes, or a disk stalls,
//! fails or fills.

use std::time::Duration;

use engine::env::memory::OpKind;
use engine::error::Error;

use super::Cluster;
use crate::sim::member::{CORES_MAX, Member};

/// Disk operations that may fail.
const FAILURES: [(&str, OpKind); 10] = [
    ("wal/", OpKind::Sync),
    ("pages/", OpKind::Sync),
    ("checkpoint/", OpKind::Sync),
    ("wal/", OpKind::Write),
    ("wal/", OpKind::Open),
    ("wal/", OpKind::Read),
    ("pages/", OpKind::Write),
    ("checkpoint/", OpKind::Write),
    ("checkpoint/", OpKind::Rename),
    ("", OpKind::SyncDir),
];

/// Free bytes on a disk that is not full.
const PLENTY: u64 = 1 << 40;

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
                if kind == OpKind::Sync {
                    member.needs_power_cycle.set(true);
                }
                member.disk.borrow().fail_next(path, kind);
            }
            _ => self.resume_hosts(),
        }
    }

    /// A random member other than `but`, if there is one.
    pub(super) fn any_other(&self, but: &Member) -> Option<&Member> {
        let others: Vec<&Member> = self.members().filter(|it| it.id != but.id).collect();
        (!others.is_empty()).then(|| self.fate.borrow_mut().pick(&others))
    }

    pub(super) fn any_member(&self) -> &Member {
        let members: Vec<&Member> = self.members().collect();
        members[self.fate.borrow_mut().below(members.len() as u64) as usize]
    }

    /// Gives a random member another number of cores and lanes, now or at its next start.
    pub(super) fn resize_host(&self) {
        let member = self.any_member();
        let mut fate = self.fate.borrow_mut();
        let cores = fate.between(1, CORES_MAX as u64);
        let lanes = fate.between(1, cores);
        member.executors.set((cores as u16, lanes as u16));
        self.summary.borrow_mut().resized += 1;
        if member.life.get() != 0 && fate.one_in(2) {
            self.crash(member, fate.one_in(2));
            self.start(member);
        }
    }

    /// Leaves a random member's disk little or no space, or frees it.
    pub(super) fn fill_disk(&self) {
        let member = self.any_member();
        let free = [0, 64 << 10, 256 << 10, PLENTY][self.fate.borrow_mut().below(4) as usize];
        member.disk.borrow().set_free_bytes(free);
        self.summary.borrow_mut().filled += u64::from(free < PLENTY);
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
        let now_ns = self.executor.now_ns();
        self.book.with(|model| model.clock_jumped(now_ns));
        self.summary.borrow_mut().jumps += 1;
    }

    /// Ends every pause, hang and stall.
    pub(super) fn resume_hosts(&self) {
        self.executor.resume();
        self.net
            .resume_connections(!self.executor.steps().is_multiple_of(4));
        for member in &self.net.members {
            member.disk_hangs.set(false);
        }
    }

    /// Resumes all hosts and clears pending disk failures.
    pub(super) fn repair_hosts(&self) {
        self.resume_hosts();
        for member in &self.net.members {
            member.disk.borrow().repair();
            if self.summary.borrow().filled > 0 {
                member.disk.borrow().set_free_bytes(PLENTY);
            }
        }
    }

    /// Shuts down members whose disk failed. They restart with the next general restart, or
    /// immediately once the cluster is healed.
    pub(super) fn end_failed(&self) {
        for member in &self.net.members {
            let is_of_disk = |error: &Error| matches!(error, Error::Io(_));
            let has_failed = member.stopped().iter().any(is_of_disk);
            let was_refused = member.has_failed.replace(false);
            if was_refused || has_failed && member.disk_fails.get() {
                member.disk_fails.set(false);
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
