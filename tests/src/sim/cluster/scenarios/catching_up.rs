//! A member returns, and needs more of the log or of the pages than its leader can keep in memory.

use super::*;
use crate::sim::network::OUTSIDE;
use crate::sim::store::Store;

const SHARDS: u16 = 8;
const MEMORY_BYTES: u64 = 48 << 20;
const VALUE_BYTES: usize = 16_000;
const PUTS: usize = 4000;

fn cluster(kept_log_bytes: u64) -> Cluster {
    let cluster = without_observer(3, 0, |shape| {
        *shape = Shape {
            shards: Some(SHARDS),
            lanes: 1,
            segment_bytes: 8 << 20,
            queue_bytes: 8 << 20,
            checkpoint_bytes: 1 << 30,
            seal_bytes: 256 << 10,
            staged_bytes_max: 16 << 20,
            ..*shape
        };
    });
    cluster.kept_log_bytes.set(kept_log_bytes);
    for member in cluster.members() {
        member.memory_bytes.set(Some(MEMORY_BYTES));
    }
    cluster.start_all();
    // Segments of this size take long to prepare.
    cluster.await_members().unwrap();
    cluster
}

fn fill(cluster: &Cluster, leader: &Member) {
    let session = cluster.connect(leader, 0).unwrap();
    let filled = spawn_in(OUTSIDE, async move {
        for number in 0..PUTS {
            let put = PutRequest {
                key: requests::key_in(number as u16 % SHARDS, SHARDS).into(),
                value: vec![1; VALUE_BYTES].into(),
                ..PutRequest::default()
            };
            session.put(&put).await.unwrap();
        }
    });
    let is_filled = cluster.pass_until(Duration::from_secs(3600), || filled.take().is_some());
    assert_eq!(is_filled, Ok(true));
}

/// Starts the `absent` member, and returns how many times the leader reads the bytes of all puts
/// from the files whose paths have `part`.
fn times_read(cluster: &Cluster, [leader, absent]: [&Member; 2], part: &str) -> f64 {
    leader.disk.borrow().take_transfers();
    cluster.start(absent);
    let revision = |it: &Member| Some(cluster.net.serving(it.id)?[0].revision());
    let has_caught_up = || revision(absent) == revision(leader);
    let waited = cluster.pass_until(Duration::from_secs(600), has_caught_up);
    assert_eq!(waited, Ok(true));

    let transfers = leader.disk.borrow().take_transfers().into_iter();
    let reads = transfers.filter(|it| it.kind == OpKind::Read && it.path.contains(part));
    let read_bytes: u64 = reads.map(|it| it.bytes.end - it.bytes.start).sum();
    read_bytes as f64 / (PUTS * VALUE_BYTES) as f64
}

#[test]
fn leader_reads_its_log_about_once_even_if_the_groups_begin_at_different_times() {
    let cluster = cluster(1 << 30);
    let [leader, _, absent] = cluster.elected();
    cluster.crash(absent, false);
    fill(&cluster, leader);
    // As between zones, so that a group takes several ticks for its part.
    cluster.net.round_trip.set(Duration::from_millis(20));
    let (absent_id, appends) = (absent.id, Cell::new(0_u16));
    cluster.drop_if(move |to, message| {
        let Some((shard, _)) = extends(message).filter(|_| to == absent_id) else {
            return false;
        };
        appends.update(|count| count + 1);
        appends.get() < 10 * shard
    });
    let times = times_read(&cluster, [leader, absent], ".seg");
    assert!((1.0..2.5).contains(&times), "{times} times");
}

#[test]
fn leader_reads_its_pages_about_once_for_a_copy() {
    let cluster = cluster(0);
    let [leader, _, absent] = cluster.elected();
    cluster.crash(absent, false);
    fill(&cluster, leader);
    cluster.checkpoint(leader);
    let times = times_read(&cluster, [leader, absent], "pages");
    assert!((0.5..1.3).contains(&times), "{times} times");
}
