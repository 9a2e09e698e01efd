//! A member is killed at every step of a takeover and of a change of voters. A step is a message
//! that bears on the outcome, so that every state that another member can see is met.

use super::*;

/// Runs `script` once for each step that it takes, and each of the `victims` that it numbers.
fn at_every_step(nodes: u64, victims: usize, script: impl Fn(&Cluster, u64, usize) -> bool) {
    for victim in 0..victims {
        let (is_cut_short, mut step) = (Cell::new(true), 0);
        while is_cut_short.get() {
            step += 1;
            let run = |cluster: &Cluster| is_cut_short.set(script(cluster, step, victim));
            run_script(nodes, step, |_| (), run);
        }
        assert!(step > 5, "only {step} steps");
    }
}

impl Cluster {
    /// Lets `steps` messages pass and then kills `victim`. Returns false if `is_done` came first.
    fn kill_after(&self, steps: u64, victim: &Member, is_done: impl Fn() -> bool) -> bool {
        let sent = Rc::new(Cell::new(0));
        let counted = sent.clone();
        self.drop_if(move |_, it| {
            let is_step = match it {
                PeerMessage::Log(_, LogMessage::Append { entries, .. }) => !entries.is_empty(),
                PeerMessage::Log(_, LogMessage::Heartbeat { .. } | LogMessage::Heard { .. }) => {
                    false
                }
                PeerMessage::Log(_, LogMessage::AskHeartbeat) => false,
                it => is_for_group(it),
            };
            counted.update(|count| count + u64::from(is_step));
            false
        });
        let is_due = || (sent.get() >= steps || is_done()).then_some(());
        self.drive_until("the step", is_due).unwrap();
        let is_cut_short = !is_done();
        if victim.life.get() != 0 {
            self.crash(victim, true);
        }
        self.net.drops.take();
        is_cut_short
    }

    /// Checks that the members that run serve writes in both logs.
    fn assert_serves(&self, step: u64) {
        self.wait(8);
        let has_served = self.put(0).is_some() && self.put(1).is_some();
        assert!(has_served, "step {step}\n{}", self.describe());
    }
}

/// The winner lacks an acknowledged write, and the former leader is still there to compete.
#[test]
#[ignore = "tests/run release"]
fn a_takeover_survives_the_death_of_any_member_at_any_step() {
    at_every_step(3, 3, |cluster, step, victim| {
        let members @ [leader, winner, _] = cluster.started();
        cluster.withhold(&[(winner, 1)]);
        assert!(cluster.put(1).is_some());
        let cores = cluster.net.serving(leader.id).unwrap();
        force_transfer(&cores[0], winner.id);
        cluster
            .drive_until("the election", || group_0(winner).led_term())
            .unwrap();
        let cores = cluster.net.serving(winner.id).unwrap();
        let is_open = || cores[0].context().order.is_open();
        let is_cut_short = cluster.kill_after(step, members[victim], is_open);
        cluster.assert_serves(step);
        is_cut_short
    });
}

/// With `founders` voters, promotes a learner or removes a follower. The victim is the leader, the
/// member that comes or goes, or another. It stays down if both voter sets can do without it, and
/// otherwise comes back.
fn change_voters(founders: u64, adds: bool) {
    let victims = 3.min(founders as usize + usize::from(adds));
    at_every_step(founders, victims, |cluster, step, victim| {
        let [leader] = cluster.started();
        let other = |but: MemberId| {
            cluster
                .members()
                .find(|it| ![leader.id, but].contains(&it.id))
        };
        let changed = if adds {
            cluster.add_learner()
        } else {
            other(MemberId(0)).unwrap()
        };
        let victim = [Some(leader), Some(changed), other(changed.id)][victim].unwrap();
        assert!(cluster.put(0).is_some() && cluster.put(1).is_some());
        cluster.change_members(changed.id, adds);
        let is_done = || {
            cluster.end_change();
            cluster.changing.borrow().is_none()
        };
        let is_cut_short = cluster.kill_after(step, victim, is_done);
        let fewest = founders - u64::from(!adds);
        if fewest < 3 {
            cluster.wait(2);
            cluster.start_all();
        }
        cluster.assert_serves(step);
        if fewest >= 3 && step % 2 == 0 && victim.is_member.get() {
            cluster.replace_disk(victim, step);
        }
        is_cut_short
    });
}

#[test]
#[ignore = "tests/run system"]
fn growing_from_one_voter_survives_a_death_at_any_step() {
    change_voters(1, true);
}

#[test]
#[ignore = "tests/run release"]
fn growing_from_two_voters_survives_a_death_at_any_step() {
    change_voters(2, true);
}

#[test]
#[ignore = "tests/run release"]
fn growing_from_three_voters_survives_a_death_at_any_step() {
    change_voters(3, true);
}

#[test]
#[ignore = "tests/run release"]
fn shrinking_from_four_voters_survives_a_death_at_any_step() {
    change_voters(4, false);
}

#[test]
#[ignore = "tests/run release"]
fn shrinking_from_three_voters_survives_a_death_at_any_step() {
    change_voters(3, false);
}

#[test]
#[ignore = "tests/run system"]
fn shrinking_from_two_voters_survives_a_death_at_any_step() {
    change_voters(2, false);
}
