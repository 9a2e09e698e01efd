//! Plays a day's episodes one after the other, with a measured calm before and after each. It runs
//! on the main thread, since a process that it starts ends with the thread that has started it.

use std::time::Duration;

use futures::future::join3;
use loadgen::progress::Stop;
use testkit::target::Target;

use super::disturbance::Running;
use super::heavy::list_twice;
use super::job::Job;
use super::kubernetes::{Backup, PLAYED_MEMBER, Player};
use super::members::Members;
use super::observer::Observer;
use super::plan::{Planned, Whom};
use super::record::{Disturbance, Episode, List, Lists, MEMBERS, Recorder, Span};
use super::steady::Steady;
use crate::{Failure, wait};

const TICK: Duration = Duration::from_millis(20);

/// The calm that is measured before an episode.
const BEFORE_S: f64 = 5.0;
/// The time that the members have to return to calm, and the calm that is then measured.
const RETURN_S: f64 = 10.0;
const AFTER_S: f64 = 10.0;
/// No list begins this close to a compaction, whose reads would count as the list's.
const COMPACTION_MARGIN_S: f64 = 3.0;

pub struct Director<'a> {
    members: &'a mut Members,
    player: &'a mut Player,
    backup: Option<&'a mut Backup>,
    recorder: &'a Recorder,
    observer: Observer,
    steady: Steady,
    /// Each member's last list.
    lists: [List; MEMBERS],
    /// Divides all lengths and waits.
    hurry: f64,
    stop: Stop,
}

impl<'a> Director<'a> {
    /// Starts the steady clients, and takes the lists that the first episode is compared with.
    pub fn start(
        members: &'a mut Members,
        player: &'a mut Player,
        backup: Option<&'a mut Backup>,
        recorder: &'a Recorder,
        hurry: u32,
        stop: Stop,
    ) -> Result<Self, Failure> {
        let leader = wait(Target::leader(&members.targets));
        let mut director = Self {
            observer: Observer::start(members.hosts.clone(), leader, recorder.clone()),
            steady: Steady::start(members.hosts.clone(), home_beside(leader), recorder.clone()),
            members,
            player,
            backup,
            recorder,
            lists: Default::default(),
            hurry: hurry.into(),
            stop,
        };
        // The fill has disturbed the members too.
        director.rest(RETURN_S)?;
        director.list()?;
        match director.lists.iter().find_map(|it| it.error.as_ref()) {
            Some(why) => Err(format!("a list failed before any disturbance: {why}").into()),
            None => Ok(director),
        }
    }

    /// Spreads `episodes` over `length`, or takes as long as they need.
    pub fn play_period(
        &mut self,
        period: u32,
        episodes: &[Vec<Planned>],
        length: Duration,
    ) -> Result<(), Failure> {
        let began = self.recorder.now();
        for (planned, done) in episodes.iter().zip(1..) {
            let names = Vec::from_iter(planned.iter().map(|it| it.kind.name())).join(", ");
            eprintln!(
                "{:.0} s, period {}: {names}",
                self.recorder.now(),
                period + 1
            );
            let episode = self.play_episode(planned)?;
            self.recorder.day().episodes.push(episode);
            self.wait_until(
                began + length.as_secs_f64() * f64::from(done) / episodes.len() as f64,
            )?;
        }
        let ended = self.recorder.now();
        self.recorder.day().periods.push(began..ended);
        Ok(())
    }

    fn play_episode(&mut self, planned: &[Planned]) -> Result<Episode, Failure> {
        self.wait_for_members()?;
        if self.steady.home() == self.observer.leader() {
            self.steady.move_to(home_beside(self.steady.home()));
        }
        let before = self.rest(BEFORE_S)?;
        let disturbances = self.disturb(planned)?;
        let mut ended = disturbances
            .iter()
            .map(|it| it.span.end)
            .fold(0.0, f64::max);
        if !self.members.all_serve() {
            self.wait_for_members()?;
            ended = self.recorder.now();
        }
        self.wait_until(ended + RETURN_S / self.hurry)?;
        let after = self.rest(AFTER_S)?;
        Ok(Episode {
            home: self.steady.home(),
            before,
            disturbances,
            ended,
            after,
            lists_before: self.lists.clone(),
            lists_after: self.list()?,
        })
    }

    /// Returns the disturbances in the order in which they began.
    fn disturb(&mut self, planned: &[Planned]) -> Result<Vec<Disturbance>, Failure> {
        let (began, hurry) = (self.recorder.now(), self.hurry);
        let (mut waiting, mut running, mut ended) = (planned.to_vec(), Vec::new(), Vec::new());
        while ended.len() < planned.len() {
            let passed_s = self.recorder.now() - began;
            for due in waiting.extract_if(.., |it| it.after_s / hurry <= passed_s) {
                running.push(self.begin(due)?);
            }
            self.tick()?;
            for mut one in std::mem::take(&mut running) {
                match one.try_end(self.members, self.backup.as_deref(), self.recorder)? {
                    Some(disturbance) => ended.push(disturbance),
                    None => running.push(one),
                }
            }
        }
        ended.sort_by(|a, b| a.span.start.total_cmp(&b.span.start));
        Ok(ended)
    }

    fn begin(&mut self, planned: Planned) -> Result<Running, Failure> {
        let home = self.steady.home();
        let member = match planned.whom {
            Whom::Leader => Some(self.observer.leader()),
            Whom::Home => Some(home),
            Whom::All => None,
        };
        let length = Duration::from_secs_f64(planned.length_s / self.hurry);
        Running::begin(
            (planned.kind, member, length),
            home,
            self.members,
            self.backup.as_deref(),
            self.recorder,
        )
    }

    /// Lists the pods at all members at once.
    fn list(&mut self) -> Result<[Lists; MEMBERS], Failure> {
        self.wait_for_members()?;
        // The player's clock began with the recorder's.
        let interval = self.player.compaction_interval.as_secs_f64();
        let nearest = (self.recorder.now() / interval).round() * interval;
        let margin = COMPACTION_MARGIN_S / self.hurry;
        if (self.recorder.now() - nearest).abs() < margin {
            self.wait_until(nearest + margin)?;
        }
        let [a, b, c] = self.members.hosts.clone();
        let mut job = Job::spawn(async move || {
            <[Lists; MEMBERS]>::from(join3(list_twice(&a), list_twice(&b), list_twice(&c)).await)
        });
        loop {
            if let Some(lists) = job.try_join() {
                self.lists = lists.each_ref().map(|it| it.last().clone());
                return Ok(lists);
            }
            self.tick()?;
        }
    }

    fn rest(&mut self, seconds: f64) -> Result<Span, Failure> {
        let began = self.recorder.now();
        self.wait_until(began + seconds / self.hurry)?;
        Ok(began..self.recorder.now())
    }

    fn wait_until(&mut self, time: f64) -> Result<(), Failure> {
        while self.recorder.now() < time {
            self.tick()?;
        }
        Ok(())
    }

    fn wait_for_members(&mut self) -> Result<(), Failure> {
        while !self.members.all_serve() {
            self.tick()?;
        }
        Ok(())
    }

    /// Every wait of the day consists of these, so that none outlasts a failure or a Ctrl-C.
    fn tick(&mut self) -> Result<(), Failure> {
        std::thread::sleep(TICK);
        if self.stop.is_set() {
            return Err("interrupted".into());
        }
        self.player.check_running()?;
        if let Some(backup) = &mut self.backup {
            backup.check_running()?;
        }
        self.members.supervise(self.recorder)
    }
}

/// A follower that does not serve the apiserver. The apiserver's quiet connections could otherwise
/// restart a member's writes after an election, and hide that the steady clients' would not.
fn home_beside(leader: usize) -> usize {
    let home = (0..MEMBERS).find(|it| ![leader, PLAYED_MEMBER].contains(it));
    home.expect("there are three members")
}
