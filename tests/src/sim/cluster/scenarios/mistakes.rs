//! Operator mistakes that the engine has to handle. Two processes for one member are told apart by
//! the server's peer connections, so `tests/cases/cluster/mistakes.rs` tests that.

use engine::format::witness;

use super::*;
use crate::sim::cluster::amnesia::Amnesia;
use crate::sim::cluster::plan::frequent_checks;
use crate::sim::coverage::Coverage;

/// A cluster of this release, whose members all have a witness.
fn witnessed(nodes: u64, seed: u64) -> Cluster {
    let cluster = scripted(nodes, seed, |_| ());
    (cluster.members()).for_each(|it| it.level.set(level::LEVEL));
    cluster.started::<1>();
    cluster
}

fn has_reached(cluster: &Cluster, state: Rare) -> bool {
    let coverage: Coverage = cluster.book.coverage();
    coverage.with_state(state) == coverage
}

/// The copy is of a running member, and its witness has had no time to record the last put.
#[test]
fn follower_that_lacks_what_it_acknowledged_rejoins() {
    for seed in 0..4 {
        let cluster = witnessed(3, seed);
        let [_, follower] = cluster.elected();
        let copy = follower.disk.borrow().contents();
        let put = cluster.begin_put(1, 0).unwrap();
        cluster.pass(Duration::from_millis(250)).unwrap();
        assert!(put.take().flatten().is_some());
        cluster.crash(follower, true);
        follower.is_rotten.set(true);
        follower.slip.went_back.set(true);
        cluster.start_with(follower, &copy);
        cluster.wait(20);
        assert!(follower.serves.get() && has_reached(&cluster, Rare::WentBack));
        cluster.audit(seed).unwrap();
    }
}

#[test]
fn peer_that_knew_a_later_run_keeps_a_copy_from_voting() {
    for (nodes, seed) in [(3, 0), (3, 1), (5, 2)] {
        let cluster = witnessed(nodes, seed);
        cluster
            .forget(Amnesia::Known, Duration::from_secs(20))
            .unwrap();
        assert_eq!(cluster.summary.borrow().wiped, nodes / 2);
    }
}

#[test]
fn last_holder_stops_and_keeps_its_files() {
    for amnesia in [Amnesia::Unknown, Amnesia::Refounded] {
        for seed in 0..6 {
            let cluster = witnessed(3, seed);
            cluster.forget(amnesia, Duration::from_secs(20)).unwrap();
            assert!(
                has_reached(&cluster, Rare::HolderStopped),
                "{amnesia:?} {seed}"
            );
        }
    }
}

#[test]
fn lone_member_misses_any_file_after_a_clean_stop() {
    let cluster = witnessed(1, 0);
    let [member] = cluster.elected();
    assert!(cluster.put(0).is_some() && cluster.put(1).is_some());
    for part in ["wal/", "wal/lane-00000/", witness::NAME] {
        assert!(cluster.stop_cleanly(member).unwrap());
        let mut files = member.disk.borrow().contents();
        member.slip.undo.replace(Some(files.clone()));
        files.retain(|it| !it.0.starts_with(part));
        let slips = cluster.summary.borrow().slips;
        cluster.start_with(member, &files);
        cluster.wait(5);
        assert_eq!(
            cluster.summary.borrow().slips,
            slips + 2,
            "{part} was not missed"
        );
    }
    cluster.audit(0).unwrap();
}

#[test]
fn files_that_are_deleted_under_a_running_member_are_made_anew() {
    for part in ["wal/lane-00000/00000000000000000001.seg", witness::NAME] {
        run_script(
            1,
            0,
            |_| (),
            |cluster| {
                cluster.checks.set(frequent_checks());
                let [member] = cluster.started();
                assert!(cluster.put(0).is_some());
                let disk = member.disk.borrow().clone();
                disk.run(disk.remove(part)).unwrap().unwrap();
                cluster.wait(10);
                cluster.restart(member);
                assert!(member.serves.get(), "{part}");
            },
        );
    }
}

#[test]
fn wiped_member_with_state_new_is_rejected() {
    scenario(3, |cluster| {
        let [_, wiped] = cluster.started();
        assert!(cluster.put(0).is_some());
        cluster.crash(wiped, true);
        wiped.disk.replace(MemoryDisk::new(0));
        cluster
            .net
            .votes
            .borrow_mut()
            .forget(wiped.id, std::iter::empty());
        cluster.start(wiped);
        let refusal = cluster.pass(Duration::from_secs(10)).unwrap_err();
        assert!(refusal.contains("has served in cluster"), "{refusal}");
        cluster.book.forget_failure();
        cluster.wipe(wiped);
    });
}

/// Founders that were wiped and begun anew have the IDs of their former cluster, whose later
/// members may still call.
#[test]
fn introduction_from_other_lineage_is_ignored() {
    scenario(3, |cluster| {
        let [first, second, lost] = cluster.started();
        cluster.crash(first, true);
        cluster.crash(second, true);
        cluster.wait(10);
        let cores = cluster.net.serving(lost.id).unwrap();
        let introduced = spawn_in(lost.life.get(), async move {
            let own = logged_members(&cores);
            let theirs = Members {
                version: own.version + 1,
                lineage: own.lineage ^ 2,
                ..Members::clone(&own)
            };
            assert!(cores[0].cluster.wants_introductions() && own.lineage != 0);
            cores[0].cluster.receive_introduction(theirs);
            tasks::sleep(Duration::from_secs(1)).await;
            *cores[0].context().members() == *own
        });
        assert!(cluster.drive("the introduction", introduced).unwrap());
    });
}

#[test]
fn force_new_cluster_evicts_former_members() {
    scenario(3, |cluster| {
        let [leader, survivor, other] = cluster.started();
        assert!(cluster.put(0).is_some() && cluster.put(1).is_some());
        for member in [leader, other, survivor] {
            cluster.crash(member, true);
        }
        cluster.forces.set(true);
        cluster.start(survivor);
        assert_eq!(cluster.elected::<1>()[0].id, survivor.id);
        assert!(cluster.put(0).is_some());
        // The decision outlives the flag.
        cluster.crash(survivor, true);
        cluster.start(survivor);
        let serves = || {
            let cores = survivor.cores.borrow().clone()?;
            assert!(cores[0].context().members().was_forced());
            survivor.serves.get().then_some(())
        };
        cluster.drive_until("the survivor", serves).unwrap();
        // One at a time: together they are a quorum, which may elect before it is refused.
        for former in [leader, other] {
            cluster.start(former);
            cluster.wait(5);
            assert!(!former.is_member.get());
        }
        let (added, members) = cluster.add();
        cluster.start_added(added, &members);
        assert!(cluster.put(1).is_some());
    });
}
