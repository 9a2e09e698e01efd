//! Begins and ends one disturbance. No step waits, so that one thread can play several at once.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use loadgen::client::Status;
use rustix::process::Signal;
use testkit::process::Process;

use super::job::Job;
use super::kubernetes::Backup;
use super::members::Members;
use super::plan::Kind;
use super::record::{Death, Disturbance, MEMBERS, Recorder, member_name};
use super::{heavy, hog};
use crate::Failure;

/// Less than the steady load needs, so that a backlog builds up.
const LINK_BYTES_PER_SECOND: usize = 1_500_000;
const CPU_PARTS: u32 = 8;

/// The hog's part of the limit is more than a full cache leaves free, and less than that cache.
const HOG_EIGHTHS: u32 = 3;
/// The hog grows for this part of its time, and then holds what it has.
const HOG_GROWTH_PART: f64 = 0.8;

const SNAPSHOT_TIME_MAX_S: f64 = 600.0;

/// A disturbance that has begun. If it is dropped, its clients and its hog end. What it has done to
/// the members ends with them.
pub struct Running {
    kind: Kind,
    member: Option<usize>,
    began: f64,
    length: Duration,
    moved_bytes: Arc<AtomicU64>,
    clients: Option<Job<Result<(), Status>>>,
    hog: Option<Process>,
    /// How many the backup had saved at the beginning.
    snapshots: usize,
}

impl Running {
    /// Strikes `member`, or else all. `home` serves the steady clients.
    pub fn begin(
        (kind, member, length): (Kind, Option<usize>, Duration),
        home: usize,
        members: &mut Members,
        backup: Option<&Backup>,
        recorder: &Recorder,
    ) -> Result<Self, Failure> {
        let mut running = Self {
            kind,
            member,
            began: recorder.now(),
            length,
            moved_bytes: Arc::default(),
            clients: None,
            hog: None,
            snapshots: backup.map_or(0, Backup::snapshots),
        };
        let (hosts, moved_bytes) = (members.hosts.clone(), running.moved_bytes.clone());
        match kind {
            Kind::Floods | Kind::Relists | Kind::Update | Kind::Snapshot => {
                running.clients = Some(Job::spawn(async move || {
                    match kind {
                        Kind::Floods => heavy::flood(&hosts, home, length, &moved_bytes).await,
                        Kind::Relists => heavy::relist(&hosts, &moved_bytes).await,
                        Kind::Snapshot => heavy::add_role(&hosts[home]).await?,
                        _ => heavy::update(&hosts[home], &moved_bytes).await?,
                    }
                    Ok(())
                }));
            }
            Kind::MemoryHog => {
                let group = hosts[running.only_member()].memory.dir();
                let log = members.scratch().join("hog.log");
                let growth = length.mul_f64(HOG_GROWTH_PART);
                let mib = members.memory_mib / 8 * HOG_EIGHTHS;
                running.hog = Some(hog::spawn(group, mib, growth, &log)?);
            }
            Kind::KilledLeader => members.kill(running.only_member(), length),
            Kind::StalledDisk | Kind::NarrowLink | Kind::SlowCpu | Kind::SilentLeader => {
                running.switch(members, true)?;
            }
        }
        Ok(running)
    }

    /// Ends the disturbance if its time has come, and then returns what it was.
    pub fn try_end(
        &mut self,
        members: &Members,
        backup: Option<&Backup>,
        recorder: &Recorder,
    ) -> Result<Option<Disturbance>, Failure> {
        self.watch_hog(recorder)?;
        let done = self.clients.as_mut().and_then(Job::try_join).transpose();
        let done = done.map_err(|why| format!("the {} failed: {why}", self.kind.name()))?;
        // The end is noted first, since a member may answer as soon as it is released.
        let now = recorder.now();
        let is_over = match self.kind {
            Kind::Update => done.is_some(),
            Kind::Snapshot if now > self.began + SNAPSHOT_TIME_MAX_S => {
                return Err(format!("no snapshot was saved in {SNAPSHOT_TIME_MAX_S} s").into());
            }
            Kind::Snapshot => {
                backup.expect("only Stoa takes snapshots").snapshots() > self.snapshots
            }
            Kind::KilledLeader => members.serves(self.only_member()),
            _ => now >= self.began + self.length.as_secs_f64(),
        };
        if !is_over {
            return Ok(None);
        }
        self.switch(members, false)?;
        (self.clients, self.hog) = (None, None);
        Ok(Some(Disturbance {
            kind: self.kind,
            member: self.member,
            span: self.began..now,
            moved_bytes: self.moved_bytes.load(Relaxed),
        }))
    }

    /// The kernel may kill the hog in the place of a member that does not give way.
    fn watch_hog(&mut self, recorder: &Recorder) -> Result<(), Failure> {
        if let Some(status) = self
            .hog
            .as_mut()
            .map(Process::try_wait)
            .transpose()?
            .flatten()
        {
            let (at, member) = (recorder.now(), self.only_member());
            let what = format!("the hog beside {} died ({status})", member_name(member));
            recorder.day().deaths.push(Death { at, member, what });
            self.hog = None;
        }
        Ok(())
    }

    /// Sets or lifts a limit of the members. Other kinds of disturbance have none.
    fn switch(&self, members: &Members, is_on: bool) -> Result<(), Failure> {
        for member in self.struck() {
            let host = &members.hosts[member];
            match (self.kind, is_on) {
                (Kind::StalledDisk, true) => host.stall_disk()?,
                (Kind::StalledDisk, false) => host.ration_disk()?,
                (Kind::SlowCpu, true) => host.cpu.limit(CPU_PARTS)?,
                (Kind::SlowCpu, false) => host.cpu.lift()?,
                (Kind::SilentLeader, true) => members.signal(member, Signal::STOP),
                (Kind::SilentLeader, false) => members.signal(member, Signal::CONT),
                (Kind::NarrowLink, _) => {
                    let relay = members.targets[member].proxy().expect("each has a relay");
                    relay.narrow_to(is_on.then_some(LINK_BYTES_PER_SECOND));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn struck(&self) -> Range<usize> {
        self.member.map_or(0..MEMBERS, |it| it..it + 1)
    }

    fn only_member(&self) -> usize {
        self.member.expect("this kind strikes one member")
    }
}
