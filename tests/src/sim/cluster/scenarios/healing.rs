//! A damaged member comes back unaided while the others are a quorum, and the scrubber replaces
//! damaged files before a start meets them.

use super::*;
use crate::sim::cluster::plan::frequent_checks;

/// Flips a bit of the last file whose path begins with `prefix` and that has data at `offset`.
fn flip(member: &Member, prefix: &str, offset: usize) -> String {
    let disk = member.disk.borrow();
    let has_data = |bytes: &[u8]| {
        bytes
            .get(offset..offset + 64)
            .is_some_and(|it| it != [0; 64])
    };
    let mut files = disk.contents().into_iter();
    let (path, _) = files
        .rfind(|it| it.0.starts_with(prefix) && has_data(&it.1))
        .unwrap();
    disk.flip_bit(&path, offset as u64 + 33, 0);
    path
}

fn damage(cluster: &Cluster, member: &Member) {
    cluster.crash(member, false);
    flip(member, "checkpoint/MANIFEST", 0);
    member.is_rotten.set(true);
    cluster.start(member);
}

#[test]
fn damaged_leader_and_follower_heal_at_once() {
    scenario(5, |cluster| {
        let [leader, follower] = cluster.started();
        cluster.purge_logs();
        damage(cluster, leader);
        damage(cluster, follower);
        cluster.wait(20);
        assert!(cluster.members().all(|it| it.serves.get()));
        assert_eq!(cluster.summary.borrow().wiped, 2);
    });
}

#[test]
fn no_member_of_a_damaged_majority_heals() {
    for (nodes, seed) in [(3, 0), (3, 1), (5, 2), (2, 3)] {
        let cluster = scripted(nodes, seed, |_| ());
        cluster.started::<1>();
        cluster.purge_logs();
        let damaged = Vec::from_iter(cluster.members().take(nodes.div_ceil(2) as usize));
        damaged.iter().for_each(|it| damage(&cluster, it));
        cluster.wait(100);
        assert!(
            damaged
                .iter()
                .all(|it| it.life.get() == 0 && it.is_rotten.get())
        );
        assert_eq!(cluster.summary.borrow().wiped, 0);
    }
}

#[test]
fn healing_goes_on_after_a_restart_with_the_flags_of_a_founder() {
    scenario(3, |cluster| {
        let [_, member] = cluster.started();
        cluster.purge_logs();
        cluster.withhold(&[(member, 1)]);
        damage(cluster, member);
        cluster.wait(5);
        assert!(member.is_wiped.get());
        cluster.crash(member, true);
        cluster.net.drops.take();
        cluster.start(member);
        cluster.wait(20);
        assert!(member.serves.get());
    });
}

#[test]
fn scrubber_replaces_a_damaged_log_manifest_or_superblock() {
    for (prefix, offset) in [
        ("wal/lane-00000", 4096),
        ("checkpoint/MANIFEST", 0),
        ("SUPER", 0),
    ] {
        for nodes in [1, 3] {
            run_script(
                nodes,
                0,
                |_| (),
                |cluster| {
                    cluster.checks.set(frequent_checks());
                    cluster.kept_log_bytes.set(1 << 30);
                    let [member] = cluster.started();
                    assert!(cluster.put(0).is_some());
                    cluster.checkpoint(member);
                    assert!(cluster.put(0).is_some());
                    flip(member, prefix, offset);
                    cluster.wait(10);
                    let cores = cluster.net.serving(member.id).unwrap();
                    assert_eq!(
                        cores[0].context().counts.checks.damaged_files.get(),
                        1,
                        "{prefix}"
                    );
                    cluster.restart(member);
                    assert!(member.serves.get());
                },
            );
        }
    }
}
