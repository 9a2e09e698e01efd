//! Garbage collection of a shard's page files. The quota counts only live data, so this is what
//! bounds the rest.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::lock::MutexGuard;

use super::cache;
use crate::env::duty_cycle::DutyCycle;
use crate::env::task::sleep;
use crate::env::turn::pace;
use crate::format::fault::Fault;
use crate::format::page::record_bytes;
use crate::ids::Revision;
use crate::limits::{PAGE_BYTES, STEP_KEYS, WRITE_BYTES};
use crate::mvcc::pages::{
    FileWork, PageError, Pass, Passes, Runs, SealRecord, Survey, Trimmer, moving_bytes,
    warm_rewritten,
};
use crate::mvcc::version::Key;
use crate::mvcc::{PageId, PageSlot, Value};
use crate::node::cores::context::counts;
use crate::node::resources::space::check_room_for_pages;
use crate::node::shard::data::ShardData;

/// However little is live, all shards together may keep this much garbage, if the quota and the
/// disk allow.
const SLACK_BYTES: u64 = 8 << 20;

/// Near the quota, garbage may be 1/N of the live data. Otherwise it may be two thirds of
/// `dbSizeInUse`, which stays clear of etcd's alert on fragmentation.
const TIGHT_PARTS: u64 = 4;

/// Record bytes of history that a rewrite seals at a time.
const BATCH_BYTES: usize = 8 * PAGE_BYTES;

/// Rewrites that are not urgent leave the disk to the clients' writes for this many times as long
/// as they use it.
const PAUSE_TIMES: u32 = 8;

/// A rewrite works for at least this long between two pauses.
const STEP_MIN: Duration = Duration::from_millis(5);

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
            let _turn = self.take_turn(is_urgent()).await;
            self.check_rewrite_room(work.live).await?;
            pages.set_rewritten(work.file, true);
            let rewritten = self.rewrite_file(work.file, is_urgent).await;
            pages.set_rewritten(work.file, false);
            rewritten?
        };
        let is_kept = pages.keep_damaged(work.file);
        debug_assert!(is_damaged || !is_kept, "all live records have moved");
        if !is_kept {
            pages.retire(work.file, self.0.begun.get());
        }
        self.0.account();
        Ok(true)
    }

    /// All shards rewrite after the same compaction. Those of a core take turns, so that none fills
    /// the pauses of another. Urgent rewrites have no pauses, but each holds a run twice. So they
    /// take turns if the cache would pay for that with current values.
    async fn take_turn(&self, is_urgent: bool) -> Option<MutexGuard<'_, ()>> {
        let pages = self.0.pages();
        let current_bytes = self.0.store.borrow().index.stats().current_bytes;
        match !is_urgent || Trimmer(&pages).cannot_spare(4 * Runs(&pages).bytes(), current_bytes) {
            true => Some(self.0.context.rewriting.lock().await),
            false => None,
        }
    }

    /// A file that lists would have to read at random.
    async fn unsorted(&self) -> Option<FileWork> {
        let (compacted, index) = {
            let index = &self.0.store.borrow().index;
            (index.compacted(), index.stats())
        };
        let work = Runs(&self.0.pages())
            .unsorted(compacted, index.current_bytes)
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
        // `dbSize` leaves out the padding of pages, and shares out their keys by weight.
        let garbage = garbage.max(pages.garbage_bytes);
        let slack = SLACK_BYTES.min(4 * store.pages.file_bytes());
        let slack =
            slack.min(self.0.context.space.slack_bytes()) / u64::from(self.0.context.shards);
        let allowed = match self.0.context.space.is_near_quota() {
            true => live / TIGHT_PARTS,
            false => live.min(index.quota_bytes) / 3 * 2,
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
        file: u32,
        is_urgent: impl Fn() -> bool,
    ) -> Result<bool, PageError> {
        let (pages, context) = (self.0.pages(), &self.0.context);
        let run_bytes = Runs(&pages).bytes();
        let mut passes = self.plan(file, run_bytes, &is_urgent).await;
        let (mut is_damaged, mut sorted_bytes) = (false, 0);
        let mut cycle = DutyCycle::new(PAUSE_TIMES, context.order.settled() as u64);
        while let Some(pass) = passes.take() {
            // Each seal ends with a sync, so many pages share one.
            let most = if pass.is_run {
                2 * run_bytes
            } else {
                BATCH_BYTES
            };
            let (mut moving, mut blocks) = (Moving::default(), &pass.blocks[..]);
            while let Some(&first) = blocks.first() {
                let records = read(self.0, file, first).await?;
                if records.first().is_none_or(|it| it.0.page.block != first) {
                    (is_damaged, blocks) = (true, &blocks[1..]);
                }
                for page in records.chunk_by(|a, b| a.0.page == b.0.page) {
                    if let [block, later @ ..] = blocks
                        && *block == page[0].0.page.block
                    {
                        blocks = later;
                        if let Some(main) = self.gather(page, &pass, &mut moving) {
                            passes.put_back(&pass, *block, main);
                        }
                        pace().await;
                    }
                    if moving.bytes >= most {
                        sorted_bytes += self.flush(&mut moving, &pass).await?;
                    }
                }
                self.pace(&mut cycle, &is_urgent).await;
            }
            sorted_bytes += self.flush(&mut moving, &pass).await?;
            self.pace(&mut cycle, &is_urgent).await;
        }
        counts::add(&context.counts.sorted_files, u64::from(sorted_bytes > 0));
        Ok(is_damaged)
    }

    /// Lets other tasks run. After a step it pauses once for each core that may rewrite, since they
    /// all share the disk.
    async fn pace(&self, cycle: &mut DutyCycle, is_urgent: impl Fn() -> bool) {
        let context = &self.0.context;
        let pause = async |time| {
            for _ in (0..context.cores.min(context.shards)).take_while(|_| !is_urgent()) {
                sleep(time).await;
            }
        };
        if cycle.took() >= STEP_MIN {
            cycle.step(context.order.settled() as u64, pause).await;
        }
        context.pace(is_urgent()).await;
    }

    async fn plan(&self, file: u32, run_bytes: usize, is_urgent: impl Fn() -> bool) -> Passes {
        let compacted = self.0.store.borrow().index.compacted();
        let mut survey = Survey::new(file, compacted, run_bytes);
        while survey.step(&self.0.store.borrow().index) {
            self.0.context.pace(is_urgent()).await;
        }
        survey.finish()
    }

    /// Takes a page's live records of `pass`, and returns the revision of the next live one.
    fn gather(
        &self,
        page: &[(PageSlot, SealRecord)],
        pass: &Pass,
        moving: &mut Moving,
    ) -> Option<i64> {
        for (_, record) in page.iter().filter(|it| self.names(&it.0, &it.1)) {
            // The records of a page ascend by revision.
            if record.revision.main > pass.last {
                return Some(record.revision.main);
            }
            moving.add(record, pass);
        }
        None
    }

    /// Moves records to pages in the order of revisions.
    pub(super) async fn rewrite(&self, mut records: Vec<SealRecord>) -> Result<(), PageError> {
        let _only = self.0.sealing.lock().await;
        records.sort_unstable_by_key(|it| it.revision);
        let slots = self.0.pages().seal(records.clone()).await?;
        self.relocate(records, &slots).await;
        Ok(())
    }

    /// Seals what `moving` holds, and returns the bytes that have gone into a run.
    async fn flush(&self, moving: &mut Moving, pass: &Pass) -> Result<u64, PageError> {
        cache::make_room(self.0, moving.bytes).await;
        let Moving { run, history, .. } = std::mem::take(moving);
        match pass.is_run {
            true => self.rewrite_run(run).await,
            false => self.rewrite(history).await.map(|()| 0),
        }
    }

    async fn rewrite_run(&self, run: Run) -> Result<u64, PageError> {
        let (mut records, mut bytes) = (Vec::with_capacity(run.len()), 0);
        for record in run.into_values() {
            bytes += record_bytes(record.key.len(), record.value.len()) as u64;
            records.push(record);
            if records.len().is_multiple_of(STEP_KEYS) {
                pace().await;
            }
        }
        let sealing = self.0.sealing.lock().await;
        let slots = self.0.pages().seal_run(&mut records).await?;
        self.relocate(records, &slots).await;
        drop(sealing);
        // The cache may have had no room for the run until its old pages were gone.
        cache::make_room(self.0, bytes as usize).await;
        warm_rewritten(&self.0.pages(), &slots).await;
        counts::add(&self.0.context.counts.sorted_bytes, bytes);
        Ok(bytes)
    }

    async fn relocate(&self, records: Vec<SealRecord>, slots: &[PageSlot]) {
        for (record, &slot) in records.into_iter().zip(slots) {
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

/// The records of some pages from `block` on. There are none if the first page is damaged.
async fn read(
    shard: &ShardData,
    file: u32,
    block: u32,
) -> Result<Vec<(PageSlot, SealRecord)>, PageError> {
    let (pages, id) = (shard.pages(), PageId { file, block });
    if let Some(records) = Trimmer(&pages).live_records(id, &shard.store.borrow().index) {
        return Ok(records);
    }
    match pages.records(file, block).await {
        Ok(chunk) => Ok(chunk.records),
        Err(PageError::Fault(error @ Fault::Corrupt { .. })) => {
            tracing::error!(%error, "skipping rewrite of corrupt page");
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

type Run = BTreeMap<(Key, Revision), SealRecord>;

/// Live records on their way out of a file.
#[derive(Default)]
struct Moving {
    /// Those that have survived a compaction.
    run: Run,
    /// Those that watchers may still read.
    history: Vec<SealRecord>,
    bytes: usize,
}

impl Moving {
    fn add(&mut self, record: &SealRecord, pass: &Pass) {
        // The copy lets go of the page.
        let record = SealRecord {
            value: Bytes::copy_from_slice(&record.value),
            ..record.clone()
        };
        self.bytes += moving_bytes(record.key.len(), record.value.len());
        if pass.is_run {
            let place = (record.key.clone(), record.revision);
            self.run.insert(place, record);
        } else {
            self.history.push(record);
        }
    }
}
