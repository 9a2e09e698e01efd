//! A set of keys, stored as sorted ranges that neither overlap nor touch.

use bytes::Bytes;

use crate::keys::KeyRange;

/// A set of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges(Vec<(Bytes, End)>);

/// The exclusive end of a range. Sorts in key order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Never,
}

/// The smallest key greater than `key`.
fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn end_of(range: &KeyRange) -> End {
    match range {
        KeyRange::One(key) => End::Before(after(key)),
        KeyRange::Span(_, end) => End::Before(end.clone()),
        KeyRange::From(_) => End::Never,
    }
}

impl FromIterator<KeyRange> for Ranges {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let ranges = ranges.into_iter();
        let mut all: Vec<_> = ranges.map(|it| (it.start().clone(), end_of(&it))).collect();
        all.sort_unstable();
        let mut joined: Vec<(Bytes, End)> = Vec::with_capacity(all.len());
        for (begin, end) in all {
            match joined.last_mut() {
                Some((_, last)) if *last >= End::Before(begin.clone()) => {
                    *last = end.max(last.clone());
                }
                _ => joined.push((begin, end)),
            }
        }
        Self(joined)
    }
}

impl Ranges {
    /// Whether the set contains every key of `range`.
    pub fn covers(&self, range: &KeyRange) -> bool {
        let begin = range.start();
        let at = self.0.partition_point(|(first, _)| first <= begin);
        let Some((_, end)) = at.checked_sub(1).map(|at| &self.0[at]) else {
            return false;
        };
        let is_inside = match end {
            End::Before(end) => begin < end,
            End::Never => true,
        };
        // Single keys are the common case: skip the allocation in `end_of` for them.
        is_inside && (matches!(range, KeyRange::One(_)) || end_of(range) <= *end)
    }
}

#[cfg(test)]
mod tests;
