//! A quorum acknowledges writes, and then all of it but one member, the *holder*, forgets them. If
//! a running member can know of that, no write may be lost. Otherwise the others may go on without
//! the writes, and the holder must then keep out and keep its files. The model does not apply.

use std::time::Duration;

use engine::env::MemoryDisk;
use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::{PutRequest, RangeRequest};

use super::Cluster;
use super::slips::{WITNESSED, has_witness};
use crate::sim::coverage::Rare;
use crate::sim::exec;
use crate::sim::member::{Files, Member};
use crate::sim::network::OUTSIDE;
use crate::sim::tasks::{spawn_in, timeout};

/// How a quorum forgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Amnesia {
    /// Its members go back to copies, and those that were absent have seen them restart since.
    Known,
    /// The same, but nobody except the holder has seen them since.
    Unknown,
    /// All members but the holder are wiped, and found the cluster again.
    Refounded,
}

/// The writes that are forgotten.
const KEYS: usize = 12;

impl Cluster {
    pub(super) fn forget_in_any_way(&self) -> Result<(), String> {
        let kinds = [
            Amnesia::Known,
            Amnesia::Unknown,
            Amnesia::Unknown,
            Amnesia::Refounded,
        ];
        let amnesia = self.fate.borrow_mut().pick(&kinds);
        let absence = self.fate.borrow_mut().pick(&[0, 1, 2, 20]);
        let is_founder = |it: &Member| it.id.0 < 11 + self.members().count() as u64;
        let is_usual = |it: &Member| is_founder(it) && has_witness(&it.disk.borrow().contents());
        let has_changed = self.summary.borrow().joined + self.summary.borrow().left > 0;
        match self.members().count() >= 3 && !has_changed && self.members().all(is_usual) {
            true => self.forget(amnesia, absence * self.election_timeout()),
            false => Ok(()),
        }
    }

    /// Plays `amnesia`. The holder returns after the others have run for `absence`.
    pub(super) fn forget(&self, amnesia: Amnesia, absence: Duration) -> Result<(), String> {
        self.await_members()?;
        self.observer.take();
        // While all members start, the only timer is this scenario's time limit.
        self.executor.limit_disk_delay(self.election_timeout() / 10);
        self.net.may_fork.set(true);
        let holder = self.any_member();
        let others = Vec::from_iter(self.members().filter(|it| it.id != holder.id));
        let (forgetful, absent) = others.split_at(self.members().count() / 2);
        let copies = Vec::from_iter(forgetful.iter().map(|it| it.disk.borrow().contents()));
        let witnessed = WITNESSED * self.settings.get().stretch();
        if amnesia == Amnesia::Known {
            forgetful.iter().for_each(|it| self.crash(it, false));
            self.start_all();
            self.await_members()?;
            self.pass(witnessed)?;
        }
        absent.iter().for_each(|it| self.crash(it, true));
        self.write_all("kept", KEYS)?;
        self.pass(witnessed)?;
        let quorum = forgetful.iter().copied().chain([holder]);
        quorum.for_each(|it| self.crash(it, self.fate.borrow_mut().one_in(2)));
        match amnesia {
            Amnesia::Refounded => self.refound(&others)?,
            _ => self.roll_back(forgetful, &copies, absent),
        }
        self.pass(absence)?;
        if self.sole_leader().is_some() && self.fate.borrow_mut().one_in(2) {
            self.outrun_logs()?;
        }
        self.start(holder);
        self.check_holder(holder, amnesia)
    }

    fn roll_back(&self, forgetful: &[&Member], copies: &[Files], absent: &[&Member]) {
        for (member, files) in forgetful.iter().zip(copies) {
            member.is_rotten.set(true);
            self.start_with(member, files);
        }
        absent.iter().for_each(|it| self.start(it));
    }

    fn refound(&self, members: &[&Member]) -> Result<(), String> {
        for member in members {
            member.joins.set(false);
            member
                .disk
                .replace(MemoryDisk::new(self.fate.borrow_mut().bits()));
            self.start(member);
        }
        let all_serve = || members.iter().all(|it| it.serves.get()).then_some(());
        self.drive_until("a second founding", all_serve)
    }

    /// Has the running members purge their logs beyond the holder's, which then needs a checkpoint.
    fn outrun_logs(&self) -> Result<(), String> {
        self.write_all("other", 3 * KEYS)?;
        for (member, cores) in self
            .members()
            .filter_map(|it| Some((it, self.net.serving(it.id)?)))
        {
            let written = async move { drop(cores[0].maintenance.checkpoint_now().await) };
            self.drive(
                "a checkpoint",
                spawn_in(OUTSIDE, spawn_in(member.life.get(), written)),
            )?
            .ok();
        }
        Ok(())
    }

    /// Puts `count` keys under `prefix`, each until it is acknowledged.
    fn write_all(&self, prefix: &str, count: usize) -> Result<(), String> {
        let (deadline, mut written) = (self.deadline(), 0);
        while written < count {
            deadline.check(&self.executor)?;
            let (life, cores) = self.drive_until("a leader", || self.net.choose(true))?;
            let put = PutRequest {
                key: format!("{prefix}/{written}").into(),
                value: vec![1; 300].into(),
                ..PutRequest::default()
            };
            let put = spawn_in(life, async move { cores[0].writes.put(&put).await.is_ok() });
            match self.drive(
                "a put",
                spawn_in(OUTSIDE, timeout(10 * self.election_timeout(), put)),
            )? {
                Ok(Ok(true)) => written += 1,
                _ => self.pass(self.election_timeout())?,
            }
        }
        Ok(())
    }

    fn check_holder(&self, holder: &Member, amnesia: Amnesia) -> Result<(), String> {
        let all_serve = || self.members().all(|it| it.serves.get());
        let has_ended = || all_serve() || holder.life.get() == 0;
        self.pass_until(120 * self.election_timeout(), has_ended)?;
        if all_serve() && amnesia != Amnesia::Refounded {
            return self.members().try_for_each(|it| self.check_keys(it));
        }
        if amnesia == Amnesia::Known || holder.serves.get() || holder.is_wiped.get() {
            let (id, state) = (holder.id, self.describe());
            return Err(format!(
                "{amnesia:?} amnesia, with node {id} as the holder\n{state}"
            ));
        }
        self.book
            .reach_if(holder.life.get() == 0, Rare::HolderStopped);
        self.members()
            .for_each(|it| it.is_member.set(it.id == holder.id || it.life.get() != 0));
        self.force(holder)?;
        self.check_keys(holder)
    }

    /// Checks that `member` has the writes that were acknowledged.
    fn check_keys(&self, member: &Member) -> Result<(), String> {
        let cores = self.drive_until("a reader", || self.net.serving(member.id))?;
        let mut request = RangeRequest::all(KeyRange::from_wire("kept/".into(), "kept0".into()));
        request.serializable = true;
        let read = async move { cores[0].reads.range(&request).await };
        let read = self.drive("the keys", spawn_in(member.life.get(), read))?;
        match exec::decode(&read.map_err(|error| error.to_string())?)?.len() {
            KEYS => Ok(()),
            count => Err(format!("node {} has {count} of {KEYS} keys", member.id)),
        }
    }

    /// Ends the members that have found their history to be another than their peers'.
    pub(super) fn end_diverged(&self) {
        let is_diverged =
            |it: &Error| matches!(it, Error::Identity(why) if why.contains("founded"));
        for member in self.members().filter(|_| self.net.may_fork.get()) {
            if member.stopped().iter().any(is_diverged) {
                self.end(member, false);
            }
        }
    }
}
