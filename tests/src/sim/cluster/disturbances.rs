//! Disturbs a sound cluster under a steady load, in one way at a time. It must return to calm.

use std::cell::Cell;
use std::time::Duration;

use super::steady::{self, SteadyLoad};
use super::{Cluster, Settings, logged_members};
use crate::sim::coverage::Rare;
use crate::sim::invariants::calm::{CALM_AFTER, Episode};
use crate::sim::member::Member;
use crate::sim::tasks::now;

/// The load is measured for this long, before and after.
const MEASURED: Duration = Duration::from_secs(2);

const SLOW_ROUND_TRIP: Duration = Duration::from_millis(600);

/// Less than the load needs.
const NARROW_BYTES_PER_S: u64 = 3000;

/// As in the server. A member that has missed more copies a checkpoint, and starts anew.
const KEPT_LOG_BYTES: u64 = 64 << 20;

const FLOOD_PUTS: usize = 200;

/// A little more than the window of a member whose peers and disk are quick.
const NEAR_WINDOW_BYTES: usize = 1_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disturbance {
    StalledDisk(Whose),
    /// The process gets no CPU.
    Paused(Whose),
    SlowLinks,
    NarrowLinks,
    Flood(Whose),
    /// The others have to do without it from the start.
    SilentLeader,
    KilledLeader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whose {
    Leader,
    /// Or the leader, if it is alone.
    Follower,
    All,
}

/// One disturbance, and the deadline of the calls that meet it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Upset {
    pub disturbance: Disturbance,
    pub lasts: Duration,
    pub deadline: Duration,
}

impl Cluster {
    /// Goes through each kind of disturbance that the cluster can outlast.
    pub(super) fn disturb_in_every_way(&self) -> Result<(), String> {
        use Disturbance::*;
        self.restart_for_disturbances();
        let whose = |all: &[Whose]| self.fate.borrow_mut().pick(all);
        let mut disturbances = vec![
            StalledDisk(whose(&[Whose::Leader, Whose::Follower])),
            StalledDisk(Whose::All),
            Paused(whose(&[Whose::Follower, Whose::All])),
            Flood(whose(&[Whose::Leader, Whose::Follower])),
        ];
        let voters = self.voters_from_leader()?.len();
        if voters >= 2 {
            // These come first, since the others leave windows too wide for a queue to fill them.
            disturbances.insert(0, self.fate.borrow_mut().pick(&[SlowLinks, NarrowLinks]));
        }
        if voters >= 3 {
            disturbances.extend([SilentLeader, KilledLeader]);
        }
        for disturbance in disturbances {
            let mut fate = self.fate.borrow_mut();
            let upset = Upset {
                disturbance,
                lasts: Duration::from_millis(fate.between(2000, 8000)),
                deadline: Duration::from_secs(fate.pick(&[2, 5, 5, 15])),
            };
            drop(fate);
            self.check_return_to_calm(upset)?;
        }
        self.book.reach_if(true, Rare::ReturnedToCalm);
        Ok(())
    }

    /// Starts all members anew, so that a light load fills the window of writes and meets no other
    /// limit.
    pub(super) fn restart_for_disturbances(&self) {
        self.kept_log_bytes.set(KEPT_LOG_BYTES);
        self.settings.set(Settings {
            put_weight_bytes: steady::PUT_WEIGHT_BYTES,
            window: Settings::default().window,
            ..self.settings.get()
        });
        let running = self.members().filter(|it| it.life.get() != 0);
        running.for_each(|member| self.end(member, false));
        self.start_all();
    }

    pub(super) fn check_return_to_calm(&self, upset: Upset) -> Result<Episode, String> {
        let checked = self.play(upset).and_then(|it| it.check().map(|()| it));
        checked.map_err(|error| format!("no calm after {upset:?}: {error}\n{}", self.describe()))
    }

    fn play(&self, upset: Upset) -> Result<Episode, String> {
        use Disturbance::*;
        let voters = self.voters_from_leader()?;
        let loses_leader = matches!(upset.disturbance, SilentLeader | KilledLeader);
        steady::prepare(self, &voters)?;
        let load = SteadyLoad::start(self, &voters[loses_leader.into()..], upset.deadline);
        self.pass(MEASURED)?;
        let lives = Vec::from_iter(voters.iter().map(|it| it.life.get()));

        let (began, office) = (now(), Office::new(self));
        let round_trip = self.net.round_trip.get();
        let windows_before = Vec::from_iter(voters.iter().map(|it| window_bytes(it)));
        self.begin(upset.disturbance, &voters)?;
        if !matches!(upset.disturbance, Flood(_)) {
            office.watch_until(began + upset.lasts)?;
        }
        let has_grown = |(member, before): (&&Member, &usize)| {
            (*before..window_bytes(member)).contains(&NEAR_WINDOW_BYTES)
        };
        if upset.disturbance == NarrowLinks && voters.iter().zip(&windows_before).any(has_grown) {
            return Err("a queue on the links has widened a window of writes".to_owned());
        }
        self.resume_hosts();
        self.start_all();
        self.net.round_trip.set(round_trip);
        self.net.bytes_per_s.set(None);
        // What is on its way keeps its time of arrival.
        let sent_ns = self.net.busy_until.take().into_values().max();
        let ended = match upset.disturbance {
            SilentLeader | KilledLeader => began,
            SlowLinks => now() + SLOW_ROUND_TRIP / 2,
            _ => now().max(Duration::from_nanos(sent_ns.unwrap_or(0))),
        };

        office.watch_until(ended + CALM_AFTER + MEASURED)?;
        let mut calls = load.stop(self)?;
        // One that is short of memory or space keeps little log, so others may need a checkpoint.
        for (member, life) in voters.iter().zip(lives) {
            let is_short = member
                .memory_bytes
                .get()
                .or(member.volume_bytes.get())
                .is_some();
            if is_short && member.life.get() != life {
                calls.retain(|it| it.member != member.id);
            }
        }
        Ok(Episode {
            calls,
            disturbed: began..ended,
            elected_at: office.taken_at.get(),
        })
    }

    fn begin(&self, disturbance: Disturbance, voters: &[&Member]) -> Result<(), String> {
        let those = |whose| match whose {
            Whose::Leader => &voters[..1],
            Whose::Follower => &voters[voters.len() - 1..],
            Whose::All => voters,
        };
        let pause = |member: &&Member| self.executor.pause(member.life.get());
        match disturbance {
            Disturbance::StalledDisk(whose) => {
                those(whose).iter().for_each(|it| self.hang_disk(it))
            }
            Disturbance::Paused(whose) => those(whose).iter().for_each(pause),
            Disturbance::SlowLinks => self.net.round_trip.set(SLOW_ROUND_TRIP),
            Disturbance::NarrowLinks => self.net.bytes_per_s.set(Some(NARROW_BYTES_PER_S)),
            Disturbance::Flood(whose) => steady::flood(self, those(whose)[0], FLOOD_PUTS)?,
            Disturbance::SilentLeader => pause(&voters[0]),
            Disturbance::KilledLeader => self.crash(voters[0], false),
        }
        Ok(())
    }

    /// Waits until all serve.
    fn voters_from_leader(&self) -> Result<Vec<&Member>, String> {
        let leader = self.await_members()?;
        let cores = self.net.serving(leader.id).expect("it leads");
        let ids = logged_members(&cores).last_voters();
        let mut voters = Vec::from_iter(self.members().filter(|it| ids.contains(&it.id)));
        voters.sort_by_key(|it| it.id != leader.id);
        Ok(voters)
    }
}

fn window_bytes(member: &Member) -> usize {
    let server = member.servers.borrow().first().cloned();
    server.map_or(0, |it| it.clients.admission.writes.stats().window_bytes)
}

/// Notes when a leader takes office.
struct Office<'a> {
    cluster: &'a Cluster,
    term: Cell<Option<u64>>,
    taken_at: Cell<Duration>,
}

impl<'a> Office<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            term: Cell::new(open_term(cluster)),
            taken_at: Cell::default(),
        }
    }

    /// Runs the simulation until `end`.
    fn watch_until(&self, end: Duration) -> Result<(), String> {
        let look = || {
            let term = open_term(self.cluster);
            if self.term.replace(term) < term {
                self.taken_at.set(now());
            }
            false
        };
        let left = end.saturating_sub(now());
        self.cluster.pass_until(left, look).map(drop)
    }
}

/// The latest term in which a member assigns revisions. A paused leader keeps its own.
fn open_term(cluster: &Cluster) -> Option<u64> {
    let leaders = cluster.members().filter(|it| it.leads());
    let cores = leaders.filter_map(|it| cluster.net.running(it.id));
    cores.map(|cores| cores[0].context().status.term()).max()
}
