//! Elections and commits use the same voters. A version of the membership names one voter set, in a
//! leader's election and in each of its logs, and a quiet leader uses one version in all of them.

use std::collections::BTreeMap;

use crate::sim::node::SimCore;

/// The voters of each membership version, as first seen on a leader.
#[derive(Default)]
pub struct Voters(BTreeMap<u64, Vec<u64>>);

impl Voters {
    /// Checks a node that assigns revisions. Its cores learn of a change one by one, so they may
    /// use different versions.
    pub fn observe(&mut self, cores: &[SimCore]) -> Result<(), String> {
        in_use(cores).try_for_each(|members| self.record(members))
    }

    fn record(&mut self, members: raft::Members) -> Result<(), String> {
        let (version, voters) = (members.version, members.voters);
        let first = self.0.entry(version).or_insert_with(|| voters.clone());
        match *first == voters {
            true => Ok(()),
            false => Err(format!(
                "version {version} of the members has the voters {first:?} and also {voters:?}"
            )),
        }
    }
}

/// Checks a leader that has had no change of members in flight for a while.
pub fn check_quiet(cores: &[SimCore]) -> Result<(), String> {
    let latest = cores[0].context().latest_members();
    if latest.voters.len() > 1 {
        return Err(format!("{:?} was decided and not activated", latest.voters));
    }
    let elects = latest.raft_members().voters;
    match in_use(cores).find(|members| members.voters != elects) {
        Some(other) => Err(format!("{elects:?} elect, but {:?} commit", other.voters)),
        None => Ok(()),
    }
}

/// The members that a node's election uses, then those of each log.
fn in_use(cores: &[SimCore]) -> impl Iterator<Item = raft::Members> {
    let shards = cores.iter().flat_map(|core| core.owned());
    let logs = shards.filter_map(|shard| Some(shard.group()?.raft_members()));
    std::iter::once(cores[0].context().latest_members().raft_members()).chain(logs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    #[test]
    fn two_voter_sets_under_one_version_are_detected() {
        let members = |version, voters: &[u64]| raft::Members {
            version,
            voters: voters.to_vec(),
            learners: Vec::new(),
        };
        let mut voters = Voters::default();
        voters.record(members(1, &[11, 12, 13])).unwrap();
        voters.record(members(2, &[11, 12])).unwrap();
        voters.record(members(1, &[11, 12, 13])).unwrap();
        assert_violation(voters.record(members(1, &[11, 12])), "and also [11, 12]");
    }
}
