//! The log store behind openraft's storage traits.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};

use futures::{Stream, stream};
use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};

use super::log_store::LogStore;
use super::raft::{Ballot, RaftLogId, Types};
use super::types::Entry;

/// A message takes further entries while it is smaller than this.
pub(super) const MESSAGE_BYTES: usize = 256 << 10;

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for LogStore {
    /// openraft looks for ids and memberships with this, so no batch is read for it.
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let outline = self.entries().outline(&indexes(&range)).into_iter();
        Ok(outline
            .map(|it| self.cached(it.id.index).unwrap_or(it))
            .collect())
    }

    /// Feeds the state machine, which has no use for batches.
    async fn entries_stream<R: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> {
        let range = indexes(&range);
        self.wait_released(range.start).await;
        stream::iter(self.entries().outline(&range).into_iter().map(Ok))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Ballot>> {
        Ok(self.ballot())
    }

    /// Returns nothing if `start` was purged, since openraft would send later entries in its place.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut entries = self.read(start..end, MESSAGE_BYTES).await;
        if entries.first().is_some_and(|first| first.id.index != start) {
            entries.clear();
        }
        Ok(entries)
    }
}

/// A failure of the lane goes to the node, which stops. openraft is left waiting instead, so that
/// it can still hand over the leadership.
impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: self.purged().map(Into::into),
            last_log_id: self.last().map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, ballot: &Ballot) -> io::Result<()> {
        self.vote(*ballot).await;
        Ok(())
    }

    /// Stores nothing: a restarted member learns it from the leader.
    async fn save_committed(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        last.into_iter().for_each(|last| self.decide(last.into()));
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry>,
    {
        self.extend(entries, || flushed.io_completed(Ok(())));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        LogStore::truncate_after(self, last.map(Into::into));
        Ok(())
    }

    async fn purge(&mut self, last: RaftLogId) -> io::Result<()> {
        if self.purged() < Some(last.into()) {
            LogStore::purge(self, last.into());
        }
        Ok(())
    }
}
