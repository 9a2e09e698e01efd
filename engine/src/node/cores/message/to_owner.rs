//! Requests to a core for several of its shards at once, and their replies.

use std::sync::Arc;

use crate::env::reader::Reader;
use crate::ids::ShardMask;
use crate::keys::KeyRange;
use crate::memory::Charge;
use crate::mvcc::pages::{Access, HeldPages};
use crate::mvcc::read::{Picks, Place, Run, Search};
use crate::request::TxnReply;
use crate::request::cost::ReadCost;
use crate::request::origin::Warrant;
use crate::request::presence::Asker;
use crate::request::route::ShardList;
use crate::request::txn::job::{Evaluated, Halt, Job, WriteLimits};
use crate::request::txn::plan::TxnPlan;

/// Picks the candidates for a range. The reply is `None` if that needs a permit.
#[derive(Clone, Debug)]
pub struct PickPairs {
    pub shards: ShardList,
    pub search: Search,
    /// Whether the caller holds a permit for heavy work.
    pub is_heavy: bool,
    /// Up to this many candidates may be encoded at once.
    pub encodes_max: usize,
    pub asker: Asker,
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
    pub turns: Vec<Turn>,
    pub access: Access,
    /// Who takes turns on the disk. `None` for a reader on this core alone.
    pub reader: Option<Reader>,
    pub is_heavy: bool,
    pub held: Option<HeldPages>,
    pub reserved: Option<Arc<Charge>>,
    /// Whether the runs may [share](Run::shared) values.
    pub shares: bool,
    /// The range, if the pairs are those of a long list in key order.
    pub list: Option<KeyRange>,
    pub asker: Asker,
}

/// No more pairs than may be encoded without yielding.
#[derive(Clone, Debug)]
pub struct Turn {
    pub places: Vec<Place>,
    pub rev: i64,
    pub keys_only: bool,
}

/// Does a core's share of several reads, in order, until they have cost it `allowance`.
#[derive(Clone, Debug)]
pub struct ReadBatch {
    pub reads: Arc<[BatchedRead]>,
    pub shards: ShardList,
    pub allowance: ReadCost,
    pub is_heavy: bool,
    pub held: HeldPages,
    pub asker: Asker,
}

#[derive(Debug)]
pub struct BatchedRead {
    pub search: Search,
    pub holders: ShardMask,
}

#[derive(Debug)]
pub struct Shares {
    /// For the first reads of the batch, and at least one.
    pub shares: Vec<Share>,
    /// The pairs of all that are [`Share::Encoded`].
    pub runs: Vec<Run>,
}

/// What one core has of a read.
#[derive(Debug)]
pub enum Share {
    /// So many pairs, in no order, of `count` keys in the range.
    Encoded {
        pairs: usize,
        count: u64,
    },
    Picked(Box<Picks>),
    /// Too much for a batch.
    Large,
}

/// One attempt at a transaction. As a request, it goes to the core that owns all of `shards`.
#[derive(Clone, Debug)]
pub struct RunTxn {
    pub plan: Arc<TxnPlan>,
    pub warrant: Warrant,
    /// The shards that may have its keys.
    pub shards: ShardList,
    pub limits: WriteLimits,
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

/// Has core 0 write a checkpoint now. It is no closure, because its senders lie below the services.
#[derive(Clone, Debug)]
pub struct MakeCheckpoint;
