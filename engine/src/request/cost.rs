//! What a read costs in memory. Up to [`ReadCost::TURN`] it runs at once; beyond that it is heavy
//! and needs a permit (`frontend/heavy.rs`). The reads inside a write count alike, because a shard
//! evaluates a write and builds its response without yielding. Estimates come from the index's
//! counts and catch only obviously large responses; `shard/effort.rs` adds up the actual cost.

use std::iter::Sum;
use std::ops::Add;

use crate::error::{Error, check_response_size};
use crate::keys::KeyRange;
use crate::limits::{HEAVY_BYTES, READ_TURN_BYTES, READ_TURN_KEYS};
use crate::mvcc::Index;
use crate::request::{RangeRequest, ReadStrategy, SortTarget};

/// Approximate memory per pair, excluding its key and value.
const PAIR_BYTES: u64 = 96;

/// Memory for each candidate of a range, beside its key.
const PICK_BYTES: u64 = 40;

/// The memory that a read needs, or is allowed. Sums saturate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadCost(u64);

impl ReadCost {
    /// What a request may use without a permit.
    pub const TURN: Self = Self(READ_TURN_BYTES as u64);

    pub const fn from_bytes(bytes: u64) -> Self {
        Self(bytes)
    }

    pub const fn bytes(self) -> u64 {
        self.0
    }

    /// The cost of one pair in a response.
    pub(crate) fn of_pair(key_bytes: u64, value_bytes: u64) -> Self {
        Self(PAIR_BYTES + key_bytes + value_bytes)
    }

    /// The cost of `count` pairs, whose keys and values have `bytes` in all.
    pub(crate) fn of_pairs(count: usize, bytes: u64) -> Self {
        Self(PAIR_BYTES * count as u64 + bytes)
    }

    /// Estimates a range on one of the `shards` that have its keys: the picks, plus twice its part
    /// of the response.
    pub(crate) fn of_range(
        index: &Index,
        mean_value_bytes: u64,
        request: &RangeRequest,
        shards: usize,
    ) -> Self {
        let keys = index.count_at_most(&request.range);
        let wanted = keys.min(request.pairs_max().div_ceil(shards) as u64);
        let picks = match request.way() {
            ReadStrategy::Sorted(_) => keys,
            ReadStrategy::ByKey | ReadStrategy::Cut(_) => wanted,
        };
        let value = match request.is_keys_only() || request.count_only {
            true => 0,
            false => mean_value_bytes,
        };
        let kept = match request.way() {
            _ if request.count_only => 0,
            // The sort lets this many accumulate, whatever the limit.
            ReadStrategy::Sorted(sort) if sort.target == SortTarget::Value => {
                keys.min(2 * (wanted + READ_TURN_KEYS as u64))
            }
            _ => wanted,
        };
        let pair = Self::of_pair(index.mean_key_bytes(), value);
        Self(picks * (PICK_BYTES + index.mean_key_bytes()) + kept * 2 * pair.0)
    }

    /// Estimates HashKV over `live_bytes` of data, which needs a record of a few bytes per version.
    pub(crate) fn of_hash(live_bytes: u64) -> Self {
        Self((live_bytes / 8).min(HEAVY_BYTES / 2))
    }

    /// Rejects a write by the estimate of its reads, before anything is changed. etcd applies the
    /// write and then fails to respond.
    ///
    /// # Errors
    /// The response would be too large.
    pub(crate) fn check_estimated_response(self) -> Result<(), Error> {
        check_response_size(self.0 / 2)
    }

    pub(crate) fn needs_permit(self) -> bool {
        self > Self::TURN
    }

    /// One of so many equal parts.
    pub(crate) fn divided(self, parts: usize) -> Self {
        Self(self.0 / parts.max(1) as u64)
    }

    /// Twice as much, for the next attempt. Doubling keeps the retries few.
    pub(crate) fn doubled(self) -> Self {
        self + self
    }

    /// Whether a transaction that has read this much, with `reads_left` to go, must start again
    /// with a permit or a larger one. A permit's size is an estimate that omits small reads.
    pub(crate) fn outgrows(self, permit: Option<Self>, reads_left: usize) -> bool {
        // A permit for the whole budget already runs alone.
        let is_too_small = |permit: Self| self > permit && permit.0 < HEAVY_BYTES && reads_left > 0;
        self.needs_permit() && permit.is_none_or(is_too_small)
    }

    /// The cost of `all` reads, if this is that of the first `done`.
    pub(crate) fn extrapolated(self, done: usize, all: usize) -> Self {
        Self((self.0 / done as u64).saturating_mul(all as u64))
    }
}

impl Add for ReadCost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl Sum for ReadCost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        costs.fold(Self::default(), Add::add)
    }
}

/// Whether a read within a write is worth an estimate.
pub(crate) fn may_be_large(request: &RangeRequest) -> bool {
    // Reads with a small limit, such as those of locks, need no estimate.
    let few = 1..=READ_TURN_KEYS / 64;
    let is_one = matches!(request.range, KeyRange::One(_));
    !is_one && !request.count_only && !few.contains(&request.limit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_permit_does_not_cover_a_large_transaction() {
        let (small, much) = (Some(ReadCost(1000)), ReadCost::TURN.doubled());
        assert!(much.outgrows(None, 0));
        assert!(much.outgrows(small, 1));
        assert!(!ReadCost(2000).outgrows(small, 1), "still a light read");
        assert!(!much.outgrows(small, 0), "already complete");
        assert!(!much.outgrows(Some(much), 1));
        let all = ReadCost(HEAVY_BYTES);
        assert!(!all.doubled().outgrows(Some(all), 1));
    }
}
