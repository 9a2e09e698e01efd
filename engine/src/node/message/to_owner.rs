//! Requests to a core for several of its shards at once, and their replies.

use std::sync::Arc;

use crate::mvcc::pages::{Access, HeldPages};
use crate::mvcc::read::{Picks, Place, Run, Search};
use crate::node::request::{TxnReply, TxnRequest};
use crate::node::route::ShardList;
use crate::node::txn::job::{Evaluated, Halt, Job, Terms};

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

/// Loads and encodes picked pairs. The reply has a run for each turn.
#[derive(Clone, Debug)]
pub struct EncodePairs {
    /// As many in each as may be encoded without yielding.
    pub turns: Vec<Vec<Place>>,
    pub access: Access,
    pub is_heavy: bool,
    pub held: Option<HeldPages>,
    pub rev: i64,
    pub keys_only: bool,
}

/// One attempt at a transaction. As a request, it goes to the core that owns all of `shards`.
#[derive(Clone, Debug)]
pub struct RunTxn {
    pub request: Arc<TxnRequest>,
    /// Those that may have its keys.
    pub shards: ShardList,
    pub terms: Terms,
    /// The memory that the request holds.
    pub bytes: usize,
}

pub type Written = Result<Box<TxnReply>, Halt>;

/// Evaluates a step of a write that spans cores, once its claim is granted.
#[derive(Clone, Debug)]
pub struct EvaluateStep {
    pub write: i64,
    pub shards: ShardList,
    pub job: Arc<Job>,
}

pub type StepResult = Result<Vec<Evaluated>, Halt>;

/// Ends such a write, whether or not it has taken a revision.
#[derive(Clone, Debug)]
pub struct ReleaseClaim(pub i64);
