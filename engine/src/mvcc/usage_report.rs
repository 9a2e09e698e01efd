//! Sums up keys by every prefix that ends in a separator, and keeps the largest. Keys come in
//! order, so only the prefixes of the latest one are open.

use super::index::usage::Usage;
use super::version::{Key, shared_len};

/// These separate the parts of a key up to its first slash. After it they are parts of names.
const OTHER_SEPARATORS: &[u8] = b":.-_|#";

/// Each list has the largest first.
#[derive(Debug, Default)]
pub struct UsageReport {
    pub total: Usage,
    /// By live bytes and history together. A prefix includes the longer ones.
    pub prefixes: Vec<(Key, Usage)>,
    pub largest: Vec<(Key, Usage)>,
    pub rewritten: Vec<(Key, Usage)>,
}

#[derive(Default)]
pub struct UsageTally {
    report: UsageReport,
    rows_max: usize,
    /// A shorter prefix has keys that are not counted.
    prefix_len_min: usize,
    last: Key,
    /// The prefixes of `last`, the shortest first.
    open: Vec<OpenPrefix>,
}

#[derive(Default)]
struct OpenPrefix {
    len: usize,
    /// Without the longer ones that are still open.
    usage: Usage,
    /// Of the longer one that was closed last.
    inner_versions: u64,
}

impl UsageTally {
    /// For keys that all share `prefix_len` bytes.
    pub fn new(prefix_len: usize, rows_max: usize) -> Self {
        Self {
            rows_max,
            prefix_len_min: prefix_len,
            ..Self::default()
        }
    }

    pub fn add(&mut self, key: Key, usage: Usage) {
        debug_assert!(key >= self.last, "keys come in order");
        let shared = shared_len(&self.last, &key);
        self.close_beyond(shared);
        let first_slash = key.iter().position(|it| *it == b'/').unwrap_or(key.len());
        let ends = (self.prefix_len_min.max(shared + 1)..=key.len()).filter(|len| {
            let last = key[len - 1];
            last == b'/' || *len <= first_slash && OTHER_SEPARATORS.contains(&last)
        });
        self.open.extend(ends.map(|len| OpenPrefix {
            len,
            ..OpenPrefix::default()
        }));
        if let Some(innermost) = self.open.last_mut() {
            innermost.usage += usage;
        }
        let report = &mut self.report;
        report.total += usage;
        if usage.keys > 0 {
            offer(&mut report.largest, self.rows_max, (&key, usage), |it| {
                it.live_bytes
            });
        }
        if usage.versions.max(usage.puts) > 1 {
            offer(&mut report.rewritten, self.rows_max, (&key, usage), |it| {
                (it.versions, it.puts)
            });
        }
        self.last = key;
    }

    pub fn finish(mut self) -> UsageReport {
        self.close_beyond(0);
        self.report
    }

    fn close_beyond(&mut self, len: usize) {
        while let Some(prefix) = self.open.pop_if(|it| it.len > len) {
            // One that holds only a longer prefix would repeat its figures.
            if prefix.usage.versions > prefix.inner_versions {
                let row = (&self.last[..prefix.len], prefix.usage);
                offer(&mut self.report.prefixes, self.rows_max, row, |it| {
                    it.live_bytes + it.history_bytes
                });
            }
            if let Some(outer) = self.open.last_mut() {
                outer.usage += prefix.usage;
                outer.inner_versions = prefix.usage.versions;
            }
        }
    }
}

fn offer<R: Ord>(
    rows: &mut Vec<(Key, Usage)>,
    rows_max: usize,
    (name, usage): (&[u8], Usage),
    rank: impl Fn(&Usage) -> R,
) {
    let place = rows.partition_point(|it| rank(&it.1) >= rank(&usage));
    if place < rows_max {
        rows.truncate(rows_max - 1);
        rows.insert(place, (Key::from(name), usage));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_without_slashes_are_summed_up_by_their_punctuation() {
        let mut tally = UsageTally::new(0, 10);
        let usage = Usage {
            keys: 1,
            live_bytes: 1,
            versions: 1,
            ..Usage::default()
        };
        for key in "my-app/a-1 my-app/a-2 my-app/b user:1 user:2 user:3 user:4/x word".split(' ') {
            tally.add(Key::from(key.as_bytes()), usage);
        }
        let rows = tally.finish().prefixes;
        assert_eq!(
            Vec::from_iter(rows.iter().map(|(name, usage)| (&**name, usage.keys))),
            [(&b"user:"[..], 4), (b"my-app/", 3), (b"user:4/", 1)]
        );
    }
}
