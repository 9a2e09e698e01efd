//! A shard's part of a dump (`core/dump.rs`).
//!
//! Shards suspend sweeping while a dump is open, so that compaction cannot remove unread records.
//! Compactions still commit and take effect; only the removal of versions is deferred. A dump
//! contains the history left by the last compaction before it.

use std::cell::RefCell;
use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::limits::{DUMPS_MAX, STEP_KEYS};
use crate::mvcc::Key;
use crate::mvcc::dump::{DumpBatch, DumpWalk};
use crate::node::message::GatherDump;
use crate::node::shard::{Shard, read};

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
