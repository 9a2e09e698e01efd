//! Merges two members' checkpoints (protocol.md, "Checkpoints of other members").
//!
//! Checkpoints are not totally ordered: the one at the earlier revision may cover more of some log.
//! A member cannot give up what its own covers, because it may have purged those entries. Nor can
//! it wait for a better offer, because a restarted peer writes no checkpoint until a quorum serves.
//!
//! The merged membership, and with it the level, may come from another member than the files. A new
//! format of pages or indexes must therefore be recorded in the manifest.

use crate::format::manifest::{GroupImage, Manifest};

/// Number of entries that a checkpoint covers in one group's log.
pub(crate) fn covered_len(group: &GroupImage) -> u64 {
    group.last.map_or(0, |last| last.index + 1)
}

/// Returns `base` extended by the entries that `other` covers. `base` provides the keys and must
/// not be at an earlier revision. The extra entries then hold only revisions that it has, void
/// ones, and changes without a revision, whose result is in the manifest that covers more of log 0.
pub(crate) fn merge(mut base: Manifest, other: Manifest) -> Manifest {
    assert!(base.settled >= other.settled, "the keys are the newer ones");
    // At the same revision, only one of the two may have entered the next epoch.
    base.epoch = base.epoch.max(other.epoch);
    base.compacted = base.compacted.max(other.compacted);
    let first_len = |manifest: &Manifest| manifest.groups.first().map(covered_len);
    if first_len(&other) > first_len(&base) {
        base.meta = other.meta;
    }
    for (group, other) in base.groups.iter_mut().zip(other.groups) {
        if covered_len(&other) > covered_len(group) {
            *group = other;
        }
    }
    base
}
