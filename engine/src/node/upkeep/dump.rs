//! Dumps the whole store at one settled revision for snapshots. Each shard produces its records,
//! and the requesting core merges them.
//!
//! Shards suspend sweeping while a dump is open, so that compaction cannot remove unread records.
//! Compactions still commit and take effect; only the removal of versions is deferred. A dump
//! contains the history left by the last compaction before it.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::ids::{Revision, ShardId};
use crate::limits::{DUMPS_MAX, STEP_KEYS};
use crate::mvcc::Key;
use crate::mvcc::dump::{DumpBatch, DumpHead, DumpWalk};
use crate::node::core::Core;
use crate::node::message::{CloseDump, GatherDump, OpenDump, ReadDump, ReadNodeState, RewindDump};

pub use crate::node::message::NodeSnapshot;
use crate::node::shard::Shard;
use crate::node::shard::read;

impl<E: Env> Shard<E> {
    /// Suspends sweeping until the dump is closed and returns the compaction revision. Opening and
    /// closing are both synchronous: if they were reordered, the shard would never sweep again.
    ///
    /// # Errors
    /// Too many dumps are open.
    pub(crate) fn open_dump(&self, id: u64) -> Result<i64, Error> {
        let mut dumps = self.upkeep.dumps.borrow_mut();
        if dumps.len() >= DUMPS_MAX {
            return Err(Error::TooManyRequests);
        }
        dumps.insert(id, Rc::new(RefCell::new(DumpWalk::new(0, 0))));
        Ok(self.store.borrow().index.compacted())
    }

    /// Closes a dump. Sweeping resumes once none is open.
    pub(crate) fn close_dump(&self, id: u64) {
        self.upkeep.dumps.borrow_mut().remove(&id);
        self.upkeep.wake();
    }

    fn dump_walk(&self, id: u64) -> Result<Rc<RefCell<DumpWalk>>, Error> {
        let walk = self.upkeep.dumps.borrow().get(&id).cloned();
        walk.ok_or(Error::Stopped)
    }

    /// Collects the versions that belong in a dump.
    ///
    /// # Errors
    /// There is no such dump.
    pub(crate) async fn gather_dump(&self, gather: GatherDump) -> Result<(), Error> {
        let walk = self.dump_walk(gather.id);
        let gathered = self.gather(gather.at, gather.compacted).await;
        *walk?.borrow_mut() = gathered;
        Ok(())
    }

    /// Goes back to the first record of a dump.
    ///
    /// # Errors
    /// There is no such dump.
    pub(crate) fn rewind_dump(&self, id: u64) -> Result<(), Error> {
        self.dump_walk(id)?.borrow_mut().rewind();
        Ok(())
    }

    /// The next records of a dump.
    ///
    /// # Errors
    /// There is no such dump, or pages cannot be read.
    pub(crate) async fn read_dump(&self, id: u64, values: bool) -> Result<DumpBatch, Error> {
        let walk = self.dump_walk(id)?;
        self.dump_step(&walk, values).await
    }

    async fn gather(&self, at: i64, compacted: i64) -> DumpWalk {
        let mut walk = DumpWalk::new(at, compacted);
        let mut after: Option<Key> = None;
        loop {
            after = walk.gather(&self.store.borrow().index, after.as_deref(), STEP_KEYS);
            if after.is_none() {
                return walk;
            }
            self.context.steps.next::<E>().await;
        }
    }

    async fn dump_step(&self, walk: &RefCell<DumpWalk>, values: bool) -> Result<DumpBatch, Error> {
        // Pin loaded pages so that a retry cannot evict them.
        let mut held = Vec::new();
        loop {
            let mut missing = Vec::new();
            let batch = {
                let store = self.store.borrow();
                let view = store.pages.view();
                let mut fetch = |slot: &_| view.peek(slot);
                let mut walk = walk.borrow_mut();
                walk.step(&store.index, values, &mut fetch, &mut missing)?
            };
            match batch {
                Some(batch) => return Ok(batch),
                None => {
                    let pages = self.store.borrow().pages.clone();
                    held.extend(read::load(&pages, &missing).await?);
                }
            }
        }
    }
}

/// An open dump, closed on drop.
pub struct Dump<E: Env> {
    core: Rc<Core<E>>,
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

impl<E: Env> Dump<E> {
    /// Opens a dump at the current settled revision.
    ///
    /// # Errors
    /// Too many dumps or requests are in progress, or the node is stopping.
    pub async fn open(core: &Rc<Core<E>>) -> Result<Self, Error> {
        let mut dump = Self {
            core: core.clone(),
            id: core.context.entropy.next_u64(),
            kept: NodeSnapshot::default(),
            compacted: 0,
            values: false,
            feeds: Vec::new(),
            heap: BinaryHeap::new(),
            given: None,
        };
        let id = dump.id;
        let opened = core.shards.ask_all(|| OpenDump(id)).await?;
        dump.compacted = opened.into_iter().fold(dump.compacted, i64::max);
        // Read the revision and leases atomically on core 0, after sweeping is suspended. They are
        // consistent because a lease is removed only after the deletion of its keys has settled.
        dump.kept = *core.ask_node(ReadNodeState).await?;
        let gather = GatherDump {
            id,
            at: dump.kept.revision,
            compacted: dump.compacted,
        };
        core.shards.ask_all(|| gather.clone()).await?;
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
        self.core.shards.ask_all(|| RewindDump(self.id)).await?;
        (self.values, self.given) = (values, None);
        self.heap.clear();
        self.feeds.clear();
        for place in 0..usize::from(self.core.context.shards) {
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
            let read = ReadDump {
                id: self.id,
                values: self.values,
            };
            let batch = *self.core.ask(ShardId(place as u16), read).await?;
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

impl<E: Env> Drop for Dump<E> {
    fn drop(&mut self) {
        E::spawn(close(self.core.clone(), self.id));
    }
}

async fn close<E: Env>(core: Rc<Core<E>>, id: u64) {
    for shard in core.all_shards() {
        // Exempt from admission control, so this fails only if the node is stopping.
        let _ = core.ask(shard, CloseDump(id)).await;
    }
}
