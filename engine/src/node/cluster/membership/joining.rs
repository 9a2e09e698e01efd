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

use crate::env::raft_runtime::Instant;
use crate::env::signal::Signal;
use crate::env::task::{sleep, within};
use crate::error::{Class, Error};
use crate::format::fault::Fault;
use crate::group::types::LogId;
use crate::ids::MemberId;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::markers;
use crate::node::cluster::membership::Roster;
use crate::node::cluster::witnessing::Witnessing;
use crate::node::cores::message::{JoinReply, PeerMessage};
use crate::node::cores::shared::acquaintances::reach_of;

/// Interval between queries to the peers.
const ASK_EVERY: Duration = Duration::from_millis(50);

pub(crate) struct Joining {
    local: Rc<LocalMember>,
    roster: Rc<Roster>,
    witnessing: Rc<Witnessing>,
    /// The peers' replies to this member's query.
    replies: RefCell<BTreeMap<MemberId, JoinReply>>,
    /// The entries that this member needs before it votes, once the leader has named them.
    barriers: RefCell<Option<Vec<LogId>>>,
    admitted: Signal,
}

impl Joining {
    pub fn new(local: &Rc<LocalMember>, roster: &Rc<Roster>, witnessing: &Rc<Witnessing>) -> Self {
        Self {
            local: local.clone(),
            roster: roster.clone(),
            witnessing: witnessing.clone(),
            replies: RefCell::default(),
            barriers: RefCell::default(),
            admitted: Signal::default(),
        }
    }

    /// Task that makes a member with a new data directory a full one.
    pub async fn run(self: Rc<Self>) {
        if !self.local.context.status.is_recovered()
            && let Err(error) = self.join().await
        {
            // Nothing retries the join. If the node is already stopping, the original error is
            // kept.
            self.local.context.stop(&error);
        }
    }

    async fn join(&self) -> Result<(), Error> {
        let told = self.ask_whether_begun().await?;
        if told.values().any(|told| told.has_begun) {
            if told.values().any(|told| told.has_served) && !self.local.about.joins_existing {
                return Err(Error::Identity(format!(
                    "the data directory is empty or newly restored, but member {:x} has served in \
                     cluster {:x} before; put its data back, or start it with \
                     --initial-cluster-state existing to copy the data from its peers; for a \
                     restore, stop and restore all members",
                    self.local.about.member, self.local.about.cluster
                )));
            }
            tracing::info!("joining existing cluster; not voting until caught up");
            let barriers = self.ask_for_admission().await?;
            let context = &self.local.context;
            (context.acquaintances).set_reaches(barriers.iter().copied().map(reach_of).collect());
            let logs = self.local.shards.ids().zip(barriers);
            let rejoin = |(id, at)| {
                self.local.shards.at(id).call(move |shard| async move {
                    shard.group.inbound.rejoin(at).await;
                    Ok(())
                })
            };
            try_join_all(logs.map(rejoin)).await?;
            // The peers may remember runs that this store lacks, so its record of them begins anew.
            context.witness.draft().witness.runs = None;
        }
        // The witness has the marker's word too, in case somebody deletes the marker.
        self.local.shard.note_committed();
        self.local.context.witness.draft().is_whole = true;
        if let Err(fault) = self.witnessing.write().await
            && (fault.class() == Class::Fatal || self.local.context.witness.level().await > 0)
        {
            return Err(fault.into_fatal());
        }
        // Remove the marker before voting: from then on the cluster relies on this member's data.
        let unmarked = markers::unmark(&self.local.disk, markers::JOINING).await;
        unmarked.map_err(Fault::into_fatal)?;
        self.roster.set_recovered();
        self.witnessing.announce();
        Ok(())
    }

    async fn ask_whether_begun(&self) -> Result<BTreeMap<MemberId, JoinReply>, Error> {
        let waits = self.local.joins_empty() && !self.local.context.is_alone();
        let (began, mut is_warned) = (Instant::current(), false);
        loop {
            self.local.context.check_running()?;
            let others = self.local.send_to_others(&PeerMessage::AskBegun);
            sleep(ASK_EVERY).await;
            let mut told = self.replies.borrow().clone();
            told.retain(|member, told| told.has_begun || others.contains(member));
            let quorum = others.len().div_ceil(2);
            let is_late = began.elapsed() > self.local.context.timing.election();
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
                    remedy = "after a cluster ID mismatch, move this member's data aside \
                              and start it again; otherwise start a member that has \
                              data, or restore from a snapshot",
                    "waiting for a member of the existing cluster"
                );
            }
        }
    }

    /// Returns the barriers that the leader has committed for this process.
    async fn ask_for_admission(&self) -> Result<Vec<LogId>, Error> {
        loop {
            self.local.context.check_running()?;
            self.local.send_to_others(&PeerMessage::AskAdmission {
                run: self.local.run,
            });
            let barriers = || self.barriers.borrow().clone();
            let admitted = self.admitted.until(barriers);
            if let Some(barriers) = within(self.local.context.timing.heartbeat(), admitted).await {
                return Ok(barriers);
            }
        }
    }

    pub fn on_admission(&self, run: u64, barriers: Vec<LogId>) {
        if run == self.local.run && barriers.len() == usize::from(self.local.context.shards) {
            self.barriers.borrow_mut().get_or_insert(barriers);
            self.admitted.notify();
        }
    }

    /// Whether this member has its data, or has been admitted to get it.
    pub fn may_follow(&self) -> bool {
        self.local.context.status.is_recovered() || self.barriers.borrow().is_some()
    }

    /// Replies to a joining member with whether the cluster has started.
    pub fn reply_to_query(&self, member: MemberId) {
        let members = self.local.membership().logged;
        let reply = JoinReply {
            has_begun: self.local.group.has_had_leader(),
            has_served: members.peers.get(&member).is_some_and(|it| it.has_served()),
        };
        self.local
            .context
            .peers
            .send(member, PeerMessage::Begun(reply));
    }

    /// Records a peer's reply to `AskBegun`.
    pub fn on_reply(&self, member: MemberId, reply: JoinReply) {
        self.replies.borrow_mut().insert(member, reply);
    }
}
