//! Requests to a core for several of its shards at once, and their replies.

use crate::mvcc::read::{Picks, Place, Run, Search};
use crate::node::route::ShardList;

/// Picks the candidates for a range. The reply is `None` if that needs a permit.
#[derive(Clone, Debug)]
pub struct PickPairs {
    pub shards: ShardList,
    pub search: Search,
    /// Whether the caller holds a permit for heavy work.
    pub is_heavy: bool,
    /// Up to this many candidates may be encoded at once.
    pub encodes_max: usize,
}

#[derive(Debug)]
pub struct Picked {
    pub picks: Picks,
    /// All of them, in order.
    pub run: Option<Run>,
}

/// Loads and encodes picked pairs, no more than fit one turn.
#[derive(Clone, Debug)]
pub struct EncodePairs {
    pub places: Vec<Place>,
    pub rev: i64,
    pub keys_only: bool,
}
