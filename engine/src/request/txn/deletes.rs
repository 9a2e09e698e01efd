//! The keys that a transaction deletes, used to check that it does not also put them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

/// Deleted intervals, compared by their raw bytes as in etcd, even for a range end of `\0`.
/// Overlapping intervals are merged so that a lookup is a single search.
#[derive(Debug, Default)]
pub struct Deletes {
    keys: BTreeSet<Bytes>,
    /// Maps each start to its exclusive end.
    spans: BTreeMap<Bytes, Bytes>,
}

impl Deletes {
    /// Adds an interval. An empty `end` means the single key `start`. Otherwise, as in etcd's
    /// interval tree, `end <= start` matches no key, not even `start`. That includes open-ended
    /// ranges, whose end is `\0`.
    pub fn add(&mut self, mut start: Bytes, mut end: Bytes) {
        if end.is_empty() {
            self.keys.insert(start);
            return;
        }
        if end <= start {
            return;
        }
        // Merge every interval that overlaps or touches this one, from right to left.
        while let Some((before, until)) = self.last_upto(&end)
            && *until >= start
        {
            let before = before.clone();
            start = start.min(before.clone());
            if let Some(until) = self.spans.remove(&before) {
                end = end.max(until);
            }
        }
        self.spans.insert(start, end);
    }

    pub fn add_all(&mut self, mut others: Self) {
        if others.len() > self.len() {
            std::mem::swap(self, &mut others);
        }
        self.keys.extend(others.keys);
        for (start, end) in others.spans {
            self.add(start, end);
        }
    }

    /// Whether the key is in an interval.
    pub fn hit(&self, key: &Bytes) -> bool {
        self.keys.contains(key) || self.last_upto(key).is_some_and(|(_, end)| key < end)
    }

    /// Whether any of `keys` is in an interval. It goes through the fewer of the two.
    pub fn hit_any(&self, keys: &BTreeSet<&Bytes>) -> bool {
        if keys.len() <= self.len() {
            return keys.iter().any(|key| self.hit(key));
        }
        let holds_one = |(start, end)| keys.range::<&Bytes, _>(start..end).next().is_some();
        self.keys.iter().any(|key| keys.contains(key)) || self.spans.iter().any(holds_one)
    }

    fn len(&self) -> usize {
        self.keys.len() + self.spans.len()
    }

    /// The last interval that begins at or below the key.
    fn last_upto(&self, key: &Bytes) -> Option<(&Bytes, &Bytes)> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        self.spans.range::<Bytes, _>(upto).next_back()
    }
}

#[cfg(test)]
mod tests;
