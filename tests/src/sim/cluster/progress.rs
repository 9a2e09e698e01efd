//! Checks that a healthy majority serves while a member is faulty: through each healthy member, a
//! write to every shard and a linearizable read on every core succeed in time.

use std::time::Duration;

use super::Cluster;
use super::requests::Success;
use crate::sim::member::Member;

/// Election timeouts within which the others serve if a disk or a connection hangs.
pub(super) const HANG_TIMEOUTS: u32 = 5;

/// The same if a leader's connections to all followers stall, which it must tell from slow ones.
pub(super) const CUT_OFF_TIMEOUTS: u32 = 8;

/// The same for a core. It counts as hung after ten timeouts, and an election follows.
pub(super) const CORE_TIMEOUTS: u32 = 15;

/// A change of leader and a write take about this many round trips and syncs in series.
const STEPS_IN_SERIES: u32 = 16;

/// How often in an election timeout a client tries again. Its earlier attempts still count.
const ATTEMPTS_PER_TIMEOUT: u32 = 4;

#[derive(Clone, Copy)]
enum Goal {
    Write { shard: u16 },
    Read { core: usize },
}

impl Cluster {
    /// Fails unless all voters but `faulty` serve within `timeouts` election timeouts.
    pub(super) fn check_progress(
        &self,
        faulty: Option<&Member>,
        timeouts: u32,
    ) -> Result<(), String> {
        let is_healthy = |it: &&Member| faulty.is_none_or(|faulty| faulty.id != it.id);
        let mut open: Vec<(&Member, Goal, Vec<Success>)> = Vec::new();
        for member in self
            .members()
            .filter(is_healthy)
            .filter(|it| !it.is_learner())
        {
            let writes = (0..self.shards()).map(|shard| Goal::Write { shard });
            let reads = (0..member.core_count()).map(|core| Goal::Read { core });
            open.extend(writes.chain(reads).map(|goal| (member, goal, Vec::new())));
        }
        let limit = timeouts * self.election_timeout() + STEPS_IN_SERIES * self.commit_time();
        let pause = self.election_timeout() / ATTEMPTS_PER_TIMEOUT + self.commit_time();
        let mut left = limit;
        while left > Duration::ZERO {
            for (member, goal, attempts) in &mut open {
                attempts.push(match *goal {
                    Goal::Write { shard } => self.send(member, self.put_to(shard, 0)),
                    Goal::Read { core } => self.send_get(member, core, false),
                });
            }
            let is_met = |attempts: &[Success]| attempts.iter().any(|it| it.get());
            if self.pass_until(pause.min(left), || open.iter().all(|it| is_met(&it.2)))? {
                return Ok(());
            }
            open.retain(|it| !is_met(&it.2));
            left = left.saturating_sub(pause);
        }
        let missed = open.iter().map(|(member, goal, _)| match goal {
            Goal::Write { shard } => format!("write to shard {shard} through node {}", member.id),
            Goal::Read { core } => format!("read on core {core} of node {}", member.id),
        });
        let missed = missed.collect::<Vec<_>>().join(", no ");
        Err(format!("in {limit:?}, no {missed}\n{}", self.describe()))
    }
}
