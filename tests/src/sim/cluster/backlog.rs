//! A busy leader commits many entries at once, so that a follower may apply them before it does.
//! Clients read from both meanwhile.

use std::time::Duration;

use engine::ids::ShardId;

use super::Cluster;
use crate::sim::member::Member;

/// Entries that commit together.
const ENTRIES: u32 = 24;

/// How long each of the leader's tasks waits for its turn.
const TURN: Duration = Duration::from_millis(1);

impl Cluster {
    pub(super) fn read_during_backlog(
        &self,
        leader: &Member,
        follower: &Member,
        shard: u16,
    ) -> Result<(), String> {
        let others = self.members().filter(|it| it.id != leader.id);
        let logs = others.map(|it| (it.id, ShardId(shard)));
        self.net.starved.replace(logs.collect());
        for _ in 0..ENTRIES {
            self.send(leader, self.put_to(shard, 0));
            self.pass(Duration::from_millis(2))?;
        }
        let revision = || Some(self.net.serving(follower.id)?[0].revision());
        let before = revision();
        for core in 0..leader.core_count() {
            self.executor.slow_core(leader.life.get(), core, TURN);
        }
        self.net.starved.take();
        if self.pass_until(2 * self.election_timeout(), || revision() > before)? {
            self.summary.borrow_mut().backlogs += 1;
        }
        for _ in 0..8 {
            self.send_get(follower, self.any_core(follower), true);
            self.pass(TURN)?;
            self.send_get(follower, self.any_core(follower), false);
            self.send_get(leader, self.any_core(leader), false);
        }
        self.await_requests()
    }
}
