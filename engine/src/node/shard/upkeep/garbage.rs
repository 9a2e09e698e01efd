//! Garbage collection of a shard's page files. The quota counts only live data, so this is what
//! bounds the rest.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::env::turn::pace;
use crate::format::fault::Fault;
use crate::format::page::record_bytes;
use crate::ids::Revision;
use crate::limits::{PAGE_BYTES, STEP_KEYS, WRITE_BYTES};
use crate::mvcc::pages::{FileWork, PageError, Pages, Runs, SealRecord};
use crate::mvcc::version::Key;
use crate::mvcc::{PageSlot, Value};
use crate::node::resources::space::check_room_for_pages;
use crate::node::shard::data::ShardData;

/// However little is live, all shards together may keep this much garbage, if the quota and the
/// disk allow.
const SLACK_BYTES: u64 = 8 << 20;

/// Near the quota, garbage may be 1/N of the live data. Otherwise it may be two thirds of it,
/// which stays clear of etcd's alert on fragmentation.
const TIGHT_PARTS: u64 = 4;

/// Record bytes of history that a rewrite seals at a time.
const BATCH_BYTES: usize = 8 * PAGE_BYTES;

pub(super) struct Collector<'a>(pub &'a ShardData);

impl Collector<'_> {
    /// Rewrites one page file, if any has enough garbage or is to be sorted. Returns whether it
    /// did.
    pub(super) async fn step(
        &self,
        is_defragmenting: impl Fn() -> bool,
        is_urgent: impl Fn() -> bool,
    ) -> Result<bool, PageError> {
        let pages = self.0.pages();
        let unsorted = match pages.garbage(is_defragmenting()) {
            Some(_) => None,
            None => self.unsorted().await,
        };
        // A seal in progress has pages that the index does not name yet.
        let sealing = self.0.sealing.lock().await;
        let force = is_defragmenting() || self.has_excess_garbage();
        if force {
            pages.rotate_garbage().await;
        }
        let Some(work) = pages.garbage(force).or(unsorted) else {
            return Ok(false);
        };
        pages.close(work.file).await;
        drop(sealing);
        let is_damaged = work.live > 0 && {
            self.check_rewrite_room(work.live).await?;
            self.rewrite_file(&pages, work.file, is_urgent).await?
        };
        let is_kept = pages.keep_damaged(work.file);
        debug_assert!(is_damaged || !is_kept, "all live records have moved");
        if !is_kept {
            pages.retire(work.file, self.0.begun.get());
        }
        self.0.account();
        Ok(true)
    }

    /// A file that lists would have to read at random.
    async fn unsorted(&self) -> Option<FileWork> {
        let (compacted, index) = {
            let index = &self.0.store.borrow().index;
            (index.compacted(), index.stats())
        };
        let current_bytes = index.record_bytes / index.versions.max(1) * index.live_keys;
        let work = Runs(&self.0.pages())
            .unsorted(compacted, current_bytes)
            .await?;
        // It frees nothing, so it must not use up the disk, even if all shards do it at once.
        let room = self
            .check_rewrite_room(2 * work.live * u64::from(self.0.context.shards))
            .await;
        room.ok().map(|()| work)
    }

    /// Whether even the open file and files that are mostly live should be rewritten.
    fn has_excess_garbage(&self) -> bool {
        let store = self.0.store.borrow();
        let (pages, index) = (store.pages.stats(), store.index.stats());
        let live = index.record_bytes.saturating_sub(index.staged_bytes);
        let garbage = (pages.allocated_bytes - pages.retired_bytes).saturating_sub(live);
        let slack = SLACK_BYTES.min(4 * store.pages.file_bytes());
        let slack =
            slack.min(self.0.context.space.slack_bytes()) / u64::from(self.0.context.shards);
        let allowed = match self.0.context.space.is_near_quota() {
            true => live / TIGHT_PARTS,
            false => live / 3 * 2,
        };
        garbage > allowed.max(slack).max(PAGE_BYTES as u64)
    }

    /// A rewrite must leave space for the checkpoint that deletes the old file. The reserve covers
    /// that, except while it is released.
    pub(super) async fn check_rewrite_room(&self, live: u64) -> Result<(), PageError> {
        let space = &self.0.context.space;
        let beside = match space.is_reserve_released() {
            true => space.unwritten_bytes() + WRITE_BYTES as u64,
            false => 0,
        };
        Ok(check_room_for_pages(&self.0.disk, live + beside).await?)
    }

    /// Reseals a file's live records. Returns true if a page is damaged; such pages stay in place
    /// so that readers get an error.
    async fn rewrite_file(
        &self,
        pages: &Pages,
        file: u32,
        is_urgent: impl Fn() -> bool,
    ) -> Result<bool, PageError> {
        let mut is_damaged = false;
        let mut moving = Moving {
            run_bytes_min: Runs(pages).bytes(),
            ..Moving::default()
        };
        let mut block = Some(0);
        while let Some(from) = block.and_then(|it| pages.next_live_page(file, it)) {
            block = match pages.records(file, from).await {
                Ok(chunk) => {
                    for page in chunk.records.chunk_by(|a, b| a.0.page == b.0.page) {
                        self.gather(page, &mut moving).await?;
                    }
                    chunk.next
                }
                Err(PageError::Fault(error @ Fault::Corrupt { .. })) => {
                    is_damaged = true;
                    tracing::error!(%error, "skipping rewrite of corrupt page");
                    Some(from + 1)
                }
                Err(error) => return Err(error),
            };
            self.0.context.pace(is_urgent()).await;
        }
        self.rewrite_run(moving.take_run()).await?;
        self.rewrite(moving.take_history()).await?;
        Ok(is_damaged)
    }

    /// Takes the live records of a page. Each seal ends with a sync, so many pages share one.
    async fn gather(
        &self,
        page: &[(PageSlot, SealRecord)],
        moving: &mut Moving,
    ) -> Result<(), PageError> {
        if moving.ends_run_before(&page[0].1.key) {
            self.rewrite_run(moving.take_run()).await?;
        }
        if moving.history_bytes >= BATCH_BYTES {
            self.rewrite(moving.take_history()).await?;
        }
        let compacted = self.0.store.borrow().index.compacted();
        for (_, record) in page
            .iter()
            .filter(|(slot, record)| self.names(slot, record))
        {
            moving.add(record, compacted);
        }
        pace().await;
        Ok(())
    }

    /// Moves records to pages in the order of revisions.
    pub(super) async fn rewrite(&self, mut records: Vec<SealRecord>) -> Result<(), PageError> {
        let _only = self.0.sealing.lock().await;
        records.sort_unstable_by_key(|it| it.revision);
        let slots = self.0.pages().seal(records.clone()).await?;
        self.relocate(records, slots).await;
        Ok(())
    }

    async fn rewrite_run(&self, run: Run) -> Result<(), PageError> {
        let mut records = Vec::with_capacity(run.len());
        for record in run.into_values() {
            records.push(record);
            if records.len().is_multiple_of(STEP_KEYS) {
                pace().await;
            }
        }
        let _only = self.0.sealing.lock().await;
        let slots = self.0.pages().seal_run(&mut records).await?;
        self.relocate(records, slots).await;
        Ok(())
    }

    async fn relocate(&self, records: Vec<SealRecord>, slots: Vec<PageSlot>) {
        for (record, slot) in records.into_iter().zip(slots) {
            pace().await;
            let store = &mut *self.0.store.borrow_mut();
            store
                .pages
                .dead(&store.index.relocate(&record.key, record.revision, slot));
        }
    }

    fn names(&self, slot: &PageSlot, record: &SealRecord) -> bool {
        let store = self.0.store.borrow();
        let version = store.index.version_of(&record.key, record.revision);
        version.is_some_and(|version| version.value == Value::Sealed(*slot))
    }
}

type Run = BTreeMap<(Key, Revision), SealRecord>;

/// Live records on their way out of a file.
#[derive(Default)]
struct Moving {
    /// Those that have survived a compaction.
    run: Run,
    run_bytes: usize,
    run_bytes_min: usize,
    last_key: Key,
    /// Those that watchers may still read.
    history: Vec<SealRecord>,
    history_bytes: usize,
}

impl Moving {
    fn add(&mut self, record: &SealRecord, compacted: i64) {
        // The copy lets go of the page.
        let record = SealRecord {
            value: Bytes::copy_from_slice(&record.value),
            ..record.clone()
        };
        let bytes = size_of::<SealRecord>() + record_bytes(record.key.len(), record.value.len());
        if record.revision.main > compacted {
            self.history_bytes += bytes;
            return self.history.push(record);
        }
        self.run_bytes += bytes;
        self.last_key.clone_from(&record.key);
        self.run
            .insert((record.key.clone(), record.revision), record);
    }

    /// A run ends where the keys fall, so that an older one is not cut into two of the same
    /// revisions.
    fn ends_run_before(&self, key: &Key) -> bool {
        self.run_bytes >= self.run_bytes_min * if *key < self.last_key { 1 } else { 2 }
    }

    fn take_run(&mut self) -> Run {
        self.run_bytes = 0;
        std::mem::take(&mut self.run)
    }

    fn take_history(&mut self) -> Vec<SealRecord> {
        self.history_bytes = 0;
        std::mem::take(&mut self.history)
    }
}
