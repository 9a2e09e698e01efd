//! The one way in which a put or a swap is staged, wherever it comes from. An attempt never waits.
//! A caller that can wait does so for what the attempt lacked, and then makes another.

use crate::error::Error;
use crate::mvcc::PageId;
use crate::node::shard::Shard;
use crate::request::footprint::Footprint;
use crate::request::origin::Warrant;
use crate::request::{Compare, PutReply, PutRequest};

/// Why an attempt has staged nothing.
#[derive(Debug)]
pub(crate) enum Miss {
    Refused(Error),
    CompareFails,
    /// An earlier write has claimed the key or the lease.
    Claimed,
    /// The shard applies backpressure.
    NoRoom,
    /// The parts of an earlier revision are still being staged.
    Backlog,
    /// The key's value is needed, and is not in memory.
    Page(PageId),
}

impl From<Error> for Miss {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

/// A put, on the condition that its key passes a `compare`, which is not on the value.
#[derive(Clone, Copy)]
pub(crate) struct Swap<'a> {
    pub compare: Option<&'a Compare>,
    pub put: &'a PutRequest,
    pub warrant: Warrant,
}

impl<'a> From<&'a PutRequest> for Swap<'a> {
    fn from(put: &'a PutRequest) -> Self {
        Self {
            compare: None,
            put,
            warrant: put.warrant,
        }
    }
}

impl Shard {
    /// Stages `swap` at the next revision. A caller that `has_claim` has been granted one for it.
    pub(crate) fn attempt(&self, swap: Swap<'_>, has_claim: bool) -> Result<PutReply, Miss> {
        let context = &self.context;
        if !context.order.is_open() {
            return Err(context.stopped().unwrap_or(Error::NoLeader).into());
        }
        context.check_warrant(swap.warrant)?;
        if !has_claim && context.claims.is_taken(|| Footprint::of_put(swap.put)) {
            return Err(Miss::Claimed);
        }
        if self.has_backpressure() {
            return Err(Miss::NoRoom);
        }
        if self.writer.has_backlog() {
            return Err(Miss::Backlog);
        }
        self.writer.put(swap)
    }
}
