//! Memory limits for watchers, per node and per connection. They count bytes, so they bound both
//! many watchers and a few with long keys.

use std::collections::BTreeMap;

use crate::watch::response::CreateRequest;

/// A watcher's memory cost excluding its keys: its state, and its entries in the range index, the
/// stream's id map and the catch-up queue.
const WATCHER_BYTES: usize = 512;

/// The memory cost of reserving the id of a watcher that compaction cancelled.
pub(super) const RETIRED_BYTES: usize = 64;

/// Cancel reason when the connection's limit is reached.
const CONNECTION_FULL: &str = "etcdserver: too many watchers on this connection: cancel some, or \
                               watch ranges instead of single keys";
/// Cancel reason when the node's limit is reached.
const NODE_FULL: &str = "etcdserver: too many watchers on this member: cancel some, or watch \
                         ranges instead of single keys";

/// Bytes held by the watchers of one core.
#[derive(Debug)]
pub(super) struct Budget {
    node_max: usize,
    owner_max: usize,
    held: usize,
    /// Bytes held on the node's other cores.
    elsewhere: usize,
    /// What the ledger allows all cores.
    memory_max: usize,
    /// Bytes held per connection. Zero entries are removed.
    owners: BTreeMap<u64, usize>,
}

impl Budget {
    pub(super) fn new(node_max: usize, owner_max: usize) -> Self {
        Self {
            node_max,
            owner_max,
            held: 0,
            elsewhere: 0,
            memory_max: usize::MAX,
            owners: BTreeMap::new(),
        }
    }

    pub(super) fn held(&self) -> usize {
        self.held
    }

    /// Watchers may take two of the ledger's shares.
    pub(super) fn set_elsewhere(&mut self, bytes: usize, share: usize) {
        self.memory_max = 2 * share;
        self.elsewhere = bytes;
    }

    /// Reserves `bytes` for connection `owner`.
    ///
    /// # Errors
    /// The connection's or the node's limit would be exceeded. The message is for the client.
    pub(super) fn take(&mut self, owner: u64, bytes: usize) -> Result<(), &'static str> {
        let own = self.owners.get(&owner).copied().unwrap_or(0);
        if own + bytes > self.owner_max {
            return Err(CONNECTION_FULL);
        }
        if self.held + self.elsewhere + bytes > self.node_max.min(self.memory_max) {
            return Err(NODE_FULL);
        }
        self.owners.insert(owner, own + bytes);
        self.held += bytes;
        Ok(())
    }

    pub(super) fn give(&mut self, owner: u64, bytes: usize) {
        if let Some(own) = self.owners.get_mut(&owner) {
            *own -= bytes;
            if *own == 0 {
                self.owners.remove(&owner);
            }
        }
        self.held -= bytes;
    }
}

pub(super) fn cost(request: &CreateRequest) -> usize {
    let keys = request.range.start().len() + request.range.end().map_or(0, |end| end.len());
    WATCHER_BYTES + keys
}
