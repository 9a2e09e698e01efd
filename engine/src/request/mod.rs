//! The engine's own requests and replies. The server converts etcd's messages to and from them.
//! The submodules have what follows from a request alone: its checks, shard, cost, claims and plan.

pub mod budget;
pub mod call_count;
pub mod check;
pub mod connection;
pub mod cost;
pub(crate) mod footprint;
mod leases;
mod maintenance;
pub mod meter;
pub mod migration;
pub mod origin;
pub mod presence;
pub mod route;
pub mod txn;
pub mod wait;

use bytes::Bytes;

pub use self::leases::{Lease, RevokeLease};
pub use self::maintenance::{Alarms, ChangeMembers, HashKv};
use self::origin::Warrant;
use crate::error::Error;
use crate::event::KeyValue;
use crate::format::rope::Rope;
use crate::keys::KeyRange;
use crate::mvcc::read::{Filter, Search, Sort};
pub use crate::mvcc::read::{Order, SortTarget};

/// Reads keys, as etcd's `RangeRequest`.
#[derive(Clone, Debug)]
pub struct RangeRequest {
    pub range: KeyRange,
    /// Maximum number of keys returned; 0 or less for no limit.
    pub limit: i64,
    /// Revision to read at; 0 or less for the newest.
    pub revision: i64,
    /// Sort order; `None` is etcd's NONE.
    pub order: Option<Order>,
    /// The field to sort by.
    pub target: SortTarget,
    /// Read this node's settled state without confirming leadership.
    pub serializable: bool,
    /// Leave out the values.
    pub keys_only: bool,
    /// Leave out everything but the count.
    pub count_only: bool,
    /// Lowest mod revision, 0 for any.
    pub min_mod_revision: i64,
    /// Highest mod revision, 0 for any.
    pub max_mod_revision: i64,
    /// Lowest create revision, 0 for any.
    pub min_create_revision: i64,
    /// Highest create revision, 0 for any.
    pub max_create_revision: i64,
}

impl RangeRequest {
    /// A linearizable read of all of `range` at the latest revision, in key order.
    pub fn all(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            revision: 0,
            order: None,
            target: SortTarget::Key,
            serializable: false,
            keys_only: false,
            count_only: false,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
        }
    }

    /// Whether the whole range must be read before applying the limit. Given a sort target but no
    /// order, etcd applies the limit first, in key order.
    pub fn reads_all(&self) -> bool {
        self.order.is_some() || self.is_filtered()
    }

    /// Whether a revision bound is set.
    pub fn is_filtered(&self) -> bool {
        self.min_mod_revision != 0
            || self.max_mod_revision != 0
            || self.min_create_revision != 0
            || self.max_create_revision != 0
    }

    /// Whether values need not be read. As in etcd, such a response also omits leases.
    pub fn is_keys_only(&self) -> bool {
        self.keys_only && self.target != SortTarget::Value
    }

    /// Selects the read strategy.
    pub(crate) fn way(&self) -> ReadStrategy {
        let sort = Sort {
            target: self.target,
            descends: self.order == Some(Order::Descend),
        };
        if sort == Sort::BY_KEY {
            return ReadStrategy::ByKey;
        }
        match self.order.is_none() && self.limit > 0 && !self.is_filtered() {
            true => ReadStrategy::Cut(sort),
            false => ReadStrategy::Sorted(sort),
        }
    }

    /// The revision to read at, if `current` is the newest.
    pub(crate) fn revision_or(&self, current: i64) -> i64 {
        if self.revision > 0 {
            self.revision
        } else {
            current
        }
    }

    /// The limit, or 0 for none.
    pub(crate) fn limit(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(0)
    }

    /// The search for each shard's first `quota` pairs at `rev`.
    pub(crate) fn search(&self, rev: i64, sort: Sort, quota: usize) -> Search {
        Search {
            range: self.range.clone(),
            rev,
            filter: self.filter(),
            sort,
            quota,
            keys_only: self.is_keys_only(),
            counts: true,
        }
    }

    /// The most pairs that the response can hold.
    pub(crate) fn pairs_max(&self) -> usize {
        match self.limit() {
            0 => usize::MAX,
            limit => limit,
        }
    }

    pub(crate) fn filter(&self) -> Filter {
        Filter {
            min_mod: self.min_mod_revision,
            max_mod: self.max_mod_revision,
            min_create: self.min_create_revision,
            max_create: self.max_create_revision,
        }
    }

    /// Whether values are read only to sort by them.
    pub(crate) fn drops_values(&self) -> bool {
        self.keys_only && self.target == SortTarget::Value
    }
}

/// Strategy for reading a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadStrategy {
    /// Read in key order up to the limit.
    ByKey,
    /// Read `limit + 1` keys in key order, then sort them. This is how etcd handles a sort target
    /// without an order.
    Cut(Sort),
    /// Sort the whole range, then apply the limit.
    Sorted(Sort),
}

/// Sets a key, as etcd's `PutRequest`.
#[derive(Clone, Debug, Default)]
pub struct PutRequest {
    pub key: Bytes,
    pub value: Bytes,
    /// The lease to attach, 0 for none.
    pub lease: i64,
    /// Return the previous key-value pair.
    pub prev_kv: bool,
    /// Keep the current value.
    pub ignore_value: bool,
    /// Keep the current lease.
    pub ignore_lease: bool,
    /// Unused within a transaction.
    pub warrant: Warrant,
}

/// Deletes keys, as etcd's `DeleteRangeRequest`.
#[derive(Clone, Debug)]
pub struct DeleteRequest {
    /// Keys to delete.
    pub range: KeyRange,
    /// Return the deleted key-value pairs.
    pub prev_kv: bool,
    /// Unused within a transaction.
    pub warrant: Warrant,
}

/// A transaction, as etcd's `TxnRequest`.
#[derive(Clone, Debug, Default)]
pub struct TxnRequest {
    /// All must hold for `success` to run.
    pub compare: Vec<Compare>,
    /// Run when all compares hold.
    pub success: Vec<Op>,
    /// Run otherwise.
    pub failure: Vec<Op>,
}

/// One operation of a transaction.
#[derive(Clone, Debug)]
pub enum Op {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
    /// A nested transaction.
    Txn(Box<TxnRequest>),
    /// A malformed operation. The transaction fails with this error unless another takes
    /// precedence.
    Refused(Error),
}

/// One condition of a transaction.
#[derive(Clone, Debug)]
pub struct Compare {
    /// Every key in this range must satisfy the condition.
    pub range: KeyRange,
    /// The comparison operator.
    pub result: CompareResult,
    /// The field and operand to compare.
    pub target: CompareTarget,
}

impl Compare {
    /// The read that evaluates it.
    pub(crate) fn read(&self) -> RangeRequest {
        RangeRequest {
            // `keys_only` also omits the lease, so lease compares need full pairs.
            keys_only: !matches!(
                self.target,
                CompareTarget::Value(_) | CompareTarget::Lease(_)
            ),
            ..RangeRequest::all(self.range.clone())
        }
    }
}

/// A comparison operator. The stored value is the left operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
    /// An unknown enum value. Always true, as in etcd.
    Other,
}

/// The field to compare, with the right operand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The mod revision.
    Mod(i64),
    Value(Bytes),
    Lease(i64),
    /// An unknown enum value. Always compares equal, as in etcd.
    Other,
}

/// Response to a range request.
#[derive(Clone, Debug, Default)]
pub struct RangeReply {
    /// The store's revision at the time of the read, for the response header.
    pub revision: i64,
    /// Runs of pairs, encoded as repeated field 2 of `RangeResponse`.
    pub kvs: Vec<Rope>,
    /// How many pairs are in `kvs`.
    pub len: usize,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// Keys in the range at that revision, before limit and filters.
    pub count: i64,
}

impl RangeReply {
    #[inline]
    pub fn kvs_bytes(&self) -> usize {
        self.kvs.iter().map(Rope::len).sum()
    }

    /// A copy of [`Self::kvs`] in one buffer.
    pub fn joined_kvs(&self) -> Vec<u8> {
        Vec::from_iter(self.kvs.iter().flat_map(Rope::slices)).concat()
    }
}

/// Response to a put.
#[derive(Clone, Debug, Default)]
pub struct PutReply {
    /// The put's revision.
    pub revision: i64,
    /// The previous pair, if it existed and was requested.
    pub prev: Option<KeyValue>,
}

/// Response to a delete.
#[derive(Clone, Debug, Default)]
pub struct DeleteReply {
    /// The delete's revision, or the current revision if no key matched.
    pub revision: i64,
    /// Number of keys deleted.
    pub deleted: i64,
    /// The deleted pairs in key order, if requested.
    pub prev: Vec<KeyValue>,
}

/// Response to a transaction.
#[derive(Clone, Debug, Default)]
pub struct TxnReply {
    /// The transaction's revision, or the current revision if nothing changed.
    pub revision: i64,
    /// Whether all compares held.
    pub succeeded: bool,
    /// One response per operation of the branch that ran.
    pub responses: Vec<OpReply>,
}

impl TxnReply {
    /// That of a transaction whose compare has held, and whose only operation was this put.
    pub fn of_swap(put: PutReply) -> Self {
        Self {
            revision: put.revision,
            succeeded: true,
            responses: vec![OpReply::Put(put)],
        }
    }
}

/// Response to one operation of a transaction.
#[derive(Clone, Debug)]
pub enum OpReply {
    Range(RangeReply),
    Put(PutReply),
    Delete(DeleteReply),
    Txn(TxnReply),
}
