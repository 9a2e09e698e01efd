//! A crashed leader is replaced at once, a reachable one stays, and a deposed one reads nothing.

use engine::group::message::VoteKind;

use super::*;
use crate::sim::cluster::takeovers::read_everywhere;
use crate::sim::tasks::now;

#[test]
fn crashed_leader_is_replaced_in_one_term_long_before_the_timeout() {
    for (nodes, round_trip_ms) in [(3, 1), (3, 20), (5, 20)] {
        scenario(nodes, |cluster| {
            let round_trip = Duration::from_millis(round_trip_ms);
            cluster.net.round_trip.set(round_trip);
            cluster.net.has_jitter.set(false);
            let [leader, one] = cluster.started();
            let before = term(one);
            let crashed_at = now();
            cluster.crash(leader, false);
            let put = cluster.outcome_of(one, cluster.put_to(1, 0), Duration::from_secs(5));
            assert!(put.unwrap().is_ok());
            let took = now() - crashed_at;
            assert!(
                took < 12 * round_trip + Duration::from_millis(60),
                "{took:?}"
            );
            assert_eq!(term(one), before + 1);
        });
    }
}

#[test]
fn follower_with_the_longer_log_succeeds_whatever_its_id() {
    for lagging in [1, 2] {
        scenario(3, |cluster| {
            let members: [_; 3] = cluster.started();
            cluster.withhold(&[(members[lagging], 0)]);
            assert!(cluster.put(0).is_some());
            cluster.crash(members[0], false);
            cluster.net.drops.take();
            cluster.pass(cluster.election_timeout() / 2).unwrap();
            assert!(members[3 - lagging].leads());
        });
    }
}

#[test]
fn broken_links_to_one_follower_at_a_time_depose_no_leader() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        let before = term(leader);
        for follower in [one, other, one] {
            cluster.refuse_connections(leader, follower, 0);
            cluster.wait(3);
            cluster.resume_hosts();
            cluster.wait(1);
        }
        assert_eq!([leader, one, other].map(term), [before; 3]);
    });
}

/// The first link is back before the second breaks, and mostly no heartbeat lies between.
#[test]
fn links_that_break_in_turn_within_a_heartbeat_depose_no_leader() {
    scenario(3, |cluster| {
        let election_ms = 5000;
        cluster.settings.update(|it| Settings { election_ms, ..it });
        cluster.net.has_jitter.set(false);
        cluster.start_all();
        cluster.await_members().unwrap();
        let [leader, one, other] = cluster.elected();
        let before = term(leader);
        for _ in 0..5 {
            for follower in [one, other] {
                cluster.refuse_connections(leader, follower, 0);
                cluster.pass(Duration::from_millis(100)).unwrap();
                cluster.resume_hosts();
                cluster.pass(Duration::from_millis(50)).unwrap();
            }
            cluster.pass(Duration::from_millis(1800)).unwrap();
        }
        assert_eq!([leader, one, other].map(term), [before; 3]);
    });
}

#[test]
fn restart_of_a_proxy_between_all_members_deposes_no_leader() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        let before = term(leader);
        cluster.refuse_connections(leader, one, 0);
        cluster.refuse_connections(leader, other, 0);
        let to_leader = cluster.net.refused.borrow().clone();
        cluster.refuse_connections(one, other, 0);
        cluster.pass(Duration::from_millis(200)).unwrap();
        // The followers find each other first.
        cluster.net.refused.replace(to_leader);
        cluster.pass(Duration::from_millis(300)).unwrap();
        cluster.resume_hosts();
        cluster.wait(3);
        assert_eq!([leader, one, other].map(term), [before; 3]);
    });
}

#[test]
fn blip_on_the_leaders_links_costs_no_election_timeout() {
    for (nodes, round_trip_ms) in [(3, 1), (3, 20), (5, 20)] {
        run_script(
            nodes,
            0,
            |_| (),
            |cluster| {
                cluster.kept_log_bytes.set(1 << 30);
                cluster
                    .net
                    .round_trip
                    .set(Duration::from_millis(round_trip_ms));
                cluster.net.has_jitter.set(false);
                cluster.start_all();
                for blip_ms in (5..100).step_by(7) {
                    let [leader] = cluster.elected();
                    let paused = pause_after_blip(cluster, leader, blip_ms);
                    assert!(
                        paused < cluster.election_timeout() / 2,
                        "{paused:?} after {blip_ms} ms"
                    );
                }
            },
        );
    }
}

#[test]
fn leader_that_a_losing_candidate_deposes_is_back_at_once() {
    for nodes in [3, 5] {
        scenario(nodes, |cluster| {
            cluster.net.has_jitter.set(false);
            let [leader] = cluster.started();
            let raised = term(leader) + 1;
            cluster.drop_if(move |_, message| {
                matches!(message, PeerMessage::Log(_, LogMessage::AskVote { kind, term, .. })
                    if *kind == VoteKind::Election && *term == raised)
            });
            let paused = pause_after_blip(cluster, leader, 30);
            assert!(paused < cluster.election_timeout() / 2, "{paused:?}");
            assert!(term(leader) > raised);
        });
    }
}

/// Resets the links of `leader`, refuses them for a while, and returns the pause that follows.
fn pause_after_blip(cluster: &Cluster, leader: &Member, blip_ms: u64) -> Duration {
    for follower in cluster.members().filter(|it| it.id != leader.id) {
        cluster.refuse_connections(leader, follower, 0);
    }
    cluster.pass(Duration::from_millis(blip_ms)).unwrap();
    cluster.resume_hosts();
    longest_pause(cluster, leader)
}

/// The longest time without an acknowledged put at `member`, in the next one and a half seconds.
fn longest_pause(cluster: &Cluster, member: &Member) -> Duration {
    let (began, mut last, mut longest) = (now(), now(), Duration::ZERO);
    while last < began + Duration::from_millis(1500) {
        let put = cluster.outcome_of(member, cluster.put_to(1, 0), Duration::from_millis(100));
        if put.unwrap().is_ok() {
            longest = longest.max(now() - std::mem::replace(&mut last, now()));
        }
        cluster.pass(Duration::from_millis(10)).unwrap();
    }
    longest
}

#[test]
fn deposed_leader_reads_no_less_than_its_successor_has_shown() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        let id = leader.id;
        // The followers have the put, and the leader never hears of that.
        cluster.drop_if(move |to, it| to == id && replicates(it));
        cluster.send(leader, cluster.put_to(0, 0));
        cluster.pass(Duration::from_millis(100)).unwrap();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::Log(_, LogMessage::AskEnd { .. })));
        cluster.refuse_connections(leader, one, 0);
        cluster.refuse_connections(leader, other, 0);
        cluster.pass(Duration::from_millis(300)).unwrap();
        read_everywhere(cluster, true);
        cluster.pass(Duration::from_millis(10)).unwrap();
        assert_eq!(cluster.book.with(|model| model.promise()), 2);
        assert!(leader.leads());
        let read = cluster.send_get(leader, 1, false);
        cluster.pass(Duration::from_millis(200)).unwrap();
        assert!(!read.get());
    });
}

fn term(member: &Member) -> u64 {
    group_0(member).ballot().leader_id.term
}
