//! A shard's evaluated but uncommitted changes: batches waiting to be proposed, and the records to
//! publish when they commit. Used only by the shard.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use futures::channel::oneshot;

use crate::format::effects::{BatchWriter, Change, Meta, Put, change_bytes, put_bytes};
use crate::ids::{Revision, WriteId};
use crate::limits::{BATCH_BYTES_MAX, BATCH_OPS_MAX, PART_CHANGES_MAX, VALUE_PIECE_BYTES};
use crate::node::cores::message::PendingMeta;
use crate::node::cores::shared::writes::SentPart;
use crate::watch::Part;

/// Upper bound on the encoding overhead of one piece of a large value, in bytes.
const VALUE_PIECE_HEAD: usize = 64;

/// A part of several changes ends at this size, so that a small follower can take it.
const PART_BYTES: usize = BATCH_BYTES_MAX / 8;

const _: () = assert!(VALUE_PIECE_BYTES + 2 * VALUE_PIECE_HEAD <= BATCH_BYTES_MAX);

/// A staged record whose batch is being replicated.
#[derive(Debug)]
pub enum Staged {
    /// A part of a transaction.
    Part {
        revision: Revision,
        /// Events to deliver to watchers.
        events: Option<Part>,
    },
    /// A change without a revision.
    Meta(PendingMeta),
}

/// The head of one shard.
pub struct Head {
    /// A batch takes no further record beyond this size.
    bytes_max: usize,
    batches: VecDeque<Batch>,
    /// The changes in the last encoded one.
    last_changes: usize,
    staged: VecDeque<Staged>,
    proposer: Option<Waker>,
}

pub(crate) enum Batch {
    Encoded(BatchWriter),
    /// A part of a large delete, with its revision. It is encoded when its turn comes.
    Deletes(i64, SentPart),
}

impl Head {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            batches: VecDeque::new(),
            last_changes: 0,
            staged: VecDeque::new(),
            proposer: None,
        }
    }

    /// Adds one part of a transaction. A large put takes consecutive parts starting at `part`.
    pub fn part(
        &mut self,
        revision: i64,
        (part, parts): (u32, u32),
        write_id: Option<WriteId>,
        changes: &[Change],
        events: Option<Part>,
    ) {
        if let [change] = changes
            && let Some(put) = large(change)
        {
            return self.large(revision, (part, parts), write_id, change, put, events);
        }
        let bytes = changes.iter().map(change_bytes).sum();
        self.batch(bytes)
            .write_id(write_id)
            .changes(revision, part, parts, changes.iter());
        self.last_changes += changes.len();
        self.staged.push_back(Staged::Part {
            revision: Revision::new(revision, 0),
            events,
        });
        self.wake();
    }

    /// Attaches the events to the first part, so that they are sent before the last part can
    /// commit.
    fn large(
        &mut self,
        revision: i64,
        (part, parts): (u32, u32),
        write_id: Option<WriteId>,
        change: &Change,
        put: &Put,
        events: Option<Part>,
    ) {
        let staged = |events| Staged::Part {
            revision: Revision::new(revision, 0),
            events,
        };
        let key_bytes = change_bytes(change) - put.value.len();
        self.batch(key_bytes).write_id(write_id).large(
            revision,
            (part, parts),
            change,
            put.value.len() as u32,
        );
        self.staged.push_back(staged(events));
        for (part, piece) in (part + 1..).zip(put.value.chunks(VALUE_PIECE_BYTES)) {
            self.batch(piece.len() + VALUE_PIECE_HEAD)
                .value(revision, (part, parts), piece);
            self.staged.push_back(staged(None));
        }
        self.wake();
    }

    /// Adds one part of a large delete.
    pub(crate) fn deletes(&mut self, revision: i64, part: SentPart, events: Option<Part>) {
        self.batches.push_back(Batch::Deletes(revision, part));
        let revision = Revision::new(revision, 0);
        self.staged.push_back(Staged::Part { revision, events });
        self.wake();
    }

    /// Adds a change without a revision. `done` is signaled once it is applied.
    pub fn meta(
        &mut self,
        after: i64,
        meta: Meta,
        write_id: Option<WriteId>,
        done: Option<oneshot::Sender<()>>,
    ) {
        self.batch(meta.encoded_len())
            .write_id(write_id)
            .meta(after, &meta);
        let pending = PendingMeta { after, meta, done };
        self.staged.push_back(Staged::Meta(pending));
        self.wake();
    }

    /// The batch to write into: a new one when the last is full.
    fn batch(&mut self, bytes: usize) -> &mut BatchWriter {
        let full = |batch: &BatchWriter| {
            batch.len() + bytes > self.bytes_max
                || batch.records().max(self.last_changes) >= BATCH_OPS_MAX
        };
        if !matches!(self.batches.back(), Some(Batch::Encoded(it)) if it.is_empty() || !full(it)) {
            self.batches.push_back(Batch::Encoded(BatchWriter::new()));
            self.last_changes = 0;
        }
        match self.batches.back_mut() {
            Some(Batch::Encoded(last)) => last,
            _ => unreachable!("one was just added"),
        }
    }

    /// Ready once a batch exists.
    pub fn poll_begun(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.batches.is_empty() {
            self.proposer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// The first revision of the next batch, if that can still grow and has one.
    pub fn growing(&self) -> Option<i64> {
        let records = match self.batches.front() {
            Some(Batch::Encoded(only)) if self.batches.len() == 1 => only.records(),
            _ => return None,
        };
        self.staged
            .range(self.staged.len() - records..)
            .find_map(|staged| match staged {
                Staged::Part { revision, .. } => Some(revision.main),
                Staged::Meta(_) => None,
            })
    }

    /// The next batch to propose.
    pub(crate) fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Batch> {
        match self.batches.pop_front() {
            Some(batch) => Poll::Ready(batch),
            None => {
                self.proposer = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// The next part of a large delete, if `batch`, which has such parts, has room for it.
    pub(crate) fn more_deletes(&mut self, batch: &BatchWriter) -> Option<Batch> {
        let has_room =
            batch.records() * PART_CHANGES_MAX < BATCH_OPS_MAX && batch.len() < self.bytes_max / 8;
        self.batches
            .pop_front_if(|it| has_room && matches!(it, Batch::Deletes(..)))
    }

    /// Pops the oldest staged record, which corresponds to the next committed one.
    pub fn next_committed(&mut self) -> Option<Staged> {
        self.staged.pop_front()
    }

    /// Drops unproposed batches. Their staged records remain until [`Head::clear`].
    pub fn drop_batches(&mut self) {
        self.batches.clear();
    }

    /// Discards all uncommitted changes, canceling their `done` channels.
    pub fn clear(&mut self) {
        self.batches.clear();
        self.staged.clear();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.proposer.take() {
            waker.wake();
        }
    }
}

/// Returns the change's put if it is too large for one batch.
fn large(change: &Change) -> Option<&Put> {
    let put = change.put.as_ref()?;
    (change_bytes(change) > BATCH_BYTES_MAX).then_some(put)
}

/// How many parts a put takes.
pub fn parts_of_put(key_len: usize, value_len: usize) -> u32 {
    match put_bytes(key_len, value_len) > BATCH_BYTES_MAX {
        true => pieces(value_len) + 1,
        false => 1,
    }
}

fn pieces(value_len: usize) -> u32 {
    value_len.div_ceil(VALUE_PIECE_BYTES) as u32
}

/// A run of consecutive changes that are encoded together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Number of changes.
    pub changes: usize,
    /// Number of transaction parts: 1, except for a large put.
    pub parts: u32,
}

/// Splits `changes` into runs that each fit a batch, with an oversized change in a run of its own.
/// Assigning revisions afterwards does not affect the split.
pub fn cuts<'a>(changes: impl Iterator<Item = &'a Change>) -> Vec<Cut> {
    let mut cuts = Vec::with_capacity(1);
    let (mut cut, mut bytes) = (NONE, 0);
    for change in changes {
        let more = change_bytes(change);
        if cut.changes > 0 && (bytes + more > PART_BYTES || cut.changes >= PART_CHANGES_MAX) {
            cuts.push(cut);
            (cut, bytes) = (NONE, 0);
        }
        cut.changes += 1;
        cut.parts = large(change).map_or(1, |put| pieces(put.value.len()) + 1);
        bytes += more;
    }
    if cut.changes > 0 {
        cuts.push(cut);
    }
    cuts
}

const NONE: Cut = Cut {
    changes: 0,
    parts: 0,
};

#[cfg(test)]
mod tests;
