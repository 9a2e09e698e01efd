//! openraft's state machine. It only records how far the log is committed, and so never blocks
//! openraft. The group passes the entries on to its shard, which may have to wait for other shards.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use futures::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{RaftSnapshotBuilder, StoredMembership};

use super::raft::{RaftLogId, Types};
use super::types::{LogId, Members};

/// An entry, and the membership as of that entry.
type Position = SnapshotMetaOf<Types>;

/// Clones share the state.
#[derive(Clone)]
pub struct Machine(Rc<Shared>);

struct Shared {
    committed: RefCell<Position>,
    /// What the node's durable checkpoint covers of this group's log. It is openraft's snapshot.
    checkpoint: RefCell<Position>,
    on_commit: Box<dyn Fn(&Machine)>,
}

fn position(last: Option<LogId>, members: Option<&Members>) -> Position {
    let last_log_id = last.map(Into::into);
    let stored = |members: &Members| StoredMembership::new(last_log_id, members.into());
    Position {
        last_log_id,
        last_membership: members.map(stored).unwrap_or_default(),
    }
}

impl Machine {
    /// Starts from a checkpoint that ends at `last`.
    pub fn new(
        last: Option<LogId>,
        members: Option<&Members>,
        on_commit: impl Fn(&Self) + 'static,
    ) -> Self {
        Self(Rc::new(Shared {
            committed: RefCell::new(position(last, members)),
            checkpoint: RefCell::new(position(last, members)),
            on_commit: Box::new(on_commit),
        }))
    }

    /// The last entry known to be committed.
    pub fn committed(&self) -> Option<LogId> {
        self.0.committed.borrow().last_log_id.map(Into::into)
    }

    /// Sets the members for a log that names none. openraft reads them when it starts.
    pub(super) fn assume(&self, members: &Members) {
        self.0.committed.borrow_mut().last_membership =
            position(None, Some(members)).last_membership;
    }

    /// Records a durable checkpoint that ends at `last`.
    pub(super) fn set_checkpoint(&self, last: LogId, members: Option<&Members>) {
        self.0.checkpoint.replace(position(Some(last), members));
    }

    /// Takes everything that is committed for a checkpoint, as openraft's test suite expects.
    #[cfg(any(test, feature = "testing"))]
    pub fn checkpoint_all(&self) {
        self.0.checkpoint.replace(self.0.committed.borrow().clone());
    }

    fn snapshot(&self) -> SnapshotOf<Types, ()> {
        Snapshot {
            meta: self.0.checkpoint.borrow().clone(),
            snapshot: (),
        }
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<RaftLogId>, StoredMembershipOf<Types>)> {
        let committed = self.0.committed.borrow();
        Ok((committed.last_log_id, committed.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut committed = self.0.committed.borrow_mut();
            let id = Some(entry.log_id());
            // After a restart of openraft, the former instance may have delivered it already.
            if id > committed.last_log_id {
                committed.last_log_id = id;
                if let Some(membership) = entry.get_membership() {
                    committed.last_membership = StoredMembership::new(id, membership);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        (self.0.on_commit)(self);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, position: &Position, (): ()) -> io::Result<()> {
        self.0.committed.replace(position.clone());
        self.0.checkpoint.replace(position.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(Some(self.snapshot()).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Ok(self.snapshot())
    }
}
