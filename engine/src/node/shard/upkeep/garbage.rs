//! Garbage collection of a shard's page files. The quota counts only live data, so this is what
//! bounds the rest.

use bytes::Bytes;

use crate::env::turn::pace;
use crate::format::fault::Fault;
use crate::format::page::record_bytes;
use crate::limits::{PAGE_BYTES, WRITE_BYTES};
use crate::mvcc::pages::{PageError, Pages, SealRecord};
use crate::mvcc::{PageSlot, Value};
use crate::node::resources::space::check_room_for_pages;
use crate::node::shard::data::ShardData;

/// However little is live, all shards together may keep this many page files' worth of garbage, if
/// the quota allows. Garbage that is left for a while often takes the rest of its file with it.
const SLACK_FILES: u64 = 4;

/// Near the quota, garbage may be 1/N of the live data. Otherwise it may be as much again.
const TIGHT_PARTS: u64 = 4;

/// Record bytes that a rewrite seals at a time.
const BATCH_BYTES: usize = 8 * PAGE_BYTES;

pub(super) struct Collector<'a>(pub &'a ShardData);

impl Collector<'_> {
    /// Rewrites one page file, if any has enough garbage, and returns whether one had.
    pub(super) async fn step(
        &self,
        is_defragmenting: impl Fn() -> bool,
        is_urgent: impl Fn() -> bool,
    ) -> Result<bool, PageError> {
        let pages = self.0.pages();
        // A seal in progress has pages that the index does not name yet.
        let sealing = self.0.sealing.lock().await;
        let force = is_defragmenting() || self.has_excess_garbage();
        if force {
            pages.rotate_garbage().await;
        }
        let Some(work) = pages.garbage(force) else {
            return Ok(false);
        };
        drop(sealing);
        let is_damaged = work.live > 0 && {
            self.check_rewrite_room(work.live).await?;
            self.rewrite_file(&pages, work.file, is_urgent).await?
        };
        if !(is_damaged && pages.keep_damaged(work.file)) {
            pages.retire(work.file, self.0.begun.get());
        }
        self.0.account();
        Ok(true)
    }

    /// Whether even the open file and files that are mostly live should be rewritten.
    fn has_excess_garbage(&self) -> bool {
        let store = self.0.store.borrow();
        let (pages, index) = (store.pages.stats(), store.index.stats());
        let live = index.record_bytes.saturating_sub(index.staged_bytes);
        let garbage = (pages.allocated_bytes - pages.retired_bytes).saturating_sub(live);
        let slack = SLACK_FILES * store.pages.file_bytes();
        let slack =
            slack.min(self.0.context.space.slack_bytes()) / u64::from(self.0.context.shards);
        let allowed = match self.0.context.space.is_near_quota() {
            true => live / TIGHT_PARTS,
            false => live,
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
        // Each seal ends with a padded page and a sync, so the survivors of many pages share one.
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        let mut block = Some(0);
        while let Some(from) = block {
            block = match pages.records(file, from).await {
                Ok(chunk) => {
                    for (slot, mut record) in chunk.records {
                        pace().await;
                        if self.names(&slot, &record) {
                            // The copy lets go of the page.
                            record.value = Bytes::copy_from_slice(&record.value);
                            batch_bytes += record_bytes(record.key.len(), record.value.len());
                            batch.push((slot, record));
                        }
                    }
                    chunk.next
                }
                Err(PageError::Fault(error @ Fault::Corrupt { .. })) => {
                    is_damaged = true;
                    tracing::error!(%error, "skipping rewrite of corrupt page");
                    pages.next_valid_page(file, from).await
                }
                Err(error) => return Err(error),
            };
            if block.is_none() || batch_bytes >= BATCH_BYTES {
                self.rewrite(std::mem::take(&mut batch)).await?;
                batch_bytes = 0;
            }
            self.0.context.pace(is_urgent()).await;
        }
        Ok(is_damaged)
    }

    pub(super) async fn rewrite(
        &self,
        records: Vec<(PageSlot, SealRecord)>,
    ) -> Result<(), PageError> {
        let _only = self.0.sealing.lock().await;
        let mut live = records;
        if live.is_empty() {
            return Ok(());
        }
        // A page holds its records in revision order.
        live.sort_unstable_by_key(|(_, record)| record.revision);
        let pages = self.0.pages();
        let slots = pages
            .seal(live.iter().map(|(_, record)| record.clone()).collect())
            .await?;
        for ((_, record), slot) in live.iter().zip(slots) {
            pace().await;
            pages.dead(&self.0.store.borrow_mut().index.relocate(
                &record.key,
                record.revision,
                slot,
            ));
        }
        Ok(())
    }

    fn names(&self, slot: &PageSlot, record: &SealRecord) -> bool {
        let store = self.0.store.borrow();
        let version = store.index.version_of(&record.key, record.revision);
        version.is_some_and(|version| version.value == Value::Sealed(*slot))
    }
}
