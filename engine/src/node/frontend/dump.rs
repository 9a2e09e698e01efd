//! Dumps the whole store at one settled revision for snapshots. Each shard produces its records,
//! and the requesting core merges them.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::rc::Rc;

use crate::env::turn::pace;
use crate::error::Error;
use crate::ids::{Revision, ShardId};
use crate::limits::UNKNOWN_LEASE_TTL_S;
use crate::mvcc::dump::{DumpBatch, DumpHead};
pub use crate::node::cluster::local_member::NodeSnapshot;
use crate::node::cluster::services::Services;
use crate::node::execution::shards::Shards;
use crate::node::frontend::Core;
use crate::request::connection::ConnectionId;

/// An open dump, closed on drop.
pub struct Dump {
    shards: Rc<Shards>,
    id: u64,
    kept: NodeSnapshot,
    compacted: i64,
    values: bool,
    feeds: Vec<Feed>,
    /// The next record of each shard.
    heap: BinaryHeap<Reverse<(Revision, usize)>>,
    /// The shard whose record was returned last.
    given: Option<usize>,
}

/// Records received from one shard and not yet returned.
#[derive(Default)]
struct Feed {
    batch: DumpBatch,
    next: usize,
    offset: usize,
}

impl Dump {
    /// Opens a dump at the current settled revision.
    ///
    /// # Errors
    /// Too many dumps or requests are in progress, or the node is stopping.
    pub async fn open(core: &Core) -> Result<Self, Error> {
        let mut dump = Self {
            shards: core.shards.clone(),
            id: core.context.entropy.next_u64(),
            kept: NodeSnapshot::default(),
            compacted: 0,
            values: false,
            feeds: Vec::new(),
            heap: BinaryHeap::new(),
            given: None,
        };
        let (id, connection) = (dump.id, ConnectionId::current());
        let every = || core.shards.every().limited(0);
        let opened = every().with(move |shard| shard.dumps.open(id, connection));
        for compacted in opened.await? {
            dump.compacted = dump.compacted.max(compacted?);
        }
        let is_follower = !core.context.order.is_open();
        // Read the revision and leases atomically on core 0, after sweeping is suspended. They are
        // consistent because a lease is removed only after the deletion of its keys has settled.
        let services = Services::remote(&core.context).limited(0);
        dump.kept = services.with(|it| it.local.snapshot()).await?;
        let (at, compacted) = (dump.kept.revision, dump.compacted);
        let attached = every()
            .call(async move |shard| shard.dumps.gather(id, at, compacted).await)
            .await?;
        // A follower may have a put, but not yet the grant of its lease, which is in another log.
        // Restored without it, the key would never expire.
        if is_follower {
            let mut lacking = BTreeSet::from_iter(attached.into_iter().flatten());
            for (id, _) in &dump.kept.leases {
                lacking.remove(id);
            }
            (dump.kept.leases).extend(lacking.into_iter().map(|id| (id, UNKNOWN_LEASE_TTL_S)));
        }
        Ok(dump)
    }

    /// The node-wide state at the dump's revision.
    pub fn kept(&self) -> &NodeSnapshot {
        &self.kept
    }

    /// The compaction revision, 0 before the first.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Seeks to the first record. `values` selects whether records include their bytes.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn rewind(&mut self, values: bool) -> Result<(), Error> {
        let (shards, id) = (self.shards.every().limited(0), self.id);
        shards
            .call(async move |shard| shard.dumps.rewind(id).await)
            .await?;
        (self.values, self.given) = (values, None);
        self.heap.clear();
        self.feeds.clear();
        for place in 0..usize::from(self.shards.context.shards) {
            self.feeds.push(Feed::default());
            self.refill(place).await?;
        }
        Ok(())
    }

    /// Returns the next record across all shards in revision order, or `None` at the end. The bytes
    /// are an encoded `mvccpb.KeyValue`.
    ///
    /// # Errors
    /// A page cannot be read, or the node is stopping.
    pub async fn next(&mut self) -> Result<Option<(DumpHead, &[u8])>, Error> {
        pace().await;
        if let Some(place) = self.given.take() {
            self.refill(place).await?;
        }
        let Some(Reverse((_, place))) = self.heap.pop() else {
            return Ok(None);
        };
        self.given = Some(place);
        let feed = &mut self.feeds[place];
        let head = feed.batch.heads[feed.next];
        feed.next += 1;
        let bytes = if self.values {
            let start = feed.offset;
            feed.offset += head.len as usize;
            &feed.batch.bytes[start..feed.offset]
        } else {
            &[]
        };
        Ok(Some((head, bytes)))
    }

    /// Pushes a shard's next record onto the heap, fetching another batch if needed.
    async fn refill(&mut self, place: usize) -> Result<(), Error> {
        let feed = &self.feeds[place];
        let is_first = feed.batch.heads.is_empty();
        if feed.next == feed.batch.heads.len() && (is_first || !feed.batch.is_last) {
            let (id, values) = (self.id, self.values);
            let shard = self.shards.at(ShardId(place as u16)).limited(0);

            let batch = shard
                .call(async move |shard| shard.dumps.read(id, values).await)
                .await?;
            self.shards.context.relief.relieve();
            self.feeds[place] = Feed {
                batch,
                ..Feed::default()
            };
        }
        let feed = &self.feeds[place];
        if let Some(head) = feed.batch.heads.get(feed.next) {
            self.heap.push(Reverse((head.revision, place)));
        }
        Ok(())
    }
}

impl Drop for Dump {
    fn drop(&mut self) {
        let (shards, id) = (self.shards.every(), self.id);
        shards.notify(move |shard| shard.dumps.close(id));
    }
}
