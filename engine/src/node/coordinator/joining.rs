//! Joining with a new data directory (docs/design.md, rule 12). The member may have lost entries
//! and votes that the cluster relies on, so it queries its peers first:
//!
//! - If the cluster has not started, it participates immediately.
//! - Otherwise it follows, but neither votes nor counts toward a quorum until it has everything
//!   that was committed when it joined.
//! - If it is known to have served before, it is rejected unless `--initial-cluster-state existing`
//!   confirms that the data loss is intended.
//!
//! With that flag it waits until a peer reports that the cluster has started: all reachable peers
//! may be empty too while the one with the data is down. A restored member does not wait, since
//! every member with its cluster id started from the same data.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::env::Env;
use crate::error::Error;
use crate::group::Group;
use crate::node::coordinator::state::Joining;
use crate::node::core::Core;
use crate::node::message::{JoinReply, PeerMessage};
use crate::node::startup::markers;

/// Interval between queries to the peers.
const ASK_EVERY: Duration = Duration::from_millis(50);

impl<E: Env> Core<E> {
    /// Determines whether this member may vote. Runs on core 0 before it participates in elections.
    pub(super) async fn join_cluster(self: &Rc<Self>) -> Result<(), Error> {
        let leadership = self.leadership()?;
        if leadership.joining.get() == Joining::Whole {
            return Ok(());
        }
        let waits = self.joins_empty() && !self.context.is_alone();
        let begun_ns = self.context.clock.now_ns();
        let patience = Duration::from_millis(self.context.timing.election_ms).as_nanos() as u64;
        let mut is_warned = false;
        let told = loop {
            self.context.check_running()?;
            // They may be replaced meanwhile.
            let mut others = self.context.members().peers.clone();
            others.remove(&self.about().member);
            for other in others.keys() {
                self.context.peers.send(*other, PeerMessage::AskBegun);
            }
            E::sleep(ASK_EVERY).await;
            let mut told = leadership.join_answers.borrow().clone();
            told.retain(|member, told| told.has_begun || others.contains_key(member));
            let quorum = others.len().div_ceil(2);
            let is_late = self.context.clock.now_ns() - begun_ns > patience;
            let is_known = told.values().any(|told| told.has_begun);
            let is_enough = match waits {
                // The peers may be empty too, and together they would bootstrap the cluster again.
                true => is_known,
                false => {
                    told.len() >= others.len() || (told.len() >= quorum && (is_late || is_known))
                }
            };
            if is_enough {
                break told;
            }
            if waits && is_late && !std::mem::replace(&mut is_warned, true) {
                tracing::warn!(
                    "no member that can be reached says that the cluster has begun: this one waits \
                     until one does, as --initial-cluster-state existing asks for"
                );
            }
        };
        self.decide_join_state(&told).await
    }

    /// Whether this member was told to get its data from an existing cluster, not from a restore.
    pub(super) fn joins_empty(&self) -> bool {
        self.about().joins_existing && !self.is_newly_restored()
    }

    async fn decide_join_state(&self, told: &BTreeMap<u64, JoinReply>) -> Result<(), Error> {
        let leadership = self.leadership()?;
        if !told.values().any(|told| told.has_begun) {
            return self.finish_joining().await;
        }
        if told.values().any(|told| told.has_served) && !self.about().joins_existing {
            let what = format!(
                "the data directory is new, and member {:x} has served in cluster {:x} before: the \
                 others count on what it had; put its data back, or start it with \
                 --initial-cluster-state existing to have it copy the data of the others",
                self.about().member,
                self.about().cluster
            );
            self.context.stop(&Error::Identity(what));
            return self.context.check_running();
        }
        tracing::info!("the cluster has begun: this member votes when it has caught up");
        // A single peer may lag behind this member's promotion, so all of them must agree.
        let agreeing = told.values().filter(|told| told.is_newcomer).count();
        let may_have_voted = agreeing + 1 < self.context.members().peers.len();
        if may_have_voted {
            // A vote cast before the data loss may still be in flight. Wait until no candidate can
            // count it.
            E::sleep(2 * Duration::from_millis(self.context.timing.election_ms)).await;
        }
        leadership.joining.set(Joining::Recovers);
        Ok(())
    }

    /// Whether this member is still missing entries that the cluster relies on.
    pub(super) fn recovers(&self) -> bool {
        let joining = self.leadership().map(|it| it.joining.get());
        joining.is_ok_and(|joining| joining == Joining::Recovers)
    }

    /// Marks this member as caught up and eligible to vote.
    pub(super) async fn finish_joining(&self) -> Result<(), Error> {
        let leadership = self.leadership()?;
        if leadership.joining.get() != Joining::Whole {
            // Remove the marker before voting: from then on the cluster relies on this member's
            // data.
            let unmarked = markers::unmark(&self.disk, markers::JOINING).await;
            unmarked.map_err(|error| Error::Storage(error.to_string()))?;
            leadership.joining.set(Joining::Whole);
            self.context.order.set_whole();
        }
        Ok(())
    }

    /// Whether this member is alone by its flags, rather than by removals or by force.
    pub fn has_never_had_peers(&self) -> bool {
        let members = self.context.members();
        self.context.is_alone() && members.removed.is_empty() && !members.was_forced()
    }

    /// Whether this member is about to begin an empty cluster with others. False except on core 0.
    pub fn is_founding(&self) -> bool {
        let is_empty = |group: Group<E>| !group.has_had_leader() && !group.is_restored();
        let is_new = !self.context.order.is_whole() && !self.about().joins_existing;
        is_new && self.group_0().is_some_and(is_empty)
    }

    /// Whether this member was restored and has had no leader since. False except on core 0.
    pub fn is_newly_restored(&self) -> bool {
        self.group_0().is_some_and(|group| group.is_restored())
    }

    /// Whether [`Core::mark_restored`] was ever called for this data directory.
    pub async fn was_restored(&self) -> bool {
        // An unreadable marker must not get the member stopped.
        let is_marked = markers::is_marked(&self.disk, markers::RESTORED).await;
        is_marked.unwrap_or(true)
    }

    /// Creates the marker [`markers::RESTORED`].
    pub async fn mark_restored(&self) {
        self.mark_or_warn(markers::RESTORED).await;
    }

    /// Creates the marker [`markers::SPLIT`].
    pub async fn mark_split(&self) {
        self.mark_or_warn(markers::SPLIT).await;
    }

    async fn mark_or_warn(&self, marker: &str) {
        if let Err(error) = markers::mark(&self.disk, marker).await {
            tracing::warn!(marker, %error, "cannot create a marker file");
        }
    }

    /// Whether to process an election message. A recovering member accepts only heartbeats.
    pub(super) fn accepts_election_message(&self, message: &raft::Message) -> bool {
        let joining = self.leadership().map(|it| it.joining.get());
        match joining.unwrap_or_default() {
            Joining::Whole => true,
            Joining::Asks => false,
            Joining::Recovers => matches!(message, raft::Message::Heartbeat { .. }),
        }
    }

    /// Replies to a joining member with whether the cluster has started.
    pub(super) fn reply_to_join_query(&self, member: u64) {
        let has_begun = self.group_0().is_some_and(|group| group.has_had_leader());
        let known = self.known_members().peers.remove(&member);
        let has_served = known.is_some_and(|known| known.has_served());
        let newest = self.context.latest_members();
        let is_voter = newest.voters.iter().any(|voters| voters.contains(&member));
        let reply = JoinReply {
            has_begun,
            has_served,
            is_newcomer: has_begun && !has_served && !is_voter,
        };
        self.context.peers.send(member, PeerMessage::Begun(reply));
    }

    /// Records a peer's reply to `AskBegun`.
    pub(super) fn on_join_reply(&self, member: u64, reply: JoinReply) {
        if let Ok(leadership) = self.leadership() {
            leadership.join_answers.borrow_mut().insert(member, reply);
        }
    }
}
