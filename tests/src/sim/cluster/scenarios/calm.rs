//! Disturbances whose effects must end with them.

use super::*;
use crate::sim::cluster::disturbances::Disturbance::{self, *};
use crate::sim::cluster::disturbances::{Upset, Whose};

/// The times are the election timeout, the length of the disturbance and the calls' deadline.
/// Returns how many calls have failed.
fn returns_to_calm(nodes: u64, disturbance: Disturbance, times_s: [u64; 3]) -> usize {
    let [election_s, lasts_s, deadline_s] = times_s;
    let cluster = without_observer(nodes, 0, |_| ());
    cluster.settings.set(Settings {
        election_ms: 1000 * election_s,
        ..Settings::default()
    });
    cluster.restart_for_disturbances();
    let upset = Upset {
        disturbance,
        lasts: Duration::from_secs(lasts_s),
        deadline: Duration::from_secs(deadline_s),
    };
    let calls = cluster.check_return_to_calm(upset).unwrap().calls;
    calls.iter().filter(|it| it.outcome.is_err()).count()
}

#[test]
fn stalled_disk_leaves_no_write_refused() {
    assert_eq!(returns_to_calm(1, StalledDisk(Whose::Leader), [1, 4, 5]), 0);
    returns_to_calm(1, StalledDisk(Whose::Leader), [1, 6, 5]);
}

#[test]
fn stalled_disk_of_a_follower_leaves_no_write_refused() {
    assert_eq!(
        returns_to_calm(3, StalledDisk(Whose::Follower), [3, 4, 5]),
        0
    );
}

#[test]
fn follower_serves_reads_as_soon_as_its_hung_disk_works_again() {
    returns_to_calm(3, StalledDisk(Whose::Follower), [1, 6, 5]);
}

#[test]
fn writes_resume_as_soon_as_a_silent_leader_is_replaced() {
    returns_to_calm(3, SilentLeader, [3, 9, 5]);
}

/// They have waited for longer than a member without a leader lets them.
#[test]
fn writes_that_have_queued_through_a_long_election_go_to_the_new_leader() {
    let failed = returns_to_calm(3, SilentLeader, [6, 9, 20]);
    assert!(failed <= 10, "{failed} are more than two windows");
}
