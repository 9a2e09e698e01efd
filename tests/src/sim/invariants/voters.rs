//! Whoever wins group 0 has a quorum in every group: each voter set of any log is one of log 0's.
//! A quiet leader has the same single set in all of them.

use std::collections::BTreeSet;

use engine::ids::MemberId;

use crate::sim::node::SimCore;

type Sets = Vec<BTreeSet<MemberId>>;

/// Checks a node that assigns revisions.
pub fn check(cores: &[SimCore]) -> Result<(), String> {
    let all = in_use(cores);
    all.iter().try_for_each(|other| is_covered(&all[0], other))
}

fn is_covered(first: &Sets, other: &Sets) -> Result<(), String> {
    match other.iter().all(|voters| first.contains(voters)) {
        true => Ok(()),
        false => Err(format!("{first:?} elect, but {other:?} commit")),
    }
}

/// Checks a leader that has had no change of members in flight for a while.
pub fn check_quiet(cores: &[SimCore]) -> Result<(), String> {
    match in_use(cores).into_iter().find(|sets| sets.len() > 1) {
        Some(sets) => Err(format!("the change {sets:?} was never completed")),
        None => check(cores),
    }
}

/// The voters of each log that the node leads, starting with log 0. Empty if it has lost that one.
fn in_use(cores: &[SimCore]) -> Vec<Sets> {
    let shards = cores.iter().flat_map(|core| core.owned());
    let mut groups = shards.map(|shard| &shard.group).peekable();
    if groups.peek().is_none_or(|first| first.led_term().is_none()) {
        return Vec::new();
    }
    let led = groups.filter(|group| group.led_term().is_some());
    led.filter_map(|group| Some(group.membership()?.logged.voters.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    #[test]
    fn voters_not_in_group_0_are_detected() {
        let (old, new) = (
            BTreeSet::from([11, 12, 13].map(MemberId)),
            BTreeSet::from([11, 12].map(MemberId)),
        );
        let joint = vec![old.clone(), new.clone()];
        is_covered(&joint, &vec![old.clone()]).unwrap();
        is_covered(&joint, &vec![new.clone()]).unwrap();
        assert_violation(is_covered(&vec![new], &vec![old]), "13}] commit");
    }
}
