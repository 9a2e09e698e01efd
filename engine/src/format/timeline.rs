//! Where the latest epochs began, and how far revisions have settled (protocol.md, rule 14). All
//! members derive the same from their logs. Two timelines that contradict each other therefore come
//! from histories that have forked, which takes a voter that went back unnoticed.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::Epoch;

/// A timeline keeps the beginnings of this many epochs.
pub const EPOCHS_MAX: usize = 64;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// A revision that had settled by the end of `epoch`.
    pub settled: i64,
    epoch: u64,
    /// Ascending by epoch. Those that neither this member nor a peer has seen are missing.
    beginnings: Vec<Beginning>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
struct Beginning {
    epoch: u64,
    /// The last revision of the earlier epochs.
    after: i64,
    /// The process that led the epoch, or 0 if that is not known.
    leader: u64,
}

impl Timeline {
    /// Records that `revision` has settled in `epoch` or before.
    pub fn settle(&mut self, epoch: Epoch, revision: i64) {
        if revision > self.settled {
            (self.epoch, self.settled) = (epoch.0, revision);
        }
    }

    /// Records that `epoch` begins after the revision `after`, led by the process `leader`.
    pub fn begin(&mut self, epoch: Epoch, after: i64, leader: Option<u64>) {
        let (epoch, leader) = (epoch.0, leader.unwrap_or(0));
        self.insert(Beginning {
            epoch,
            after,
            leader,
        });
    }

    /// Takes the beginnings that a peer knows. Its timeline must not contradict this one.
    pub fn learn(&mut self, other: &Self) {
        other.beginnings.iter().for_each(|it| self.insert(*it));
    }

    /// Whether an epoch of one begins below what the other has settled before it, or both know an
    /// epoch with different leaders.
    pub fn contradicts(&self, other: &Self) -> bool {
        let has_other_leader = |own: &Beginning| {
            let theirs = other.beginnings.iter().find(|it| it.epoch == own.epoch);
            theirs.is_some_and(|it| it.leader != own.leader && it.leader.min(own.leader) != 0)
        };
        self.voids(other) || other.voids(self) || self.beginnings.iter().any(has_other_leader)
    }

    fn voids(&self, other: &Self) -> bool {
        self.beginnings.iter().any(|own| {
            let is_past = |it: &Beginning| it.epoch <= own.epoch && it.after > own.after;
            (other.epoch < own.epoch && other.settled > own.after)
                || other.beginnings.iter().any(is_past)
        })
    }

    fn insert(&mut self, new: Beginning) {
        let beginnings = &mut self.beginnings;
        match beginnings.binary_search_by_key(&new.epoch, |it| it.epoch) {
            Ok(at) => beginnings[at].leader = beginnings[at].leader.max(new.leader),
            Err(at) => beginnings.insert(at, new),
        }
        if beginnings.len() > EPOCHS_MAX {
            beginnings.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `epochs` has the number, the base and the leader of each. The last reaches `settled`.
    fn timeline(epochs: &[(u64, i64, u64)], settled: i64) -> Timeline {
        let mut timeline = Timeline::default();
        for (epoch, after, leader) in epochs {
            timeline.begin(Epoch(*epoch), *after, Some(*leader));
        }
        timeline.settle(Epoch(epochs[epochs.len() - 1].0), settled);
        timeline
    }

    #[test]
    fn member_that_lags_contradicts_nobody() {
        let leader = timeline(&[(1, 1, 7), (2, 50, 8), (4, 50, 9)], 90);
        for lagging in [timeline(&[(1, 1, 0)], 50), timeline(&[(2, 50, 8)], 50)] {
            assert!(!lagging.contradicts(&leader) && !leader.contradicts(&lagging));
        }
    }

    #[test]
    fn forks_contradict_each_other() {
        let holder = timeline(&[(1, 1, 7), (2, 10, 8)], 60);
        for fork in [
            timeline(&[(3, 59, 9)], 900),
            timeline(&[(2, 10, 9)], 900),
            timeline(&[(2, 9, 0)], 9),
            timeline(&[(1, 1, 7)], 11),
        ] {
            assert!(
                fork.contradicts(&holder) && holder.contradicts(&fork),
                "{fork:?}"
            );
        }
    }

    #[test]
    fn member_passes_on_a_beginning_that_it_did_not_see() {
        let (holder, mut copied) = (timeline(&[(1, 1, 7)], 60), timeline(&[(5, 900, 0)], 950));
        assert!(!copied.contradicts(&holder));
        copied.learn(&timeline(&[(2, 10, 8), (5, 900, 9)], 950));
        assert!(copied.contradicts(&holder));
    }
}
