//! A cluster that has a quorum gets a leader soon, and keeps it while that one can serve.

use engine::group::message::VoteKind;
use engine::ids::ShardId;

use super::*;

impl Cluster {
    fn term(&self) -> Option<u64> {
        Some(self.net.choose(true)?.1[0].context().status.term())
    }

    /// Milliseconds until a node assigns revisions.
    fn ms_to_serve(&self) -> u64 {
        let mut ms = 0;
        while self.net.choose(true).is_none() {
            assert!(ms < 60_000, "no leader\n{}", self.describe());
            self.pass(Duration::from_millis(10)).unwrap();
            ms += 10;
        }
        ms
    }
}

#[test]
#[ignore = "tests/run system"]
fn large_values_on_slow_links_do_not_depose_the_leader() {
    let roomy = |shape: &mut Shape| {
        (shape.segment_bytes, shape.checkpoint_bytes) = (8 << 20, 1 << 30);
        shape.staged_bytes_max = u64::MAX;
    };
    run_script(3, 0, roomy, |cluster| {
        cluster.started::<3>();
        let term = cluster.term();
        // 10 Mbit/s.
        cluster.net.bytes_per_s.set(Some(1_250_000));
        let put = |writer| {
            cluster.begin_request(Request::Put(PutRequest {
                key: format!("k{writer:02}").into(),
                value: vec![1; 1 << 20].into(),
                ..PutRequest::default()
            }))
        };
        let puts: Vec<_> = (0..12).filter_map(put).collect();
        // Twelve MiB take ten seconds. A message that is overtaken is sent again.
        cluster.wait(20);
        assert_eq!(puts.iter().filter_map(|it| it.take()?).count(), 12);
        assert_eq!(cluster.term(), term);
        cluster.net.bytes_per_s.set(None);
    });
}

#[test]
#[ignore = "tests/run system"]
fn lagging_winner_yields_to_up_to_date_member() {
    for seed in 0..12 {
        run_script(
            3,
            seed,
            |it| it.checkpoint_bytes = 1 << 30,
            |cluster| {
                let [leader, slow, _] = cluster.started();
                cluster.withhold(&[(slow, 1)]);
                assert!(cluster.put(1).is_some());
                cluster.crash(leader, true);
                let leads = |it: &Member| it.life.get() != 0 && group_0(it).led_term().is_some();
                cluster.pass(Duration::from_millis(2500)).unwrap();
                assert!(
                    cluster.members().any(|it| it.id != slow.id && leads(it)),
                    "seed {seed}"
                );
            },
        );
    }
}

#[test]
#[ignore = "tests/run system"]
fn leader_isolated_in_one_log_steps_down() {
    scenario(3, |cluster| {
        let [leader] = cluster.started();
        cluster
            .net
            .starved
            .replace([(leader.id, ShardId(1))].into());
        assert_eq!(cluster.put(1), None);
        cluster.wait(3);
        assert!(cluster.put(0).is_some() && cluster.put(1).is_some());
    });
}

#[test]
#[ignore = "tests/run release"]
fn removal_is_acknowledged_only_after_activation() {
    // The leader's entries stop arriving after each of the four that a removal takes.
    for arriving in 0..=4 {
        scenario(4, |cluster| {
            let [leader, _, _, dead] = cluster.started();
            cluster.crash(dead, true);
            cluster.wait(3);
            let sent = RefCell::new(Vec::new());
            cluster.drop_if(move |_, it| {
                let mut sent = sent.borrow_mut();
                let new = extends(it).filter(|it| !sent.contains(it));
                let is_late = new.is_some() && sent.len() == arriving;
                sent.extend(new.filter(|_| !is_late));
                is_late
            });
            cluster.change_members(dead.id, false);
            cluster.wait(1);
            let told = cluster.changing.take().unwrap().take();
            assert_eq!(told.is_some_and(|it| it.1.is_ok()), arriving == 4);
            cluster.crash(leader, true);
            cluster.net.drops.take();
            assert!(arriving < 4 || cluster.ms_to_serve() < 3000);
        });
    }
}

#[test]
#[ignore = "tests/run system"]
fn lost_vote_or_takeover_message_is_resent() {
    scenario(3, |cluster| {
        let [leader, next, _] = cluster.started();
        let lost = RefCell::new(Vec::new());
        cluster.drop_if(move |to, it| {
            let PeerMessage::Log(
                ShardId(0),
                it @ (LogMessage::TakeOver { .. }
                | LogMessage::AskVote { .. }
                | LogMessage::Voted { .. }),
            ) = it
            else {
                return false;
            };
            let kind = (to, std::mem::discriminant(it));
            let is_first = !lost.borrow().contains(&kind);
            lost.borrow_mut().push(kind);
            is_first
        });
        drop(cluster.transfer(leader, next));
        cluster.pass(Duration::from_millis(700)).unwrap();
        assert_eq!(cluster.net.choose(true).unwrap().0, next.life.get());
    });
}

/// The candidate may count that vote at any later time, so no wait would make the member safe.
#[test]
#[ignore = "tests/run system"]
fn vote_from_before_disk_loss_elects_no_leader() {
    scenario(5, |cluster| {
        let [leader, candidate, wiped, late, _] = cluster.started();
        let cores = cluster.net.serving(leader.id).unwrap();
        let (voter, to) = (wiped.id, candidate.id);
        let request = Rc::new(RefCell::new(None));
        let held = request.clone();
        cluster.drop_if(move |id, it| match it {
            PeerMessage::Log(
                _,
                LogMessage::AskVote {
                    kind: VoteKind::Transfer(_),
                    ..
                },
            ) => {
                held.replace(Some(it.clone()));
                id != voter
            }
            PeerMessage::Log(_, LogMessage::TakeOver { .. } | LogMessage::Voted { .. }) => false,
            _ => id == to || id == voter,
        });
        force_transfer(&cores[0], to);
        cluster.pass(Duration::from_millis(200)).unwrap();
        assert_eq!(group_0(wiped).ballot().leader_id.member, to);
        cluster.executor.pause(candidate.life.get());
        cluster.net.drops.take();
        cluster.wipe(wiped);
        cluster.wait(10);
        assert!(wiped.serves.get());
        // The third vote would make a majority.
        let (cores, request) = (
            cluster.net.serving(late.id).unwrap(),
            request.take().unwrap(),
        );
        drop(spawn_in(late.life.get(), async move {
            cores[0].receive_peer(to, request)
        }));
        cluster.pass(Duration::from_millis(50)).unwrap();
        assert_ne!(group_0(late).ballot().leader_id.member, to);
    });
}

#[test]
#[ignore = "tests/run system"]
fn checkpoint_copy_waits_for_slow_sender() {
    scenario(3, |cluster| {
        let [leader, wiped, _] = cluster.started();
        cluster.purge_logs();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::ReadCheckpoint { .. }));
        cluster.wipe(wiped);
        cluster.wait(5);
        leader.disk_hangs.set(true);
        cluster.net.drops.take();
        let cores = wiped.cores.borrow().clone().unwrap();
        for _ in 0..60 {
            assert!(cores[0].context().counts.is_installing.get());
            cluster.wait(1);
        }
        leader.disk_hangs.set(false);
        cluster.wait(5);
        assert!(wiped.serves.get());
    });
}

#[test]
#[ignore = "tests/run release"]
fn checkpoint_copy_survives_slow_link() {
    scenario(3, |cluster| {
        let [_, wiped, _] = cluster.started();
        (0..40).for_each(|_| assert!(cluster.put(0).is_some()));
        cluster.purge_logs();
        cluster.net.bytes_per_s.set(Some(30_000));
        cluster.wipe(wiped);
        cluster.wait(100);
        assert!(wiped.serves.get());
    });
}

#[test]
#[ignore = "tests/run system"]
fn old_entries_are_sent_in_batches() {
    run_script(
        3,
        0,
        |it| it.checkpoint_bytes = 1 << 30,
        |cluster| {
            let [_, behind, _] = cluster.started();
            cluster.crash(behind, true);
            // More than the leader keeps in memory.
            for _ in 0..1300 {
                let put = cluster.begin_put(0, 0).unwrap();
                assert!(cluster.drive("a put", put).unwrap().is_some());
            }
            let (messages, id) = (Rc::new(Cell::new(0)), behind.id);
            let counted = messages.clone();
            cluster.drop_if(move |to, it| {
                counted.update(|count| count + u64::from(to == id && extends(it).is_some()));
                false
            });
            cluster.start(behind);
            cluster.wait(10);
            assert!(behind.serves.get());
            assert!(messages.get() < 300, "{} messages", messages.get());
        },
    );
}
