//! A member that has fallen behind keeps no client waiting, and says so.

use engine::error::Obstacle;
use engine::keys::KeyRange;
use engine::memory::Purpose;
use engine::request::origin::Warrant;
use engine::request::{DeleteRequest, Op, RangeRequest, TxnRequest};
use engine::watch::{CreateRequest, Kind};
use proto::grpc::health::v1::HealthCheckResponse;
use proto::v3lockpb::LockRequest;
use server::rpc::Method;
use testkit::client::{create, pb};

use super::*;
use crate::sim::cluster::{Shortage, remedies, shortages};
use crate::sim::invariants::calm::NOTICES_WITHIN;
use crate::sim::network::OUTSIDE;
use crate::sim::store::Store;

const DEADLINE: Duration = Duration::from_millis(500);
const NOT_SERVING: i32 = 2;

#[test]
fn member_without_memory_gets_out_of_the_way() {
    left_behind(|cluster, [_, full, _]| assert_out_of_the_way(cluster, full, Obstacle::FullMemory));
}

#[test]
fn member_whose_disk_hangs_serves_while_it_has_every_revision() {
    scenario(3, |cluster| {
        cluster.kept_log_bytes.set(1 << 30);
        let [_, hung] = cluster.started();
        cluster.hang_disk(hung);
        for _ in 0..8 {
            assert!(cluster.request(cluster.put_to(0, 0)).is_some());
            let read = cluster.outcome_of(hung, Request::Range(get()), DEADLINE);
            assert_eq!((read, hung.is_fit()), (Ok(Ok(None)), true));
        }
    });
}

#[test]
fn member_whose_disk_hangs_forwards_writes_to_a_new_leader() {
    scenario(5, |cluster| {
        let [leader, hung] = cluster.started();
        cluster.hang_disk(hung);
        assert!(cluster.put(0).is_some());
        cluster.crash(leader, false);
        cluster.wait(8);
        assert_out_of_the_way(cluster, hung, Obstacle::HungDisk);
    });
}

#[test]
fn member_that_gets_entries_too_slowly_gets_out_of_the_way_and_comes_back() {
    scenario(3, |cluster| {
        let [_, slow] = cluster.started();
        cluster.withhold(&[(slow, 1)]);
        assert!(cluster.put(1).is_some());
        cluster.wait(1);
        assert!(slow.is_fit());
        cluster.wait(2);
        assert_out_of_the_way(cluster, slow, Obstacle::Slowness);
        cluster.net.drops.take();
        cluster.wait(2);
        assert!(slow.is_fit());
    });
}

/// It cannot store its vote, so it lags before its disk counts as hung.
#[test]
fn member_whose_disk_stalls_through_a_change_of_leader_serves_once_the_disk_works() {
    for stall_ms in (3000..6000).step_by(300) {
        let script = |cluster: &Cluster| {
            let [leader, stalled, next] = cluster.started();
            cluster.kept_log_bytes.set(1 << 30);
            cluster.hang_disk(stalled);
            let _moved = cluster.transfer(leader, next);
            cluster.pass(Duration::from_millis(stall_ms)).unwrap();
            stalled.disk_hangs.set(false);
            cluster.pass(NOTICES_WITHIN).unwrap();
            assert_stays_fit(cluster, stalled);
        };
        run_script(3, stall_ms, |_| (), script);
    }
}

#[test]
fn member_that_is_paused_while_it_lags_serves_once_it_runs() {
    scenario(3, |cluster| {
        let [_, paused] = cluster.started();
        cluster.withhold(&[(paused, 1)]);
        assert!(cluster.put(1).is_some());
        cluster.executor.pause(paused.life.get());
        cluster.net.drops.take();
        cluster.wait(5);
        cluster.resume_hosts();
        assert_stays_fit(cluster, paused);
    });
}

#[test]
fn member_whose_disk_stalls_again_and_again_gets_out_of_the_way() {
    scenario(3, |cluster| {
        cluster.kept_log_bytes.set(1 << 30);
        let [_, slow] = cluster.started();
        cluster.withhold(&[(slow, 1)]);
        assert!(cluster.put(1).is_some());
        for _ in 0..3 {
            cluster.hang_disk(slow);
            assert!(cluster.put(0).is_some());
            cluster.wait(1);
            slow.disk_hangs.set(false);
            cluster.pass(NOTICES_WITHIN).unwrap();
        }
        assert_out_of_the_way(cluster, slow, Obstacle::Slowness);
        cluster.net.drops.take();
    });
}

#[test]
fn member_whose_disk_is_full_gets_out_of_the_way() {
    run_script(
        3,
        0,
        |_| (),
        |cluster| {
            let [leader, full] = cluster.started();
            full.disk.borrow().set_free_bytes(0);
            for _ in 0..40 {
                cluster
                    .outcome_of(leader, cluster.put_to(0, 30_000), DEADLINE)
                    .unwrap()
                    .unwrap();
            }
            // It holds those in memory, but gets no more once the leader has purged its log.
            cluster.wait(2);
            assert!(cluster.put(0).is_some());
            cluster.wait(1);
            assert_out_of_the_way(cluster, full, Obstacle::FullDisk);
            remedies::raise_limits(cluster);
        },
    );
}

#[test]
fn quorum_that_needs_a_member_without_memory_refuses_writes_and_serves_reads() {
    left_behind(|cluster, [leader, full, other]| {
        cluster.withhold(&[(full, 0), (full, 1)]);
        cluster.purge_logs();
        cluster.net.drops.take();
        cluster.crash(other, false);
        // This one is admitted, and cannot commit.
        cluster.send(leader, cluster.put_to(0, 0));
        cluster.wait(40);
        let range = KeyRange::From(remedies::UNNEEDED.into());
        let delete = Request::Delete(DeleteRequest {
            range,
            prev_kv: false,
            warrant: Warrant::default(),
        });
        let outcome = |request| cluster.outcome_of(leader, request, DEADLINE).unwrap();
        assert_eq!(outcome(cluster.put_to(0, 0)), Err(Error::NoMemoryForQuorum));
        assert_eq!(outcome(delete), Err(Error::NoMemoryForQuorum));
        assert!(outcome(Request::Range(get())).is_ok());
        cluster.start(other);
        cluster.wait(5);
        assert!(cluster.put(0).is_some());
    });
}

#[test]
fn member_without_room_delivers_history_to_a_watch() {
    let cluster = scripted(1, 0, |_| ());
    let [member] = cluster.started();
    let revisions = [(); 20].map(|()| cluster.request(cluster.put_to(0, 10_000)).unwrap());
    let watched = cluster.begin_call(member, async move |core| {
        let memory = &core.context().memory;
        let _all = memory.charge(Purpose::Reserved, memory.limit());
        let request = CreateRequest::new(KeyRange::One(key_in(0).into()), revisions[0]);
        let (stream, mut seen) = (core.watches.open(0), Vec::new());
        stream.create(&request).await.unwrap();
        while seen.len() < revisions.len() {
            for response in stream.next().await {
                if let Kind::Events { batch, .. } = response.kind {
                    seen.extend(batch.events().iter().map(|it| it.revision.main));
                }
            }
        }
        seen
    });
    cluster.wait(30);
    assert_eq!(watched.take(), Some(revisions.to_vec()));
}

/// Runs `script` with the leader, a member that is out of memory, and the third.
fn left_behind(script: impl Fn(&Cluster, [&Member; 3])) {
    run_script(
        3,
        0,
        |_| (),
        |cluster| {
            let full = &cluster.net.members[0];
            full.memory_bytes
                .set(Some(shortages::memory_bytes(cluster, 200)));
            cluster.start_all();
            assert_eq!(shortages::exhaust(cluster, Shortage::Memory), Ok(Ok(())));
            let leader = cluster.sole_leader().unwrap();
            let other = cluster
                .members()
                .find(|it| ![leader.id, full.id].contains(&it.id));
            script(cluster, [leader, full, other.unwrap()]);
            remedies::raise_limits(cluster);
        },
    );
}

fn get() -> RangeRequest {
    RangeRequest::all(KeyRange::One(key_in(0).into()))
}

fn assert_stays_fit(cluster: &Cluster, member: &Member) {
    let fell_behind = cluster.pass_until(Duration::from_secs(5), || !member.is_fit());
    assert_eq!(fell_behind, Ok(false));
}

fn assert_out_of_the_way(cluster: &Cluster, member: &Member, obstacle: Obstacle) {
    let txn = TxnRequest {
        success: vec![Op::Range(get())],
        ..TxnRequest::default()
    };
    let grant = Request::Grant { id: 1, ttl_s: 5000 };
    for request in [
        cluster.put_to(0, 0),
        Request::ReadTxn(txn),
        grant,
        Request::KeepAlive(1),
    ] {
        cluster
            .outcome_of(member, request, DEADLINE)
            .unwrap()
            .unwrap();
    }
    cluster.book.with(|model| model.enqueue("lock", 1));
    let mut session = cluster.connect(member, 1).unwrap();
    session.deadline = DEADLINE;
    let calls = spawn_in(OUTSIDE, async move {
        let lock = LockRequest {
            name: "lock".into(),
            lease: 1,
        };
        assert_eq!(session.call(Method::LockLock, &lock).await, Ok(()));
        let refused = Err(Error::Behind(obstacle));
        assert_eq!(session.range(&get()).await.map(drop), refused);
        let watch = create(pb::WatchCreateRequest::default());
        assert_eq!(session.call(Method::Watch, &watch).await, refused);
        for method in [Method::HealthCheck, Method::HealthWatch] {
            let health = session.call(method, &()).await;
            assert_eq!(
                health,
                Ok(HealthCheckResponse {
                    status: NOT_SERVING
                })
            );
        }
    });
    cluster.drive("the calls", calls).unwrap();
}
