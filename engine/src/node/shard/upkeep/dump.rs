//! A shard's part of a dump (`frontend/dump.rs`).
//!
//! Shards suspend sweeping while a dump is open, so that compaction cannot remove unread records.
//! Compactions still commit and take effect; only the removal of versions is deferred. A dump
//! contains the history left by the last compaction before it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::lock::Mutex;

use crate::error::{Error, Limit};
use crate::limits::{DUMPS_MAX, STEP_KEYS};
use crate::mvcc::Key;
use crate::mvcc::dump::{DUMP_BYTES, DumpBatch, DumpWalk};
use crate::mvcc::pages::Scan;
use crate::node::shard::data::ShardData;
use crate::node::shard::upkeep::reclaim::Reclaimer;
use crate::request::connection::ConnectionId;

/// Where a dump has come to, and the pages that it has read ahead.
type Walk = Rc<Mutex<(DumpWalk, Scan)>>;

pub(crate) struct Dumps {
    data: Rc<ShardData>,
    reclaimer: Rc<Reclaimer>,
    /// By id.
    open: RefCell<BTreeMap<u64, (Option<ConnectionId>, Walk)>>,
}

impl Dumps {
    pub fn new(data: &Rc<ShardData>, reclaimer: &Rc<Reclaimer>) -> Self {
        Self {
            data: data.clone(),
            reclaimer: reclaimer.clone(),
            open: RefCell::default(),
        }
    }

    pub fn count(&self) -> usize {
        self.open.borrow().len()
    }

    /// Suspends sweeping until the dump is closed and returns the compaction revision. Opening and
    /// closing are both synchronous: if they were reordered, the shard would never sweep again.
    ///
    /// # Errors
    /// The connection has as many dumps open as are left for all others.
    pub fn open(&self, id: u64, connection: Option<ConnectionId>) -> Result<i64, Error> {
        let mut dumps = self.open.borrow_mut();
        let own = dumps.values().filter(|it| it.0 == connection).count();
        if own >= DUMPS_MAX - dumps.len() {
            return Err(Limit::Snapshots.into());
        }
        let walk = Rc::new(Mutex::new((DumpWalk::new(0, 0), Scan::default())));
        let former = dumps.insert(id, (connection, walk));
        assert!(former.is_none(), "a dump is opened once");
        self.reclaimer.set_has_dumps(true);
        Ok(self.data.store.borrow().index.compacted())
    }

    /// Closes a dump. Sweeping resumes once none is open.
    pub fn close(&self, id: u64) {
        self.open.borrow_mut().remove(&id);
        self.reclaimer.set_has_dumps(self.count() > 0);
    }

    fn walk(&self, id: u64) -> Result<Walk, Error> {
        let walk = self.open.borrow().get(&id).map(|it| it.1.clone());
        walk.ok_or(Error::Stopped)
    }

    /// Collects the versions from the compaction at `compacted` to the settled revision `at`, and
    /// returns the leases of their keys.
    ///
    /// # Errors
    /// There is no such dump, or it is closed meanwhile.
    pub async fn gather(&self, id: u64, at: i64, compacted: i64) -> Result<Vec<i64>, Error> {
        let mut walk = DumpWalk::new(at, compacted);
        let mut after = None::<Key>;
        loop {
            let refusal = Error::NoMemoryFor("a snapshot");
            self.data
                .context
                .relief
                .wait_for_room(4 * DUMP_BYTES as u64, refusal)
                .await?;
            let open = self.walk(id)?;
            after = walk.gather(&self.data.store.borrow().index, after.as_deref(), STEP_KEYS);
            if after.is_none() {
                let leases = Vec::from_iter(std::mem::take(&mut walk.leases));
                open.lock().await.0 = walk;
                return Ok(leases);
            }
            self.data.context.pace(false).await;
        }
    }

    /// Goes back to the first record of a dump.
    ///
    /// # Errors
    /// There is no such dump.
    pub async fn rewind(&self, id: u64) -> Result<(), Error> {
        self.walk(id)?.lock().await.0.rewind();
        Ok(())
    }

    /// The next records of a dump. Without `values`, only their lengths.
    ///
    /// # Errors
    /// There is no such dump, or pages cannot be read.
    pub async fn read(&self, id: u64, values: bool) -> Result<DumpBatch, Error> {
        let walk = self.walk(id)?;
        let ((walk, scan), pages) = (&mut *walk.lock().await, self.data.pages());
        loop {
            let (mut missing, mut fetch) = (Vec::new(), |slot: &_| scan.peek(slot));
            let batch = walk.step(
                &self.data.store.borrow().index,
                values,
                &mut fetch,
                &mut missing,
            )?;
            if let Some(batch) = batch {
                return Ok(batch);
            }
            let current_bytes = self.data.store.borrow().index.stats().current_bytes;
            scan.load_by_revision(&pages, &missing, current_bytes)
                .await?;
        }
    }
}
