//! Replicates a shard's changes through its Raft group. One task proposes batches, one at a time.
//! On commit, locally staged changes are published. Changes from another leader or from before a
//! restart are staged and published in one step.

use std::future::poll_fn;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::channel::oneshot;

use crate::env::Env;
use crate::env::raft_runtime::within;
use crate::error::Error;
use crate::format::effects::{BatchReader, BatchWriter, Broken, Meta, Record};
use crate::group::Owner;
use crate::group::message::LogMessage;
use crate::group::types::LogId;
use crate::ids::ShardId;
use crate::node::counts;
use crate::node::message::{NodeEvent, PeerMessage, PendingMeta, ShardWait, Staged};
use crate::node::shard::Shard;
use crate::node::shard::admission::needs_memory;
use crate::node::shard::head::Batch;
use crate::watch::Part;

/// After a batch of at least this many operations, the next waits `batch_delay` for more.
const GROUP_COMMIT_MIN_OPS: usize = 4;

/// The group's callbacks into its shard. Weak because the shard owns the group.
pub(crate) struct GroupOwner<E: Env>(pub(crate) Weak<Shard<E>>);

impl<E: Env> Owner for GroupOwner<E> {
    fn apply(&self, at: LogId, batch: Bytes) -> Result<bool, Error> {
        let shard = self.0.upgrade().ok_or(Error::Stopped)?;
        shard.committed(at, batch)
    }

    fn passed(&self, at: LogId) {
        if let Some(shard) = self.0.upgrade() {
            shard.upkeep.logged(at, shard.epoch.get(), None);
        }
    }

    fn node_term(&self) -> u64 {
        self.0
            .upgrade()
            .map_or(0, |shard| shard.context.status.term())
    }

    fn is_whole(&self) -> bool {
        let shard = self.0.upgrade();
        shard.is_some_and(|shard| shard.context.status.is_recovered())
    }

    fn needs_checkpoint(&self, member: u64) {
        if let Some(shard) = self.0.upgrade() {
            let message = PeerMessage::NeedsCheckpoint;
            shard.context.peers.send(member, message);
        }
    }

    fn send(&self, member: u64, message: LogMessage) {
        if let Some(shard) = self.0.upgrade() {
            let message = PeerMessage::Log(shard.id, message);
            shard.context.peers.send(member, message);
        }
    }

    fn is_congested(&self, member: u64) -> bool {
        let shard = self.0.upgrade();
        shard.is_some_and(|shard| shard.context.peers.is_congested(member))
    }

    fn has_far_member(&self) -> bool {
        let shard = self.0.upgrade();
        shard.is_some_and(|shard| shard.context.writes.rounds.has_far_member())
    }

    fn memory_share(&self) -> usize {
        let shard = self
            .0
            .upgrade()
            .filter(|it| !it.context.memory.is_overdrawn());
        shard.map_or(0, |shard| shard.staging.memory.queue_bytes() as usize)
    }

    fn is_quorum_full(&self) -> bool {
        let shard = self.0.upgrade();
        shard.is_some_and(|shard| shard.context.index_memory.refuses_puts())
    }

    fn fail(&self, error: Error) {
        let Some(shard) = self.0.upgrade() else {
            return;
        };
        if shard.context.stopped().is_none() {
            tracing::error!(group = shard.id.0, %error, "raft group failed");
            let error = shard.upkeep.failed().unwrap_or(error);
            shard.context.stop(&error);
        }
    }
}

impl<E: Env> Shard<E> {
    /// Adds a change without a revision to group 0's next batch.
    pub(crate) fn propose_meta(&self, after: i64, meta: Meta, done: oneshot::Sender<()>) {
        assert_eq!(
            self.id,
            ShardId(0),
            "only group 0 carries changes without a revision"
        );
        self.head.borrow_mut().meta(after, meta, Some(done));
    }

    /// Proposes batches one at a time. Writes that arrive meanwhile accumulate in the next.
    pub async fn propose(self: Rc<Self>) {
        let Some(group) = self.group() else { return };
        let mut was_large = false;
        loop {
            // The clients of a large batch are about to write again, so wait and share one log
            // write among them. A single client is never delayed.
            if was_large
                && !self.context.batch_delay.is_zero()
                && poll_fn(|cx| self.head.borrow_mut().poll_begun(cx)).await
            {
                E::sleep(self.context.batch_delay).await;
            }
            self.wait_for_round().await;
            let mut batch = match poll_fn(|cx| self.head.borrow_mut().poll_batch(cx)).await {
                Batch::Encoded(batch) => batch,
                Batch::Revoke(revision, sent) => {
                    let (mut batch, store) = (BatchWriter::new(), self.store.borrow());
                    let deletes = store.deletes(&sent.revoked);
                    batch.changes(revision, sent.part, sent.parts, deletes.iter());
                    batch
                }
            };
            was_large = batch.records() >= GROUP_COMMIT_MIN_OPS;
            counts::add(&self.context.counts.batches, 1);
            counts::add(&self.context.counts.batched, batch.records() as u64);
            batch.set_level(self.context.members().level());
            let batch = batch.finish(self.epoch.get());
            if self
                .lead
                .write(|term| group.propose(term, batch))
                .await
                .is_err()
            {
                // The staged changes are void and are dropped when the next epoch starts.
                counts::add(&self.context.counts.failed, 1);
            }
        }
    }

    async fn wait_for_round(&self) {
        poll_fn(|cx| self.head.borrow_mut().poll_begun(cx)).await;
        let (context, order, rounds) = (
            &self.context,
            &self.context.order,
            &self.context.writes.rounds,
        );
        while let Some(first) = { self.head.borrow().growing() }.filter(|_| order.is_open())
            && let unsettled = (order.settled(), order.last())
            && let Some(hold) =
                rounds.hold(first, unsettled, context.shards, context.clock.now_ns())
        {
            match hold.until {
                Some(revision) => {
                    if let Some(Err(_)) = within(hold.time, context.settler.settled(revision)).await
                    {
                        return;
                    }
                }
                None => E::sleep(hold.time).await,
            }
        }
    }

    /// Applies a committed batch. Returns false to defer it until the next
    /// [`Group::apply`](crate::group::Group::apply).
    ///
    /// # Errors
    /// The batch is malformed or needs a newer release.
    fn committed(self: &Rc<Self>, at: LogId, batch: Bytes) -> Result<bool, Error> {
        let group = self.id;
        let broken = |e: Broken| Error::Damaged(format!("group {group} entry {at}: {e}"));
        let reader = BatchReader::new(batch).map_err(broken)?;
        let (epoch, level) = (reader.epoch(), reader.level());
        if level > self.context.level {
            return Err(Error::outdated(level, self.context.level));
        }
        if epoch > self.epoch.get() {
            self.report_wait(ShardWait::Epoch(epoch));
            return Ok(false);
        }
        self.upkeep.note_level(at, level);
        if level > 0 {
            // The leader's cores learn of a downgrade one by one, so a batch may still have the old
            // level.
            self.context.data_level.raise(level);
        }
        if reader.is_fence() {
            if group == ShardId(0) {
                self.context.status.set_last_meta(at.index);
            }
            self.upkeep.logged(at, self.epoch.get(), None);
            return Ok(true);
        }
        if self.lead.has_staged(at) {
            self.show(reader.records(), at);
            return Ok(true);
        }
        self.follow(reader, at).map_err(broken)
    }

    /// Tells core 0 what the next entry waits for. Returns whether that is news.
    fn report_wait(&self, wait: ShardWait) -> bool {
        let is_new = self.waits_for.replace(wait) != wait;
        if is_new {
            let shard = self.id;
            self.context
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
                    self.context.status.set_last_meta(log_id.index);
                    self.context.settler.meta_committed(pending);
                }
                None => unreachable!("every record of a batch was staged"),
            }
        }
        let last = revisions.last().copied().max(after);
        self.upkeep.logged(log_id, self.epoch.get(), last);
        let order = &self.context.order;
        self.settle(events, revisions, |revision| {
            order.part_committed(*revision)
        });
    }

    /// Stages and publishes a committed batch that was not staged locally.
    fn follow(self: &Rc<Self>, mut reader: BatchReader, at: LogId) -> Result<bool, Broken> {
        let mut records = Vec::with_capacity(reader.records() as usize);
        while let Some(record) = reader.next_record()? {
            records.push(record);
        }
        let (floor, epoch) = self.floor.get();
        if reader.epoch() >= epoch && !self.has_room(&records) {
            return Ok(false);
        }
        let mut last = None;
        let (mut events, mut parts) = (Vec::new(), Vec::new());
        for record in records {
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
                    self.context
                        .settler
                        .meta_committed(PendingMeta { after, meta, done });
                    continue;
                }
                Record::Fence { .. } => continue,
            };
            // Skip records that are in the checkpoint or void (protocol.md, rule 10).
            if revision > floor && reader.epoch() >= epoch {
                last = last.max(Some(revision));
                events.extend(self.add_to_store(revision, count, &changes));
                parts.push((revision, count));
            }
        }
        self.upkeep.logged(at, self.epoch.get(), last);
        let order = &self.context.order;
        let count = |(revision, count): &(i64, u32)| order.part_followed(*revision, *count);
        self.settle(events, parts, count);
        Ok(true)
    }

    /// Whether the batch can be applied now. If not, schedules a retry.
    fn has_room(self: &Rc<Self>, records: &[Record]) -> bool {
        let (context, order) = (&self.context, &self.context.order);
        if context.index_memory.is_exhausted()
            && (!self.leads() || context.memory.is_overdrawn())
            && records.iter().any(has_puts)
        {
            // This member falls behind, and looks again at each poll.
            self.upkeep.entries_wait.set(true);
            return false;
        }
        let is_over = self.is_over_staging_limit();
        if is_over && !self.upkeep.takes_one.take() {
            self.upkeep.entries_wait.set(true);
            self.upkeep.wake();
            return false;
        }
        let first = records.iter().find_map(revision_of);
        let revision = match (first, records.iter().rev().find_map(revision_of)) {
            // What it has staged cannot be sealed until other shards have caught up.
            (Some(first), _) if is_over && first > order.settled() + 1 => first - 1,
            (_, Some(last)) if !order.is_near(last) => last - order.window() + 1,
            _ => return true,
        };
        let epoch = self.epoch.get();
        if self.report_wait(ShardWait::Revision { epoch, revision }) {
            let shard = self.clone();
            E::spawn(async move {
                shard.context.settler.wait_settled(revision).await;
                shard.apply();
            });
        }
        false
    }

    /// Records committed parts and releases the responses and events that settle as a result.
    fn settle<P>(&self, events: Vec<Part>, parts: Vec<P>, count: impl Fn(&P) -> bool) {
        self.context.settler.batch_committed();
        // Send the events before their revision can settle, so that a core that sees it settled is
        // sure to receive them.
        self.context.settler.send_events(events);
        let mut moved = false;
        for part in &parts {
            moved |= count(part);
        }
        if moved {
            self.context.settler.settle();
            self.context.settler.wake_other_cores();
        }
        self.note_staged();
    }

    /// Resumes applying entries once enough has been sealed. If sealing made no progress, applies
    /// one batch anyway, if the next revision to settle may need it.
    pub(crate) fn apply_waiting(&self, has_worked: bool) {
        if (!self.is_over_staging_limit() || !has_worked) && self.upkeep.entries_wait.take() {
            self.upkeep.takes_one.set(true);
            self.apply();
        }
    }

    /// Retries committed entries that were deferred.
    pub(crate) fn apply(&self) {
        if let Some(group) = self.group() {
            group.apply();
        }
    }

    /// Drops the void changes above `settled`. Called between epochs.
    pub(crate) fn drop_void(&self, settled: i64) {
        self.head.borrow_mut().clear();
        self.large.borrow_mut().clear();
        self.store.borrow_mut().index.drop_above(settled);
        self.upkeep.clamp(settled);
        self.account();
    }

    /// Passes over the remaining revisions of `epoch`, which lie above a gap that no log can fill.
    pub(crate) fn skip_void(&self, epoch: u64) {
        self.floor
            .update(|(settled, from)| (settled, from.max(epoch + 1)));
        self.apply();
    }

    /// Enters `epoch` once all shards have reached it. After `--force-new-cluster` it may begin
    /// below `settled`: the survivor's logs may complete a revision that its leader took for void.
    pub(crate) fn enter(&self, epoch: u64, settled: i64) {
        assert!(self.epoch.replace(epoch) < epoch, "epochs only rise");
        self.floor.update(|(_, from)| (settled, from));
        self.lead.enter_epoch();
        self.apply();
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

fn revision_of(record: &Record) -> Option<i64> {
    match record {
        Record::Changes { revision, .. }
        | Record::Large { revision, .. }
        | Record::Value { revision, .. } => Some(*revision),
        Record::Meta { .. } | Record::Fence { .. } => None,
    }
}
