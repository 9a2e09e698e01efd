//! Estimates the size of a read from the index alone, which knows every value's length.

use std::ops::ControlFlow;

use super::Search;
use crate::mvcc::Index;

/// Approximate encoded size of a pair without its key and value.
const PAIR_BYTES: usize = 24;

/// What one shard has of a read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extent {
    pairs: usize,
    bytes: usize,
}

impl Extent {
    /// Examines at most `keys_max` keys, and takes the rest of the range to be like them.
    pub fn of(index: &Index, ask: &Search, keys_max: usize) -> Self {
        let range = &ask.range;
        let (mut pairs, mut bytes) = (0, 0);
        let looked = index.scan_upto(range, ask.rev, keys_max as u64, |key, version| {
            if ask.filter.admits(version) {
                pairs += 1;
                bytes += PAIR_BYTES + key.len() + usize::from(!ask.keys_only) * version.value_len();
            }
            match pairs == ask.quota {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        let times = match looked > keys_max as u64 {
            true => (index.count_at_most(range) as usize).div_ceil(keys_max),
            false => 1,
        };
        Self {
            pairs: pairs * times,
            bytes: bytes.saturating_mul(times),
        }
    }

    /// The bytes of the response that joins `parts` and keeps `limit` pairs, or all if that is 0.
    pub fn joined_bytes(parts: impl Iterator<Item = Self>, limit: usize) -> usize {
        let (pairs, bytes) = parts.fold((0, 0), |(pairs, bytes): (usize, usize), part| {
            (pairs + part.pairs, bytes.saturating_add(part.bytes))
        });
        match limit > 0 && limit < pairs {
            true => bytes / pairs * limit,
            false => bytes,
        }
    }
}
