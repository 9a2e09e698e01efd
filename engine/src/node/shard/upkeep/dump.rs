//! A shard's part of a dump (`core/dump.rs`).
//!
//! Shards suspend sweeping while a dump is open, so that compaction cannot remove unread records.
//! Compactions still commit and take effect; only the removal of versions is deferred. A dump
//! contains the history left by the last compaction before it.

use std::rc::Rc;

use futures::lock::Mutex;

use crate::env::Env;
use crate::error::{Error, Limit};
use crate::limits::{DUMPS_MAX, STEP_KEYS};
use crate::mvcc::Key;
use crate::mvcc::dump::{DUMP_BYTES, DumpBatch, DumpWalk};
use crate::mvcc::pages::Scan;
use crate::node::message::{GatherDump, OpenDump};
use crate::node::shard::Shard;

impl<E: Env> Shard<E> {
    /// Suspends sweeping until the dump is closed and returns the compaction revision. Opening and
    /// closing are both synchronous: if they were reordered, the shard would never sweep again.
    ///
    /// # Errors
    /// The connection has as many dumps open as are left for all others.
    pub(crate) fn open_dump(&self, open: &OpenDump) -> Result<i64, Error> {
        let mut dumps = self.upkeep.dumps.borrow_mut();
        let own = dumps.values().filter(|it| it.0 == open.connection).count();
        if own >= DUMPS_MAX - dumps.len() {
            return Err(Limit::Snapshots.into());
        }
        let walk = Rc::new(Mutex::new((DumpWalk::new(0, 0), Scan::default())));
        dumps.insert(open.id, (open.connection, walk));
        Ok(self.store.borrow().index.compacted())
    }

    /// Closes a dump. Sweeping resumes once none is open.
    pub(crate) fn close_dump(&self, id: u64) {
        self.upkeep.dumps.borrow_mut().remove(&id);
        self.upkeep.reclaimer.wake();
    }

    fn dump_walk(&self, id: u64) -> Result<Rc<Mutex<(DumpWalk, Scan)>>, Error> {
        let walk = self.upkeep.dumps.borrow().get(&id).map(|it| it.1.clone());
        walk.ok_or(Error::Stopped)
    }

    /// Collects the versions that belong in a dump, and returns the leases of its keys.
    ///
    /// # Errors
    /// There is no such dump, or it is closed meanwhile.
    pub(crate) async fn gather_dump(&self, gather: GatherDump) -> Result<Vec<i64>, Error> {
        let mut walk = DumpWalk::new(gather.at, gather.compacted);
        let (mut after, mut pacer) = (None::<Key>, self.context.background.pacer());
        loop {
            let refusal = Error::NoMemoryFor("a snapshot");
            self.context
                .pressure
                .wait_for_room::<E>(4 * DUMP_BYTES as u64, refusal)
                .await?;
            let open = self.dump_walk(gather.id)?;
            after = walk.gather(&self.store.borrow().index, after.as_deref(), STEP_KEYS);
            if after.is_none() {
                let leases = Vec::from_iter(std::mem::take(&mut walk.leases));
                open.lock().await.0 = walk;
                return Ok(leases);
            }
            pacer.rest::<E>(false).await;
        }
    }

    /// Goes back to the first record of a dump.
    ///
    /// # Errors
    /// There is no such dump.
    pub(crate) async fn rewind_dump(&self, id: u64) -> Result<(), Error> {
        self.dump_walk(id)?.lock().await.0.rewind();
        Ok(())
    }

    /// The next records of a dump.
    ///
    /// # Errors
    /// There is no such dump, or pages cannot be read.
    pub(crate) async fn read_dump(&self, id: u64, values: bool) -> Result<DumpBatch, Error> {
        let walk = self.dump_walk(id)?;
        let ((walk, scan), pages) = (&mut *walk.lock().await, self.store.borrow().pages.clone());
        loop {
            let (mut missing, mut fetch) = (Vec::new(), |slot: &_| scan.peek(slot));
            let batch = walk.step(&self.store.borrow().index, values, &mut fetch, &mut missing)?;
            match batch {
                Some(batch) => return Ok(batch),
                None => scan.load_around(&pages, &missing).await?,
            }
        }
    }
}
