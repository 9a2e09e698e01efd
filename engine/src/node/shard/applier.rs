//! Applies a shard's committed batches. Changes that this node staged as the leader are only
//! published. Those of another leader, or from before a restart, are staged first.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use crate::env::task::spawn;
use crate::error::Error;
use crate::format::effects::{BatchReader, Broken, Meta, Record};
use crate::format::rope::Rope;
use crate::group::types::LogId;
use crate::ids::{Epoch, ShardId};
use crate::memory::Pressure;
use crate::mvcc::index::{Each, LOOKUPS, prefetch_each};
use crate::node::cores::message::{NodeEvent, PendingMeta, ShardWait};
use crate::node::shard::admission::needs_memory;
use crate::node::shard::data::ShardData;
use crate::node::shard::head::{Head, Staged};
use crate::node::shard::store::Buffer;
use crate::node::shard::upkeep::coverage::Coverage;
use crate::node::shard::writer::add_to_store;
use crate::node::shard::{Group, LargePut, Lead};
use crate::request::origin::Logged;
use crate::watch::Part;

pub(crate) struct Applier {
    data: Rc<ShardData>,
    head: Rc<RefCell<Head>>,
    lead: Rc<Lead>,
    coverage: Rc<Coverage>,
    /// Empty while the group opens, during which it may already deliver entries.
    group: OnceCell<Group>,
    /// A large put that is being applied.
    large: RefCell<LargePut>,
    /// A settled revision and an epoch. Nothing at or below the one, or from before the other, is
    /// applied.
    floor: Cell<(i64, Epoch)>,
    /// What an entry last had to wait for.
    waits_for: Cell<ShardWait>,
    /// Committed entries are deferred until less data is staged.
    entries_wait: Cell<bool>,
    /// Apply the next batch regardless of the staged size.
    takes_one: Cell<bool>,
}

impl Applier {
    /// Begins after a checkpoint at the revision `settled`.
    pub(super) fn new(
        data: &Rc<ShardData>,
        head: &Rc<RefCell<Head>>,
        lead: &Rc<Lead>,
        coverage: &Rc<Coverage>,
        settled: i64,
    ) -> Self {
        Self {
            data: data.clone(),
            head: head.clone(),
            lead: lead.clone(),
            coverage: coverage.clone(),
            group: OnceCell::new(),
            large: RefCell::default(),
            floor: Cell::new((settled, lead.epoch())),
            waits_for: Cell::new(ShardWait::Epoch(lead.epoch())),
            entries_wait: Cell::new(false),
            takes_one: Cell::new(false),
        }
    }

    pub(super) fn set_group(&self, group: Group) {
        assert!(self.group.set(group).is_ok(), "a shard has one group");
    }

    /// Whether committed entries wait for memory.
    pub fn is_held_back(&self) -> bool {
        self.entries_wait.get()
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn last_wait(&self) -> ShardWait {
        self.waits_for.get()
    }

    /// Applies an entry that changes no data.
    pub(super) fn passed(&self, at: LogId) {
        self.coverage.logged(at, self.lead.epoch(), None);
    }

    /// Applies a committed batch. Returns false to defer it until the group offers it again.
    ///
    /// # Errors
    /// The batch is malformed or needs a newer release.
    pub(super) fn committed(self: &Rc<Self>, at: LogId, batch: Rope) -> Result<bool, Error> {
        let group = self.data.id;
        let broken = |e: Broken| Error::Damaged(format!("group {group} entry {at}: {e}"));
        // The header is enough for a batch that was staged here.
        let reader = BatchReader::new(batch.between().clone()).map_err(broken)?;
        let (epoch, level) = (Epoch(reader.epoch()), reader.level());
        if level > self.data.context.level {
            return Err(Error::outdated(level, self.data.context.level));
        }
        if epoch > self.lead.epoch() {
            self.report_wait(ShardWait::Epoch(epoch));
            return Ok(false);
        }
        self.coverage.note_level(at, level);
        if level > 0 {
            // The leader's cores learn of a downgrade one by one, so a batch may still have the old
            // level.
            self.data.context.data_level.raise(level);
        }
        if reader.is_fence() {
            if group == ShardId(0) {
                self.data.context.status.set_last_meta(at.index);
            }
            self.passed(at);
            return Ok(true);
        }
        if self.lead.has_staged(at) {
            self.show(reader.records(), at);
            return Ok(true);
        }
        BatchReader::new(batch.to_bytes())
            .and_then(|whole| self.follow(whole, at))
            .map_err(broken)
    }

    /// Tells core 0 what the next entry waits for. Returns whether that is news.
    fn report_wait(&self, wait: ShardWait) -> bool {
        let is_new = self.waits_for.replace(wait) != wait;
        if is_new {
            let shard = self.data.id;
            self.data
                .context
                .mailbox
                .report(NodeEvent::Waits { shard, wait });
        }
        is_new
    }

    /// Publishes a committed batch that was staged locally.
    fn show(&self, records: u32, log_id: LogId) {
        let mut events = Vec::new();
        let mut revisions = Vec::with_capacity(records as usize);
        let mut after = None;
        for _ in 0..records {
            let staged = self.head.borrow_mut().next_committed();
            match staged {
                Some(Staged::Part {
                    revision,
                    events: shown,
                }) => {
                    events.extend(shown);
                    revisions.push(revision.main);
                }
                Some(Staged::Meta(pending)) => {
                    after = after.max(Some(pending.after));
                    self.data.context.status.set_last_meta(log_id.index);
                    self.data.context.settler.meta_committed(pending);
                }
                None => unreachable!("every record of a batch was staged"),
            }
        }
        let last = revisions.last().copied().max(after);
        self.coverage.logged(log_id, self.lead.epoch(), last);
        let order = &self.data.context.order;
        self.settle(events, revisions, |revision| {
            order.part_committed(*revision)
        });
    }

    /// Stages and publishes a committed batch that was not staged locally.
    fn follow(self: &Rc<Self>, mut reader: BatchReader, at: LogId) -> Result<bool, Broken> {
        let mut records = Vec::with_capacity(reader.records() as usize);
        let (origins, mut own) = (&self.data.context.origins, Vec::new());
        while let Some(record) = reader.next_record()? {
            let id = reader.write_id().filter(|id| origins.is_own(*id));
            own.extend(id.and_then(|id| Some((id, logged(&record)?))));
            records.push(record);
        }
        let (floor, epoch) = self.floor.get();
        if Epoch(reader.epoch()) >= epoch && !self.has_room(&records) {
            return Ok(false);
        }
        let note = |(id, logged)| Some((origins.note(id, logged)?, id));
        let waits = Vec::from_iter(own.into_iter().filter_map(note));
        let (mut last, buffer) = (None, buffer_of(&records, reader.bytes()));
        let (mut events, mut parts) = (Vec::new(), Vec::with_capacity(records.len()));
        let mut records = records.into_iter();
        for number in 0_usize.. {
            if number.is_multiple_of(LOOKUPS) {
                self.prefetch(records.as_slice());
            }
            let Some(record) = records.next() else { break };
            let (revision, count, changes) = match record {
                Record::Changes {
                    revision,
                    parts,
                    changes,
                    ..
                } => (revision, parts, changes),
                Record::Large {
                    revision,
                    parts,
                    change,
                    value_len,
                    ..
                } => {
                    let whole = self.large.borrow_mut().begin(change, value_len);
                    (revision, parts, whole.into_iter().collect())
                }
                Record::Value {
                    revision,
                    parts,
                    piece,
                    ..
                } => {
                    let whole = self.large.borrow_mut().add(&piece);
                    (revision, parts, whole.into_iter().collect())
                }
                Record::Meta { after, meta } => {
                    last = last.max(Some(after));
                    let done = None;
                    self.data
                        .context
                        .settler
                        .meta_committed(PendingMeta { after, meta, done });
                    continue;
                }
                Record::Fence { .. } => continue,
            };
            // Skip records that are in the checkpoint or void (protocol.md, rule 10).
            if revision > floor && Epoch(reader.epoch()) >= epoch {
                last = last.max(Some(revision));
                let staged = add_to_store(&self.data, (revision, count), &changes, buffer);
                if let Some(mut batch) = staged {
                    batch.is_borrowed = true;
                    events.push(batch.into());
                }
                parts.push((revision, count));
            }
        }
        self.coverage.logged(at, self.lead.epoch(), last);
        let order = &self.data.context.order;
        let count = |(revision, count): &(i64, u32)| order.part_followed(*revision, *count);
        self.settle(events, parts, count);
        self.data.context.wake_log_waits(waits);
        Ok(true)
    }

    /// Has the CPU fetch the index's nodes for the first key of each of the next `records`.
    fn prefetch(&self, records: &[Record]) {
        let index = &self.data.store.borrow().index;
        let keys = records.iter().take(LOOKUPS).filter_map(|it| match it {
            Record::Changes { changes, .. } => Some((index, &changes.first()?.key[..])),
            _ => None,
        });
        prefetch_each(&Each::from_iter(keys));
    }

    /// Whether the batch can be applied now. If not, schedules a retry.
    fn has_room(self: &Rc<Self>, records: &[Record]) -> bool {
        let (context, order) = (&self.data.context, &self.data.context.order);
        if context.index_memory.is_exhausted()
            && (self.lead.reign().is_none() || context.memory.pressure() == Pressure::Overdrawn)
            && records.iter().any(has_puts)
        {
            // This member falls behind, and looks again at each poll.
            self.entries_wait.set(true);
            return false;
        }
        let is_over = self.data.is_over_staging_limit();
        if is_over && !self.takes_one.take() {
            self.entries_wait.set(true);
            self.data.wake();
            return false;
        }
        let first = records.iter().find_map(revision_of);
        let revision = match (first, records.iter().rev().find_map(revision_of)) {
            // What it has staged cannot be sealed until other shards have caught up.
            (Some(first), _) if is_over && first > order.settled() + 1 => first - 1,
            (_, Some(last)) if !order.is_near(last) => last - order.window() + 1,
            // No revision behind a change of the accounts may settle before that is applied.
            (Some(_), _)
                if self.data.id == ShardId(0)
                    && let Some(after) =
                        context.metas.as_ref().and_then(|it| it.accounts_revision())
                    && after > order.settled() =>
            {
                after
            }
            _ => return true,
        };
        let epoch = self.lead.epoch();
        if self.report_wait(ShardWait::Revision { epoch, revision }) {
            let this = self.clone();
            spawn(async move {
                this.data.context.settler.wait_settled(revision).await;
                this.apply();
            });
        }
        false
    }

    /// Records committed parts and releases the responses and events that settle as a result.
    fn settle<P>(&self, events: Vec<Part>, parts: Vec<P>, count: impl Fn(&P) -> bool) {
        self.data.context.settler.batch_committed();
        // Send the events before their revision can settle, so that a core that sees it settled is
        // sure to receive them.
        self.data.context.settler.send_events(events);
        let mut moved = false;
        for part in &parts {
            moved |= count(part);
        }
        if moved {
            self.data.context.settler.settle();
            self.data.context.settler.wake_other_cores();
        }
        self.data.note_staged();
    }

    /// Resumes applying entries once enough has been sealed. If sealing made no progress, applies
    /// one batch anyway, if the next revision to settle may need it.
    pub fn apply_waiting(&self, has_worked: bool) {
        if (!self.data.is_over_staging_limit() || !has_worked) && self.entries_wait.take() {
            self.takes_one.set(true);
            self.apply();
        }
    }

    /// Retries committed entries that were deferred.
    fn apply(&self) {
        if let Some(group) = self.group.get() {
            group.apply();
        }
    }

    /// Drops the void changes above `settled`. Called between epochs.
    pub fn drop_void(&self, settled: i64) {
        self.head.borrow_mut().clear();
        self.large.borrow_mut().clear();
        self.data.store.borrow_mut().index.drop_above(settled);
        self.coverage.clamp(settled);
        self.data.account();
    }

    /// Passes over the remaining revisions of `epoch`, which lie above a gap that no log can fill.
    pub fn skip_void(&self, epoch: Epoch) {
        self.floor
            .update(|(settled, from)| (settled, from.max(Epoch(epoch.0 + 1))));
        self.apply();
    }

    /// Enters `epoch` once all shards have reached it. After `--force-new-cluster` it may begin
    /// below `settled`: the survivor's logs may complete a revision that its leader took for void.
    pub fn enter(&self, epoch: Epoch, settled: i64) {
        self.floor.update(|(_, from)| (settled, from));
        self.lead.enter_epoch(epoch);
        self.apply();
    }
}

/// What a batch of `bytes` is to the values of its `records`.
fn buffer_of(records: &[Record], bytes: usize) -> Buffer {
    let changes = records.iter().flat_map(|record| match record {
        Record::Changes { changes, .. } => &changes[..],
        _ => &[],
    });
    let values = changes.filter_map(|change| Some(change.put.as_ref()?.value.len()));
    match values.sum::<usize>() >= bytes / 2 {
        true => Buffer::Dense,
        false => Buffer::Sparse,
    }
}

fn has_puts(record: &Record) -> bool {
    match record {
        Record::Changes { changes, .. } => changes.iter().any(needs_memory),
        Record::Large { .. }
        | Record::Meta {
            meta: Meta::Grant { .. },
            ..
        } => true,
        _ => false,
    }
}

/// What `record` says of the write that made it.
fn logged(record: &Record) -> Option<Logged> {
    let (revision, lease) = match *record {
        Record::Meta {
            after,
            meta: Meta::Grant { id, ttl_s },
        } => (after, Some((id, ttl_s))),
        Record::Meta { after, .. } => (after, None),
        _ => (revision_of(record)?, None),
    };
    Some(Logged { revision, lease })
}

fn revision_of(record: &Record) -> Option<i64> {
    match record {
        Record::Changes { revision, .. }
        | Record::Large { revision, .. }
        | Record::Value { revision, .. } => Some(*revision),
        Record::Meta { .. } | Record::Fence { .. } => None,
    }
}
