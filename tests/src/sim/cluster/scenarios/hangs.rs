//! The other members serve while one part of a member hangs.

use super::*;
use crate::sim::cluster::progress::{CORE_TIMEOUTS, CUT_OFF_TIMEOUTS, HANG_TIMEOUTS};
use crate::sim::cluster::settings::SMALL_QUEUE_BYTES;

/// Runs `script` on members with two cores that share a small lane, and that have one each.
fn with_either_layout(script: impl Fn(&Cluster, [&Member; 3]) -> Result<(), String>) {
    let small = |shape: &mut Shape| shape.queue_bytes = SMALL_QUEUE_BYTES;
    for lanes in [1, 2] {
        run_script(3, 0, small, |cluster| {
            cluster
                .members()
                .for_each(|it| it.executors.set((2, lanes)));
            script(cluster, cluster.started()).unwrap();
        });
    }
}

#[test]
fn leader_with_a_hung_disk_and_a_full_lane_is_replaced() {
    for shard in [0, 1] {
        with_either_layout(|cluster, [leader, ..]| {
            cluster.hang_disk(leader);
            cluster.fill_lane(shard)?;
            cluster.outlast(leader, "the disk", HANG_TIMEOUTS)
        });
    }
}

#[test]
fn leader_whose_core_1_stops_is_replaced() {
    with_either_layout(|cluster, [leader, ..]| {
        cluster.stop_core(leader, 1);
        cluster.outlast(leader, "core 1", CORE_TIMEOUTS)
    });
}

#[test]
fn leader_whose_core_0_stops_is_replaced() {
    with_either_layout(|cluster, [leader, ..]| {
        cluster.stop_core(leader, 0);
        cluster.outlast(leader, "core 0", CORE_TIMEOUTS)
    });
}

#[test]
fn leader_whose_entries_or_heartbeats_on_one_core_reach_nobody_is_outlasted() {
    for (core, is_urgent) in [(1, false), (0, false), (1, true), (0, true)] {
        with_either_layout(|cluster, [leader, ..]| {
            cluster.stall_connections_of(leader, core, is_urgent);
            let part = format!("connection {core}, urgent: {is_urgent},");
            cluster.outlast(leader, &part, CUT_OFF_TIMEOUTS)
        });
    }
}
