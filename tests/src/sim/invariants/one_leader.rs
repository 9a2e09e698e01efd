//! At most one process assigns revisions in an epoch. A leader that restarts needs a new one.

use std::collections::BTreeMap;

use engine::ids::{Epoch, MemberId};

/// The member and the life that led each epoch.
#[derive(Default)]
pub struct Leaders(BTreeMap<Epoch, (MemberId, u64)>);

impl Leaders {
    /// Records that `member`, in its life `life`, assigns revisions in `epoch`.
    pub fn observe(&mut self, epoch: Epoch, member: MemberId, life: u64) -> Result<(), String> {
        match *self.0.entry(epoch).or_insert((member, life)) {
            first if first == (member, life) => Ok(()),
            (first, _) if first == member => Err(format!("node {member} led epoch {epoch} twice")),
            (first, _) => Err(format!("nodes {first} and {member} led epoch {epoch}")),
        }
    }

    /// Number of epochs that had a leader.
    pub fn epochs(&self) -> u64 {
        self.0.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    #[test]
    fn a_second_leader_and_a_resumed_epoch_are_detected() {
        let mut leaders = Leaders::default();
        leaders.observe(Epoch(1), MemberId(11), 1).unwrap();
        leaders.observe(Epoch(1), MemberId(11), 1).unwrap();
        leaders.observe(Epoch(2), MemberId(12), 2).unwrap();
        assert_violation(
            leaders.observe(Epoch(1), MemberId(12), 2),
            "nodes 11 and 12",
        );
        assert_violation(leaders.observe(Epoch(1), MemberId(11), 3), "twice");
    }
}
