//! A store's runs, and what a peer remembers of them (protocol.md, rule 14). A *run* is the time of
//! one process on the store. A copy of the store lacks the runs that came after the copy was made.

use rkyv::{Archive, Deserialize, Serialize};

/// A store keeps this many runs. A peer that remembers an older one cannot judge the store.
pub const RUNS_MAX: usize = 128;

/// The latest runs of a store.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Runs {
    /// The committed entries of log 0 when this record began. A member's later record, after a lost
    /// disk or a downgrade, has more.
    pub birth: u64,
    /// How many runs came before those in `kept`.
    dropped: u64,
    kept: Vec<Run>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    /// A random number. A count would not do, since a copy reaches it by restarting.
    process: u64,
    /// How often the witness has recorded that the log grew in this run.
    steps: u64,
}

/// The latest state of a member's store that a peer has heard of.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sighting {
    pub birth: u64,
    /// The run's place among those of the store, from 0.
    number: u64,
    steps: u64,
    pub process: u64,
}

impl Runs {
    pub fn born_at(birth: u64) -> Self {
        Self {
            birth,
            ..Self::default()
        }
    }

    /// Records that `process` runs on the store, and whether the log has grown since the last call.
    pub fn advance(&mut self, process: u64, has_grown: bool) {
        match self.kept.last_mut().filter(|run| run.process == process) {
            Some(run) => run.steps += u64::from(has_grown),
            None => self.kept.push(Run { process, steps: 0 }),
        }
        if self.kept.len() > RUNS_MAX {
            self.kept.remove(0);
            self.dropped += 1;
        }
    }

    pub fn latest(&self) -> Option<Sighting> {
        let Run { process, steps } = *self.kept.last()?;
        Some(Sighting {
            birth: self.birth,
            number: self.dropped.saturating_add(self.kept.len() as u64 - 1),
            steps,
            process,
        })
    }

    /// Whether the store lacks what a peer has `seen` of its member.
    pub fn lacks(&self, seen: &Sighting) -> bool {
        if self.birth != seen.birth {
            return self.birth < seen.birth;
        }
        let has = |run: &Run| run.process == seen.process && run.steps >= seen.steps;
        let at = seen.number.checked_sub(self.dropped);
        at.is_some_and(|at| !self.kept.get(at as usize).is_some_and(has))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(processes: impl IntoIterator<Item = u64>, mut runs: Runs) -> Runs {
        processes.into_iter().for_each(|it| runs.advance(it, true));
        runs
    }

    fn lacks(copy: &Runs, original: &Runs) -> bool {
        copy.lacks(&original.latest().unwrap())
    }

    #[test]
    fn copy_lacks_later_runs_however_often_it_restarts() {
        let copy = after([1], Runs::born_at(5));
        let original = after([2], copy.clone());
        assert!(lacks(&copy, &original) && !lacks(&original, &copy));
        assert!(lacks(&after(3..100, copy), &original));
    }

    #[test]
    fn copy_of_a_running_store_lacks_the_rest_of_that_run() {
        let copy = after([1], Runs::born_at(5));
        let original = after([1], copy.clone());
        assert!(lacks(&after([2, 2, 2], copy), &original));
    }

    #[test]
    fn later_store_replaces_an_earlier_one() {
        let (lost, new) = (after(1..9, Runs::born_at(5)), after([9], Runs::born_at(6)));
        assert!(lacks(&lost, &new) && !lacks(&new, &lost));
    }

    #[test]
    fn sound_store_outlives_its_record_of_runs() {
        let first = after([1], Runs::born_at(5));
        let later = after(2..1000, first.clone());
        assert_eq!(later.kept.len(), RUNS_MAX);
        assert!(!lacks(&later, &first));
    }
}
