//! A shard's epoch, and its right to propose: from its fence until this node stops leading, in one
//! term of its group (protocol.md, rule 6).

use std::cell::Cell;
use std::pin::pin;

use futures::FutureExt;
use futures::future::select;

use crate::env::signal::Signal;
use crate::error::Error;
use crate::group::GroupError;
use crate::group::types::LogId;
use crate::ids::Epoch;

#[derive(Default)]
pub(crate) struct Lead {
    /// The term in which this node leads group 0, and so the cluster.
    reign: Cell<Option<u64>>,
    reign_changed: Signal,
    /// The term of this group in which it has applied its fence.
    term: Cell<Option<u64>>,
    /// The fence's term, kept until the epoch ends: entries of that term were staged here, and may
    /// commit after the leadership has ended.
    staged_in: Cell<Option<u64>>,
    /// The epoch of the entries which the shard applies now.
    epoch: Cell<Epoch>,
}

impl Lead {
    pub fn new(epoch: Epoch) -> Self {
        Self {
            epoch: Cell::new(epoch),
            ..Self::default()
        }
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch.get()
    }

    /// The term of group 0 in which this node leads the cluster, or is about to.
    pub fn reign(&self) -> Option<u64> {
        self.reign.get()
    }

    /// Runs `work` for as long as this node leads in `reign`. Nothing is written on behalf of an
    /// earlier one, although the term of the group may outlast it.
    pub(super) async fn during<T>(&self, reign: u64, work: impl Future<Output = T>) -> Option<T> {
        let has_ended = || (self.reign.get() != Some(reign)).then_some(None);
        let (ended, work) = (self.reign_changed.until(has_ended), work.map(Some));
        select(pin!(ended), pin!(work)).await.factor_first().0
    }

    /// Calls `write` with the group's term, if this node has applied its fence and still leads.
    pub async fn write<T, W>(&self, write: impl FnOnce(u64) -> W) -> Result<T, Error>
    where
        W: Future<Output = Result<T, GroupError>>,
    {
        let (reign, term) = self
            .reign
            .get()
            .zip(self.term.get())
            .ok_or(Error::NoLeader)?;
        let written = self.during(reign, write(term)).await;
        written.and_then(Result::ok).ok_or(Error::LeaderChanged)
    }

    /// The term of the group in which this node may propose.
    pub fn term(&self) -> Option<u64> {
        self.term.get()
    }

    /// Whether this node staged the changes of the entry `at`.
    pub fn has_staged(&self, at: LogId) -> bool {
        self.staged_in.get() == Some(at.term)
    }

    /// Records that the fence which this node wrote in `term` of the group is applied.
    pub(super) fn set_fenced(&self, term: u64) {
        let own = self.reign().map(Epoch::of_term);
        assert_eq!(own, Some(self.epoch()), "a leader writes in its own epoch");
        self.term.set(Some(term));
        self.staged_in.set(Some(term));
    }

    pub(super) fn enter_epoch(&self, epoch: Epoch) {
        assert!(self.epoch.replace(epoch) < epoch, "epochs only rise");
        self.term.set(None);
        self.staged_in.set(None);
    }

    pub(super) fn set_reign(&self, reign: Option<u64>) {
        self.reign.set(reign);
        self.term.set(None);
        self.reign_changed.notify();
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn shard_writes_from_its_fence_until_the_reign_ends() {
        let lead = Lead::new(Epoch::of_term(3));
        let write = || lead.write(|term| ready(Ok(term))).now_or_never();
        lead.set_reign(Some(3));
        assert_eq!(write(), Some(Err(Error::NoLeader)));
        lead.set_fenced(7);
        assert_eq!(write(), Some(Ok(7)));
        let mut open = pin!(lead.write::<(), _>(|_| pending()));
        assert_eq!(open.as_mut().now_or_never(), None);
        lead.set_reign(None);
        assert_eq!(open.now_or_never(), Some(Err(Error::LeaderChanged)));
        assert_eq!(write(), Some(Err(Error::NoLeader)));
    }

    #[test]
    fn entries_count_as_staged_after_the_reign_but_not_after_the_epoch() {
        let (lead, entry) = (Lead::new(Epoch::of_term(3)), LogId { term: 7, index: 1 });
        lead.set_reign(Some(3));
        lead.set_fenced(7);
        lead.set_reign(None);
        assert!(lead.has_staged(entry));
        lead.enter_epoch(Epoch::of_term(4));
        assert!(!lead.has_staged(entry));
    }
}
