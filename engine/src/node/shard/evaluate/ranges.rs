//! Range reads within a write. Collects only as many stored pairs as the response can hold and
//! merges in the transaction's own writes.

use std::cmp::Reverse;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::{Evaluation, HEAD, own_pair};
use crate::event::KeyValue;
use crate::keys::KeyRange;
use crate::mvcc::read::Filter;
use crate::mvcc::{Key, Version};
use crate::node::shard::effort::{Effort, Stop};
use crate::node::shard::store::{Store, pair};
use crate::request::txn::program::ShardPlan;
use crate::request::txn::range_reply::{PENDING, Part};
use crate::request::{RangeRequest, ReadStrategy, SortTarget};

/// Extra candidates buffered before the top-k selection prunes them.
const SLACK: usize = 1024;

impl Evaluation<'_> {
    /// The part that `plan` gets next.
    pub(super) fn range(
        &mut self,
        request: &RangeRequest,
        plan: &mut ShardPlan,
    ) -> Result<Part, Stop> {
        let at = match request.revision {
            revision if revision > 0 => revision,
            _ => HEAD,
        };
        let count = self.count(&request.range, at)?;
        if request.count_only || count == 0 {
            self.effort.done(0)?;
            let kvs = Vec::new();
            return Ok(Part::Range { kvs, count });
        }
        let most = match request.limit() {
            0 => usize::MAX,
            limit => limit.saturating_add(1),
        };
        let is_by_value =
            matches!(request.way(), ReadStrategy::Sorted(it) if it.target == SortTarget::Value);
        let is_cut = self.defers_values && most < usize::MAX && count > 1 && !is_by_value;
        let with_value = !is_cut && !request.is_keys_only();
        let by_value =
            |store: &Store, effort: &mut Effort, version: &Version| effort.value(store, version);
        let kvs = match request.way() {
            ReadStrategy::Sorted(sort) if most < usize::MAX => match (sort.target, sort.descends) {
                (SortTarget::Value, false) => {
                    self.best(request, at, with_value, |store, effort, _, version| {
                        by_value(store, effort, version)
                    })
                }
                (SortTarget::Value, true) => {
                    self.best(request, at, with_value, |store, effort, _, version| {
                        Reverse(by_value(store, effort, version))
                    })
                }
                _ => self.best(request, at, with_value, |_, _, place, version| {
                    sort.number(place, version)
                }),
            },
            _ => self.collect(
                &request.range,
                at,
                (most, request.filter()),
                with_value,
                true,
            ),
        };
        let kvs = kvs?;
        if is_cut && !request.is_keys_only() {
            let stored = |kv: &KeyValue| {
                self.store
                    .index
                    .at(&kv.key, at.min(self.base))
                    .map_or(0, |it| it.value_len())
            };
            let unread = (0..kvs.len())
                .filter(|at| kvs[*at].mod_revision != PENDING && stored(&kvs[*at]) > 0);
            plan.unread.extend(unread.map(|at| (plan.parts.len(), at)));
        }
        self.effort.done(0)?;
        Ok(Part::Range { kvs, count })
    }

    /// Returns the first `limit + 1` pairs in sort order, plus the transaction's own writes in the
    /// range, all ordered by key. A numeric sort loads only the selected values, which matters
    /// because client libraries use this query to find a lock's holder.
    fn best<R: Ord>(
        &mut self,
        request: &RangeRequest,
        at: i64,
        with_value: bool,
        mut rank: impl FnMut(&Store, &mut Effort, i64, &Version) -> R,
    ) -> Result<Vec<KeyValue>, Stop> {
        let keep = request.limit().saturating_add(1);
        let full = keep.saturating_mul(2).saturating_add(SLACK);
        let sees_own = at == HEAD && !self.own.is_empty();
        let (store, own, effort) = (self.store, &self.own, &mut self.effort);
        let (index, filter) = (&store.index, request.filter());
        let mut best: Vec<(R, i64, Key, Version)> = Vec::new();
        let mut place = 0;
        let left = effort.keys_left();
        let looked = index.scan_upto(&request.range, at.min(self.base), left, |key, version| {
            if filter.admits(version) && !(sees_own && own.contains_key(key)) {
                best.push((
                    rank(store, effort, place, version),
                    place,
                    Key::from(key),
                    version.clone(),
                ));
                place += 1;
            }
            if best.len() >= full {
                best.select_nth_unstable_by(keep, |a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
                best.truncate(keep);
            }
            ControlFlow::Continue(())
        });
        best.sort_unstable_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
        best.truncate(keep);
        best.sort_unstable_by_key(|found| found.1);
        let mut found = Vec::with_capacity(best.len());
        for (_, _, key, version) in &best {
            found.push(read(store, effort, key, version, with_value));
            if !tell(effort, version, key, with_value) {
                break;
            }
        }
        self.effort.pass(looked)?;
        self.add_own(&request.range, at, &mut found)?;
        Ok(found)
    }

    /// How many keys of the range there are at `at`.
    fn count(&mut self, range: &KeyRange, at: i64) -> Result<i64, Stop> {
        let (index, stored_at) = (&self.store.index, at.min(self.base));
        if stored_at != HEAD {
            self.effort.pass(index.count_cost(range, stored_at))?;
        }
        let stored = index.count(range, stored_at);
        if at != HEAD || self.own.is_empty() {
            return Ok(stored as i64);
        }
        let (mut more, mut looked) = (0, 0);
        for (key, own) in self.own.range::<[u8], _>(bounds(range)) {
            more += i64::from(own.is_some()) - i64::from(self.live(key).is_some());
            looked += 1;
        }
        self.effort.pass(looked)?;
        Ok(stored as i64 + more)
    }

    /// Returns the pairs in `range` at `at` in key order, including the transaction's own writes
    /// when reading the head. `wanted` is the limit and filter. If `is_told`, the pairs are charged
    /// to the response budget.
    pub(super) fn collect(
        &mut self,
        range: &KeyRange,
        at: i64,
        wanted: (usize, Filter),
        with_value: bool,
        is_told: bool,
    ) -> Result<Vec<KeyValue>, Stop> {
        let (most, filter) = wanted;
        let mut found: Vec<KeyValue> = Vec::new();
        let (store, own, effort) = (self.store, &self.own, &mut self.effort);
        let sees_own = at == HEAD && !own.is_empty();
        let left = effort.keys_left();
        let looked = store
            .index
            .scan_upto(range, at.min(self.base), left, |key, version| {
                if !filter.admits(version) || sees_own && own.contains_key(key) {
                    return ControlFlow::Continue(());
                }
                found.push(read(store, effort, key, version, with_value));
                let has_room = !is_told || tell(effort, version, key, with_value);
                match has_room && found.len() < most {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            });
        self.effort.pass(looked)?;
        self.add_own(range, at, &mut found)?;
        // The transaction's own writes cannot be filtered until it has a revision.
        if filter == Filter::default() {
            found.truncate(most);
        }
        Ok(found)
    }

    /// Merges the transaction's own writes into `found` in key order.
    fn add_own(
        &mut self,
        range: &KeyRange,
        at: i64,
        found: &mut Vec<KeyValue>,
    ) -> Result<(), Stop> {
        if at != HEAD || self.own.is_empty() {
            return Ok(());
        }
        let stored = found.len();
        let mut looked = 0;
        for (key, own) in self.own.range::<[u8], _>(bounds(range)) {
            looked += 1;
            if let Some(put) = own {
                found.push(own_pair(key, put));
                if !self.effort.charge(key.len(), put.value.len()) {
                    break;
                }
            }
        }
        if found.len() > stored {
            found.sort_by(|a, b| a.key.cmp(&b.key));
        }
        self.effort.pass(looked)
    }
}

fn read(
    store: &Store,
    effort: &mut Effort,
    key: &[u8],
    version: &Version,
    with_value: bool,
) -> KeyValue {
    let value = match with_value {
        true => effort.value(store, version),
        false => Bytes::new(),
    };
    pair(Bytes::copy_from_slice(key), version, value)
}

/// Charges a stored pair to the response budget, even if its value is not loaded yet.
fn tell(effort: &mut Effort, version: &Version, key: &[u8], with_value: bool) -> bool {
    let value_bytes = if with_value { version.value_len() } else { 0 };
    effort.charge(key.len(), value_bytes)
}

/// Converts a range to `BTreeMap` bounds. An empty range maps to the empty key, which is never
/// written.
fn bounds(range: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let start = range.start().as_ref();
    let end = match range {
        KeyRange::One(_) => Bound::Included(start),
        KeyRange::From(_) => Bound::Unbounded,
        KeyRange::Span(..) if range.is_empty() => {
            return (Bound::Included(&[]), Bound::Included(&[]));
        }
        KeyRange::Span(_, end) => Bound::Excluded(end.as_ref()),
    };
    (Bound::Included(start), end)
}
