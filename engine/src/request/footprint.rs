//! What a write claims.

use crate::keys::KeyRange;
use crate::limits::CLAIMED_SPANS_MAX;
use crate::request::PutRequest;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Write,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Keys(KeyRange),
    /// A put reads its lease, and a revoke writes it.
    Lease(i64),
}

/// All that a write may read or change. No range is empty.
#[derive(Clone, Debug, Default)]
pub struct Footprint(pub Vec<(Resource, Access)>);

impl Footprint {
    pub fn of_put(put: &PutRequest) -> Self {
        let mut footprint = Self::default();
        footprint.add_put(put);
        footprint
    }

    pub fn add_put(&mut self, put: &PutRequest) {
        self.0.push((
            Resource::Keys(KeyRange::One(put.key.clone())),
            Access::Write,
        ));
        if put.lease != 0 {
            self.0.push((Resource::Lease(put.lease), Access::Read));
        }
    }

    /// A span is claimed on every core of the write, so many are widened to a few.
    pub fn add_ranges<'a>(&mut self, ranges: impl Iterator<Item = &'a KeyRange>, access: Access) {
        let mut add = |range| self.0.push((Resource::Keys(range), access));
        let mut spans = Vec::new();
        for range in ranges.filter(|it| !it.is_empty()) {
            match range {
                KeyRange::One(_) => add(range.clone()),
                _ => spans.push(range),
            }
        }
        if spans.len() <= CLAIMED_SPANS_MAX {
            return spans.into_iter().cloned().for_each(add);
        }
        // Joins the neighbors that share the longest prefixes, which have the least between them.
        spans.sort_unstable_by_key(|it| it.start());
        let mut shared = Vec::from_iter(spans.windows(2).map(|it| shared_bytes(it[0], it[1])));
        let enough = *shared.select_nth_unstable(CLAIMED_SPANS_MAX - 1).1;
        for group in spans.chunk_by(|a, b| shared_bytes(a, b) >= enough) {
            let start = group[0].start();
            add(
                match group
                    .iter()
                    .try_fold(start, |end, it| Some(end.max(it.end()?)))
                {
                    Some(end) => KeyRange::Span(start.clone(), end.clone()),
                    None => KeyRange::From(start.clone()),
                },
            );
        }
    }
}

fn shared_bytes(a: &KeyRange, b: &KeyRange) -> usize {
    let pairs = a.start().iter().zip(b.start());
    pairs.take_while(|(a, b)| a == b).count()
}
