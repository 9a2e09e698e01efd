//! The leader's write path: appends entries locally and replicates them.

use std::pin::pin;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use raft::Position;

use super::{Group, GroupError};
use crate::env::Env;
use crate::group::types::{Entry, LogId, Payload};
use crate::wal::{Done, WalError};

/// If the local disk lags a quorum's by this long, another member should lead. Well above the
/// latency spikes of a healthy disk, and half of etcd's election timeout.
const SLOW_DISK_AFTER: Duration = Duration::from_millis(500);

/// A pending write of an entry.
pub(super) struct Durable {
    pub(super) end: Position,
    pub(super) written: Written,
}

pub(super) type Written = oneshot::Receiver<Result<(), WalError>>;

impl<E: Env> Group<E> {
    /// Appends and replicates an entry. Resolves when the next one may be proposed: once this entry
    /// is durable locally, or the other members have committed it first.
    ///
    /// # Errors
    /// This node is not the leader, or the log cannot be written.
    pub async fn propose(&self, payload: Payload) -> Result<(), GroupError> {
        let (id, durable) = self.append(payload)?;
        if self.state.replica.borrow().progress().next().is_none() {
            self.wait_durable(durable).await;
            return Ok(());
        }
        let applied = self.wait_applied(id);
        let group = self.clone();
        let written = Box::pin(async move { group.wait_durable(durable).await });
        match select(written, applied).await {
            Either::Left(_) => {}
            // Run ahead of the local disk only while the lane has space.
            Either::Right((Ok(()), written)) if self.log.has_room() => {
                let owner = self.state.owner.clone();
                E::spawn(async move {
                    let late = pin!(E::sleep(SLOW_DISK_AFTER));
                    if let Either::Right((_, written)) = select(written, late).await {
                        owner.on_slow_disk();
                        written.await;
                    }
                });
            }
            Either::Right((_, written)) => written.await,
        }
        Ok(())
    }

    /// Like [`Group::propose`], but resolves when the entry has been applied locally.
    ///
    /// # Errors
    /// As for `propose`. Also fails if this node loses leadership first, in which case the entry
    /// may or may not be committed.
    pub async fn write(&self, payload: Payload) -> Result<(), GroupError> {
        let (id, durable) = self.append(payload)?;
        let applied = self.wait_applied(id);
        let group = self.clone();
        E::spawn(async move { group.wait_durable(durable).await });
        applied.await.map_err(|_| GroupError::NotLeading(self.id))
    }

    fn wait_applied(&self, id: LogId) -> oneshot::Receiver<()> {
        let (sender, applied) = oneshot::channel();
        self.state.waiters.borrow_mut().push_back((id, sender));
        applied
    }

    pub(super) fn append(&self, payload: Payload) -> Result<(LogId, Durable), GroupError> {
        // Check first: once an index is assigned, the entry must be written.
        let fits = self.log.fits(&payload);
        fits.map_err(|error| GroupError::Log(self.id, error))?;
        let end = self.state.replica.borrow_mut().propose();
        let end = end.ok_or(GroupError::NotLeading(self.id))?;
        let id = LogId {
            term: end.term,
            index: end.len - 1,
        };
        let written = self.append_to_log(Entry { id, payload })?;
        self.replicate();
        Ok((id, Durable { end, written }))
    }

    pub(super) fn append_to_log(&self, entry: Entry) -> Result<Written, GroupError> {
        if let Payload::Members(members) = &entry.payload {
            self.state.owner.members_logged(members);
        }
        let (sender, written) = oneshot::channel();
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        let appended = self.log.append(entry, done);
        appended.map_err(|error| GroupError::Log(self.id, error))?;
        Ok(written)
    }

    /// Waits until the log is durable through `entry`, then commits or acknowledges it.
    pub(super) async fn wait_durable(&self, entry: Durable) {
        match entry.written.await.unwrap_or(Err(WalError::Stopped)) {
            Ok(()) => {
                if self.state.replica.borrow_mut().flushed(entry.end) {
                    self.committed();
                }
                self.acknowledge();
            }
            Err(error) => self.fail(&GroupError::Log(self.id, error)),
        }
    }
}
