//! Log positions and the terms of a log's entries.

use std::collections::VecDeque;

/// The end of a log or of a prefix of it. The log with the greater end is the more up to date. Two
/// logs that share a position are identical up to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// Term of the last entry, or 0 for an empty log.
    pub term: u64,
    /// Number of entries, which is also the index of the next one.
    pub len: u64,
}

/// The terms of a log's entries, excluding the prefix covered by a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Terms {
    start: Position,
    /// First index and term of each run of entries of one term after `start`.
    runs: VecDeque<(u64, u64)>,
    len: u64,
}

impl Terms {
    /// Creates a log that is checkpointed up to `start` and has no later entries.
    pub fn new(start: Position) -> Self {
        Self {
            start,
            runs: VecDeque::new(),
            len: start.len,
        }
    }

    /// The end of the checkpointed prefix.
    pub fn start(&self) -> Position {
        self.start
    }

    /// The position after the last entry.
    pub fn end(&self) -> Position {
        Position {
            term: self.runs.back().map_or(self.start.term, |run| run.1),
            len: self.len,
        }
    }

    /// The position after the first `len` entries; `None` past the end or before the start.
    pub fn at(&self, len: u64) -> Option<Position> {
        if len == self.start.len {
            return Some(self.start);
        }
        let last = len.checked_sub(1)?;
        self.term_of(last).map(|term| Position { term, len })
    }

    /// The term of the entry at `index`, if it is known.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        let is_known = (self.start.len..self.len).contains(&index);
        is_known.then(|| self.runs[self.run_of(index)].1)
    }

    /// An upper bound on the prefix that this log shares with one that ends at `other`: no entry of
    /// a later term is in both. Below the start if even the checkpoint has such an entry.
    pub fn match_bound(&self, other: Position) -> u64 {
        let later = self.runs.iter().find(|(_, term)| *term > other.term);
        let len = match self.start.term > other.term {
            true => self.start.len.saturating_sub(1),
            false => later.map_or(self.len, |(first, _)| *first),
        };
        len.min(other.len)
    }

    fn run_of(&self, index: u64) -> usize {
        // Fast path: the index is nearly always in the last run.
        match self.runs.back() {
            Some((first, _)) if *first <= index => self.runs.len() - 1,
            _ => self.runs.partition_point(|(first, _)| *first <= index) - 1,
        }
    }

    /// Appends an entry.
    pub fn push(&mut self, term: u64) {
        if self.runs.back().is_none_or(|last| last.1 != term) {
            self.runs.push_back((self.len, term));
        }
        self.len += 1;
    }

    /// Drops all entries after the first `len`.
    pub fn truncate(&mut self, len: u64) {
        self.len = len.clamp(self.start.len, self.len);
        while self.runs.back().is_some_and(|run| run.0 >= self.len) {
            self.runs.pop_back();
        }
    }

    /// Drops the first `len` entries, which a checkpoint now covers.
    pub fn purge(&mut self, len: u64) {
        let Some(start) = self.at(len) else { return };
        while self.runs.get(1).is_some_and(|second| second.0 <= len) {
            self.runs.pop_front();
        }
        match self.runs.front_mut() {
            Some(first) if len < self.len => first.0 = first.0.max(len),
            _ => self.runs.clear(),
        }
        self.start = start;
    }
}

#[cfg(test)]
mod tests {
    use super::{Position, Terms};

    fn log(terms: &[u64]) -> Terms {
        let mut log = Terms::default();
        terms.iter().for_each(|term| log.push(*term));
        log
    }

    #[test]
    fn positions_are_what_a_plain_list_of_terms_says() {
        let terms = [1, 1, 2, 2, 2, 5, 7, 7];
        for purged in 0..=terms.len() {
            for len in purged..=terms.len() {
                let mut log = log(&terms);
                log.purge(purged as u64);
                log.truncate(len as u64);
                let end = match len {
                    0 => 0,
                    len => terms[len - 1],
                };
                let (term, len) = (end, len as u64);
                assert_eq!(log.end(), Position { term, len });
                for index in 0..terms.len() as u64 + 1 {
                    let is_known = (purged as u64..len).contains(&index);
                    let expected = is_known.then(|| terms[index as usize]);
                    assert_eq!(log.term_of(index), expected, "{purged} {len} {index}");
                }
            }
        }
    }

    #[test]
    fn a_purged_log_goes_on_growing() {
        let mut log = log(&[3, 3]);
        log.purge(2);
        log.push(3);
        log.push(4);
        assert_eq!(log.end(), Position { term: 4, len: 4 });
        assert_eq!(log.term_of(2), Some(3));
        let bound = |term| log.match_bound(Position { term, len: 9 });
        assert_eq!([2, 3, 4].map(bound), [1, 3, 4]);
    }
}
