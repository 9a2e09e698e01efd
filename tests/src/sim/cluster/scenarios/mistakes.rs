//! Operator mistakes that the engine has to handle. Two processes for one member are told apart by
//! the server's peer connections, so `tests/cases/cluster/mistakes.rs` tests that.

use engine::env::{DirectBuf, OpenMode};

use super::*;

/// Copies the tree under `dir` between two disks that nobody else uses.
async fn copy_tree(from: &MemoryDisk, to: &MemoryDisk, dir: &str) {
    for name in from.list(dir).await.unwrap() {
        let path = format!("{dir}/{name}").trim_start_matches('/').to_owned();
        let Ok(file) = from.open(&path, OpenMode::READ).await else {
            to.make_dir(&path).await.unwrap();
            Box::pin(copy_tree(from, to, &path)).await;
            continue;
        };
        let len = file.len().await.unwrap() as usize;
        let copy = to.open(&path, OpenMode::CREATE).await.unwrap();
        if len > 0 {
            let (bytes, mut buf) = (file.read(0, len).await.unwrap(), DirectBuf::zeroed(len));
            buf.as_mut().copy_from_slice(&bytes);
            copy.write(0, buf).await.unwrap();
        }
        copy.sync().await.unwrap();
    }
    to.sync_dir(dir).await.unwrap();
}

#[test]
fn rolled_back_follower_catches_up() {
    scenario(3, |cluster| {
        let [leader, follower, other] = cluster.started();
        assert!(cluster.put(0).is_some());
        cluster.crash(follower, false);
        let (disk, copy) = (follower.disk.borrow().clone(), MemoryDisk::new(0));
        disk.set_immediate(true);
        copy.run(copy_tree(&disk, &copy, "")).unwrap();
        disk.set_immediate(false);
        cluster.start(follower);
        cluster.wait(5);
        assert!(cluster.put(0).is_some() && cluster.put(1).is_some());
        cluster.crash(follower, true);
        follower.disk.replace(copy);
        cluster.start(follower);
        cluster.wait(5);
        // It has to be the quorum's second member, and then the only source of these puts.
        cluster.crash(other, true);
        assert!(cluster.put(0).is_some());
        cluster.crash(leader, true);
        cluster.start(other);
        cluster.elected::<1>();
    });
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
