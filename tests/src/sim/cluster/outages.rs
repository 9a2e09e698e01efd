//! Strikes the leader of a sound cluster, or a link to it, while clients that never retry keep the
//! members busy. No call at a member that stays up may fail (protocol.md, rule 15).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use engine::error::Error;
use engine::ids::Epoch;
use engine::level::WITNESSES;

use super::{Cluster, load};
use crate::sim::client;
use crate::sim::coverage::Rare;
use crate::sim::member::Member;
use crate::sim::network::OUTSIDE;
use crate::sim::tasks::{now, spawn_in};
use crate::sim::workload::{Request, UPKEEP};

/// The clients of each member, and the calls of each of them.
const CLIENTS: u64 = 3;
const CALLS: u64 = 8;

/// The numbers of these clients begin here, after those that ran during the faults.
const FIRST_CLIENT: u64 = 20;

/// A call needs at most so many round trips and syncs once its member has a leader again.
const STEPS_AFTER_FAILOVER: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strike {
    Kill,
    PowerCut,
    Freeze,
    /// The leader is cut off until it has a successor. Its own clients must not fail either.
    CutOff,
    /// The connections between the leader and one follower are reset.
    Reset,
    /// Those connections stall while the leadership moves away and back.
    Return,
}

impl Strike {
    pub const ALL: [Self; 6] = [
        Self::Kill,
        Self::PowerCut,
        Self::Freeze,
        Self::CutOff,
        Self::Reset,
        Self::Return,
    ];

    fn spares_leader(self) -> bool {
        !matches!(self, Self::Kill | Self::PowerCut | Self::Freeze)
    }
}

/// The failed calls at one member, each with the time at which it was sent.
type Failures = Rc<RefCell<Vec<(Duration, String)>>>;

impl Cluster {
    /// The caller heals the cluster afterwards. The audit then finds any write that ran twice.
    pub(super) fn outlast_strike(
        &self,
        strike: Strike,
        [leader, follower]: [&Member; 2],
        seed: u64,
    ) -> Result<(), String> {
        let knows_origins = |it: &Member| {
            let cores = self.net.serving(it.id);
            cores.is_some_and(|cores| cores[0].context().members().level() >= WITNESSES)
        };
        if !self.members().all(knows_origins) {
            return Ok(());
        }
        let (began, answered) = (now(), Rc::new(Cell::new(0)));
        let is_spared = |it: &&Member| it.id != leader.id || strike.spares_leader();
        let spared = (self.members().filter(is_spared)).filter(|it| !it.is_learner());
        let start = |(member, at): (_, u64)| {
            let first = FIRST_CLIENT + at * CLIENTS;
            let failures = self.start_callers(member, first, seed, &answered);
            (member, member.life.get(), failures)
        };
        let callers = Vec::from_iter(spared.zip(0..).map(start));
        let due = self.fate.borrow_mut().between(1, CLIENTS * CALLS);
        self.pass_until(self.election_timeout(), || answered.get() >= due)?;
        let cores = self
            .net
            .serving(leader.id)
            .ok_or("the leader has stopped")?;
        let (epoch, timing) = (cores[0].context().order.epoch(), cores[0].context().timing);
        drop(cores);
        self.strike(strike, leader, follower)?;
        let has_successor = !matches!(strike, Strike::Reset | Strike::Return);
        let least = Epoch(epoch.0 + u64::from(has_successor));
        let spared = Vec::from_iter(callers.iter().map(|it| it.0));
        self.pass_until(timing.request(), || have_common_leader(&spared, least))?;
        // In a slow cluster, the failover itself can outlast a request.
        let served_at = now() + STEPS_AFTER_FAILOVER * self.commit_time();
        let had_time = |(sent_at, _): &&(Duration, _)| *sent_at + timing.request() > served_at;
        self.await_requests()?;
        for (member, life, failures) in callers {
            // The manual lists a member that falls behind, or has to copy a checkpoint.
            let has_kept_up = member.life.get() == life && member.unfit_at.get() < began;
            if let Some((_, failure)) = failures.borrow().iter().find(had_time)
                && has_kept_up
            {
                let (id, state) = (member.id, self.describe());
                return Err(format!("{strike:?}: at node {id}, {failure}\n{state}"));
            }
            for core in member.cores.borrow().iter().flat_map(|cores| cores.iter()) {
                let counts = &core.context().counts;
                (self.book).reach_if(counts.writes_recovered.get() > 0, Rare::WriteRecovered);
                (self.book).reach_if(counts.writes_resent.get() > 0, Rare::WriteResent);
            }
        }
        Ok(())
    }

    fn start_callers(
        &self,
        member: &Member,
        first: u64,
        seed: u64,
        answered: &Rc<Cell<u64>>,
    ) -> Failures {
        let failures = Failures::default();
        for number in first..first + CLIENTS {
            let Some(session) = self.connect(member, self.any_core(member)) else {
                continue;
            };
            let (book, mut work) = (self.book.clone(), load::workload(number, seed));
            let (failures, answered) = (failures.clone(), answered.clone());
            let calls = async move {
                for _ in 0..CALLS {
                    let (request, sent_at) = (work.draw_except(UPKEEP), now());
                    let outcome = client::attempt(&session, request.clone(), &book).await;
                    if let Err(error @ (Error::Timeout | Error::NoLeader)) = outcome {
                        let (kind, took) = (kind_of(&request), now() - sent_at);
                        let failure = format!("{kind} took {took:?}: {error}");
                        failures.borrow_mut().push((sent_at, failure));
                    }
                    answered.update(|count| count + 1);
                }
            };
            self.requests.borrow_mut().push(spawn_in(OUTSIDE, calls));
        }
        failures
    }

    fn strike(&self, strike: Strike, leader: &Member, follower: &Member) -> Result<(), String> {
        let patience = 4 * self.election_timeout();
        let successor = || self.members().find(|it| it.id != leader.id && it.leads());
        match strike {
            Strike::Kill | Strike::PowerCut => self.crash(leader, strike == Strike::PowerCut),
            Strike::Freeze => self.executor.pause(leader.life.get()),
            Strike::CutOff => {
                self.isolate(leader);
                self.pass_until(patience, || successor().is_some())?;
                self.net.cut.take();
            }
            Strike::Reset => {
                let cores = 0..leader.core_count().max(follower.core_count());
                cores.for_each(|core| self.refuse_connections(leader, follower, core));
                self.pass(self.commit_time() + Duration::from_millis(20))?;
                self.resume_hosts();
            }
            Strike::Return => {
                self.isolate(follower);
                let is_third = |it: &&Member| ![leader.id, follower.id].contains(&it.id);
                let third = self.members().filter(is_third).find(|it| !it.is_learner());
                if let Some(third) = third
                    && self.move_leadership(leader, third)?
                {
                    self.move_leadership(third, leader)?;
                }
                self.net.cut.take();
            }
        }
        Ok(())
    }

    /// Cuts all links of `member`.
    pub(super) fn isolate(&self, member: &Member) {
        let links = |it: &Member| [(member.id, it.id), (it.id, member.id)];
        self.net
            .cut
            .replace(self.members().flat_map(links).collect());
    }
}

/// Whether one of `members` leads an epoch from `least` on, which all that run have entered.
fn have_common_leader(members: &[&Member], least: Epoch) -> bool {
    let epoch_of = |it: &&Member| Some(it.cores.borrow().as_ref()?[0].context().order.epoch());
    let led = members
        .iter()
        .filter(|it| it.leads())
        .filter_map(epoch_of)
        .max();
    let is_common = |led| members.iter().filter_map(epoch_of).all(|it| it == led);
    led.is_some_and(|led| led >= least && is_common(led))
}

/// The name of the request's variant.
fn kind_of(request: &Request) -> String {
    let described = format!("{request:?}");
    described
        .chars()
        .take_while(char::is_ascii_alphabetic)
        .collect()
}
