//! Members restart with another number of cores, which moves shards to other WAL lanes.

use super::*;

impl Cluster {
    fn restart_all_with(&self, lanes: u16) {
        for member in self.members() {
            self.crash(member, true);
            member.executors.set((lanes, lanes));
        }
        self.started::<3>();
    }

    /// Writes to one shard until its lane has released segments on every member.
    fn advance_lane_of(&self, shard: u16) {
        for _ in 0..4 {
            (0..30).for_each(|_| assert!(self.put(shard).is_some()));
            self.members().for_each(|member| self.checkpoint(member));
        }
        for member in self.members() {
            let cores = self.net.serving(member.id).unwrap();
            let stats = cores[usize::from(shard)].lane().unwrap().stats();
            assert!(stats.recycled + stats.removed > 0, "{stats:?}");
        }
    }
}

/// Shard 1 moves from lane 0 to lane 1, then only `busy` is written, then all members restart.
fn restart_after_a_move(busy: u16) {
    scenario(3, |cluster| {
        cluster.kept_log_bytes.set(128 << 10);
        cluster.members().for_each(|it| it.executors.set((1, 1)));
        cluster.started::<3>();
        assert!(cluster.put(0).is_some() && cluster.put(1).is_some());
        cluster.restart_all_with(2);
        cluster.advance_lane_of(busy);
        cluster.restart_all_with(2);
    });
}

#[test]
#[ignore = "tests/run release"]
fn busy_lane_keeps_log_of_moved_idle_shard() {
    restart_after_a_move(0);
}

#[test]
#[ignore = "tests/run release"]
fn stale_log_of_moved_busy_shard_allows_restart() {
    restart_after_a_move(1);
}

#[test]
#[ignore = "tests/run system"]
fn unsynced_write_in_retired_lane_survives_power_cut() {
    let script = |cluster: &Cluster| {
        cluster.members().for_each(|it| it.executors.set((2, 2)));
        let [member] = cluster.started();
        let operations = || member.disk.borrow().operations();
        let before = operations();
        cluster.begin_put(1, 0).unwrap();
        let is_written = || (operations() > before).then_some(());
        cluster.drive_until("the write", is_written).unwrap();
        cluster.crash(member, false);
        member.executors.set((1, 1));
        cluster.started::<1>();
        assert!(cluster.put(1).is_some());
        cluster.crash(member, true);
    };
    (0..8).for_each(|seed| run_script(1, seed, |it| it.durable_writes = false, script));
}
