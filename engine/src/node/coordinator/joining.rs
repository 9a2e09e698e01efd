//! Joining with a new data directory (protocol.md, rule 12). The member may have lost entries
//! and votes that the cluster relies on, so it queries its peers first:
//!
//! - If the cluster has not started, it participates immediately.
//! - Otherwise it stays silent until the others have committed a new entry in every log without
//!   it. It then follows, and votes once it has those entries.
//! - If it is known to have served before, it is rejected unless `--initial-cluster-state existing`
//!   confirms that the data loss is intended.
//!
//! With that flag it waits until a peer reports that the cluster has started: all reachable peers
//! may be empty too while the one with the data is down. A restored member does not wait, since
//! every member with its cluster id started from the same data.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;

use crate::env::Env;
use crate::env::raft_runtime::{Instant, within};
use crate::env::signal::Signal;
use crate::error::Error;
use crate::format::fault::Fault;
use crate::group::types::LogId;
use crate::node::coordinator::Coordinator;
use crate::node::markers;
use crate::node::message::{JoinReply, PeerMessage, Rejoin, WriteBarrier};

/// Interval between queries to the peers.
const ASK_EVERY: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Joining {
    /// The peers' replies to this member's query.
    replies: RefCell<BTreeMap<u64, JoinReply>>,
    /// The entries that this member needs before it votes, once the leader has named them.
    barriers: RefCell<Option<Vec<LogId>>>,
    admitted: Signal,
    /// On a leader, the last process of each member that has asked to be admitted, and the answer
    /// once there is one.
    admissions: RefCell<BTreeMap<u64, Admission>>,
}

type Admission = (u64, Option<Vec<LogId>>);

impl<E: Env> Coordinator<E> {
    /// Task that makes a member with a new data directory a full one.
    pub(super) async fn join_cluster(self: Rc<Self>) {
        if !self.context.status.is_recovered()
            && let Err(error) = self.join().await
        {
            // Nothing retries the join. If the node is already stopping, the original error is
            // kept.
            self.context.stop(&error);
        }
    }

    async fn join(&self) -> Result<(), Error> {
        let told = self.ask_whether_begun().await?;
        if told.values().any(|told| told.has_begun) {
            if told.values().any(|told| told.has_served) && !self.about.joins_existing {
                return Err(Error::Identity(format!(
                    "the data directory is empty, but member {:x} has served in cluster \
                     {:x} before; put its data back, or start it with \
                     --initial-cluster-state existing to copy the data from its peers",
                    self.about.member, self.about.cluster
                )));
            }
            tracing::info!("joining existing cluster; not voting until caught up");
            let barriers = self.ask_for_admission().await?;
            let logs = self.shards.all().zip(barriers);
            try_join_all(logs.map(|(shard, at)| self.shards.ask(shard, Rejoin(at)))).await?;
        }
        // Remove the marker before voting: from then on the cluster relies on this member's data.
        let unmarked = markers::unmark(&self.disk, markers::JOINING).await;
        unmarked.map_err(Fault::into_fatal)?;
        self.context.status.set_recovered();
        self.group.log().changed().notify();
        self.roster.changed.notify();
        Ok(())
    }

    async fn ask_whether_begun(&self) -> Result<BTreeMap<u64, JoinReply>, Error> {
        let waits = self.joins_empty() && !self.context.is_alone();
        let (began, mut is_warned) = (Instant::current(), false);
        loop {
            self.context.check_running()?;
            let others = self.send_to_others(&PeerMessage::AskBegun);
            E::sleep(ASK_EVERY).await;
            let mut told = self.joining.replies.borrow().clone();
            told.retain(|member, told| told.has_begun || others.contains(member));
            let quorum = others.len().div_ceil(2);
            let is_late = began.elapsed() > self.context.timing.election();
            let is_known = told.values().any(|told| told.has_begun);
            let is_enough = match waits {
                // The peers may be empty too, and together they would bootstrap the cluster again.
                true => is_known,
                false => {
                    told.len() >= others.len() || (told.len() >= quorum && (is_late || is_known))
                }
            };
            if is_enough {
                return Ok(told);
            }
            if waits && is_late && !std::mem::replace(&mut is_warned, true) {
                tracing::warn!(
                    cause = "--initial-cluster-state is existing, and no reachable peer has data",
                    remedy = "after a cluster ID mismatch, delete this member's empty data \
                              directory and start it again; otherwise start a member that has \
                              data, or restore from a snapshot",
                    "waiting for a member of the existing cluster"
                );
            }
        }
    }

    /// Returns the barriers that the leader has committed for this process.
    async fn ask_for_admission(&self) -> Result<Vec<LogId>, Error> {
        loop {
            self.context.check_running()?;
            self.send_to_others(&PeerMessage::AskAdmission { run: self.run });
            let barriers = || self.joining.barriers.borrow().clone();
            let admitted = self.joining.admitted.until(barriers);
            if let Some(barriers) = within(self.context.timing.heartbeat(), admitted).await {
                return Ok(barriers);
            }
        }
    }

    /// Commits a barrier in every log for the process `run` of `member`, which answers nothing
    /// meanwhile. No candidate that it voted for before losing its disk can win after that.
    pub(super) async fn admit(self: Rc<Self>, member: u64, run: u64) {
        let admissions = &self.joining.admissions;
        let known = admissions.borrow().get(&member).cloned();
        let barriers = match known.filter(|(known, _)| *known == run) {
            Some((_, barriers)) => barriers,
            None if self.context.order.is_open() => {
                admissions.borrow_mut().insert(member, (run, None));
                let barriers = self.shards.ask_all(|| WriteBarrier).await.ok();
                let mut admissions = admissions.borrow_mut();
                admissions.remove(&member);
                admissions.extend(barriers.clone().map(|it| (member, (run, Some(it)))));
                barriers
            }
            None => None,
        };
        if let Some(barriers) = barriers {
            let admission = PeerMessage::Admission { run, barriers };
            self.context.peers.send(member, admission);
        }
    }

    pub(super) fn on_admission(&self, run: u64, barriers: Vec<LogId>) {
        if run == self.run && barriers.len() == usize::from(self.context.shards) {
            self.joining.barriers.borrow_mut().get_or_insert(barriers);
            self.joining.admitted.notify();
        }
    }

    /// Whether this member has its data, or has been admitted to get it.
    pub(super) fn may_follow(&self) -> bool {
        self.context.status.is_recovered() || self.joining.barriers.borrow().is_some()
    }

    /// Whether this member was told to get its data from an existing cluster, not from a restore.
    pub(super) fn joins_empty(&self) -> bool {
        self.about.joins_existing && !self.group.is_restored()
    }

    /// Replies to a joining member with whether the cluster has started.
    pub(super) fn reply_to_join_query(&self, member: u64) {
        let members = self.membership().logged;
        let reply = JoinReply {
            has_begun: self.group.has_had_leader(),
            has_served: members.peers.get(&member).is_some_and(|it| it.has_served()),
        };
        self.context.peers.send(member, PeerMessage::Begun(reply));
    }

    /// Records a peer's reply to `AskBegun`.
    pub(super) fn on_join_reply(&self, member: u64, reply: JoinReply) {
        self.joining.replies.borrow_mut().insert(member, reply);
    }
}
