//! Puts a healed cluster through one fault at a time, while a client keeps it busy. Unlike faults
//! that overlap, this leaves a majority that has to serve throughout.

use super::load::Pace;
use super::outages::Strike;
use super::progress::{CORE_TIMEOUTS, CUT_OFF_TIMEOUTS, HANG_TIMEOUTS};
use super::{Cluster, ClusterPlan, Trial, logged_members};
use crate::sim::member::Member;

/// Election timeouts within which a healed cluster has caught up.
const HEALED_TIMEOUTS: u32 = 60;

/// Requests of the client that runs beside a trial.
const REQUESTS: u64 = 30;

impl Cluster {
    /// Does nothing to a cluster that cannot spare a voter.
    pub(super) fn run_trial(&self, trial: Trial, plan: &ClusterPlan) -> Result<(), String> {
        // Time limits hold only on a sound network.
        self.net.loss.set(u64::MAX);
        self.net.bytes_per_s.set(None);
        self.await_members()?;
        self.check_progress(None, HEALED_TIMEOUTS)
            .map_err(|error| format!("without any fault: {error}"))?;
        self.check_minority()?;
        let leader = self.await_members()?;
        let cores = self.net.serving(leader.id).expect("it leads");
        let mut voters = logged_members(&cores).last_voters();
        voters.remove(&leader.id);
        let followers: Vec<&Member> = self
            .members()
            .filter(|it| voters.contains(&it.id))
            .collect();
        if followers.len() < 2 {
            return self.await_requests();
        }
        let follower = self.fate.borrow_mut().pick(&followers);
        if trial == Trial::Outage {
            let strike = self.fate.borrow_mut().pick(&Strike::ALL);
            self.outlast_strike(strike, [leader, follower], plan.seed)?;
            return self.heal_and_settle(Vec::new());
        }
        let faulty = self.fate.borrow_mut().pick(&[leader, leader, follower]);
        let plan = ClusterPlan {
            requests: REQUESTS,
            ..*plan
        };
        let client = self.start_client(plan.clients, Pace::Steady, &plan);
        self.pass_up_to(300)?;
        match trial {
            Trial::HungDisk => {
                self.hang_disk(faulty);
                self.fill_lane(self.any_shard())?;
                self.outlast(faulty, "the disk", HANG_TIMEOUTS)?;
            }
            Trial::StoppedCore => {
                let core = self.any_core(faulty);
                self.stop_core(faulty, core);
                self.outlast(faulty, &format!("core {core}"), CORE_TIMEOUTS)?;
            }
            Trial::StalledConnection if faulty.id == leader.id => {
                let is_urgent = self.fate.borrow_mut().one_in(3);
                self.stall_connections_of(leader, self.any_core(leader), is_urgent);
                // A leader notices by its entries, and the followers' calls may all hang. Without
                // entries, only the server's pings end the stall, and those are not simulated.
                for shard in 0..self.shards() {
                    self.send(leader, self.put_to(shard, 0));
                }
                self.outlast(leader, "a connection to each member", CUT_OFF_TIMEOUTS)?;
            }
            Trial::StalledConnection => {
                // The leader still reaches a majority, so only the other end is excused.
                self.stall_any_connection(follower, leader);
                self.outlast(follower, "a connection", HANG_TIMEOUTS)?;
            }
            Trial::Expiries => self.renew_during_expiry(leader, follower)?,
            Trial::Outage => unreachable!("it has clients of its own"),
            Trial::Backlog => self.read_during_backlog(leader, follower, self.any_shard())?,
        }
        self.heal_and_settle(vec![client])
    }

    /// Checks that the other members serve, and go on serving, while `part` of `faulty` hangs.
    pub(super) fn outlast(&self, faulty: &Member, part: &str, timeouts: u32) -> Result<(), String> {
        let check = || {
            self.check_progress(Some(faulty), timeouts)
                .map_err(|error| format!("while {part} of node {} hangs: {error}", faulty.id))
        };
        check()?;
        self.pass_up_to(2000)?;
        self.summary.borrow_mut().outlasted += 1;
        check()
    }
}
