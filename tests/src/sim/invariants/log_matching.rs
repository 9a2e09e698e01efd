//! Logs match: a committed entry has the same term and payload on every node, in every life.

use std::collections::BTreeMap;

use engine::group::types::Entry;
use engine::ids::MemberId;

use crate::sim::node::SimCore;

/// The committed entries of all logs, as first seen on any node.
#[derive(Default)]
pub struct Logs {
    /// The member and its entry, by (shard, index).
    entries: BTreeMap<(u16, u64), (MemberId, Entry)>,
    /// The last index compared, by (life, shard).
    compared: BTreeMap<(u64, u16), u64>,
}

impl Logs {
    /// Compares the entries that `core` has committed since the last call and still has in memory.
    /// Reading the others from its disk would change the run.
    pub fn observe(&mut self, life: u64, core: &SimCore) -> Result<(), String> {
        for shard in core.owned() {
            let group = &shard.group;
            let last = group.committed_index();
            let before = self.compared.insert((life, shard.id.0), last).unwrap_or(0);
            for entry in (before + 1..=last).filter_map(|index| group.log().cached(index)) {
                self.compare(core.about().member, shard.id.0, &entry)?;
            }
        }
        Ok(())
    }

    fn compare(&mut self, member: MemberId, shard: u16, entry: &Entry) -> Result<(), String> {
        let first = self.entries.entry((shard, entry.id.index));
        let (other, first) = first.or_insert_with(|| (member, entry.clone()));
        if first != entry {
            return Err(format!(
                "log {shard}: node {other} committed {first:?}, node {member} {entry:?}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::group::types::{LogId, Payload};

    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    #[test]
    fn log_mismatch_is_detected() {
        let entry = |term, batch: &'static str| Entry {
            id: LogId { term, index: 5 },
            payload: Payload::Batch(batch.into()),
        };
        let mut logs = Logs::default();
        logs.compare(MemberId(11), 0, &entry(1, "a")).unwrap();
        logs.compare(MemberId(12), 0, &entry(1, "a")).unwrap();
        logs.compare(MemberId(12), 1, &entry(1, "b")).unwrap();
        assert_violation(
            logs.compare(MemberId(13), 0, &entry(1, "b")),
            "node 11 committed",
        );
        assert_violation(
            logs.compare(MemberId(13), 0, &entry(2, "a")),
            "node 11 committed",
        );
    }
}
