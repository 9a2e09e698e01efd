//! Cluster membership, replicated to every node through group 0's log. Each member publishes its
//! own name and client URLs. The leader's membership changes are in `reconfigure`.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;

use crate::env::Env;
use crate::error::Error;
use crate::group::types::{Members, Peer};
use crate::node::coordinator::state::Leadership;
use crate::node::core::Core;
use crate::node::message::{ChangeMembers, PeerMessage, ReadMembers, UpdateMembers};

/// Retry interval for publishing this member's attributes.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

impl<E: Env> Core<E> {
    /// Returns the locally known members, including this one.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn members(&self) -> Result<Members, Error> {
        self.ask_node(ReadMembers).await.map(|members| *members)
    }

    /// Linearizable form of [`Core::members`]: includes every change acknowledged before the call.
    ///
    /// # Errors
    /// The node is stopping, there is no leader, or the leader did not respond.
    pub async fn newest_members(&self) -> Result<Members, Error> {
        self.context.leader_revision::<E>().await?;
        self.members().await
    }

    /// Changes the membership or a member's attributes and returns the resulting members.
    ///
    /// # Errors
    /// This node is not the leader, the change is invalid, or it would leave the cluster without a
    /// healthy quorum.
    pub async fn change_members(&self, change: ChangeMembers) -> Result<Members, Error> {
        self.ask_node(change).await.map(|members| *members)
    }

    /// Core 0 only.
    pub(super) fn known_members(&self) -> Members {
        let about = self.about();
        let group = self.group_0();
        let members = group.map_or_else(Members::default, |group| group.members());
        // A decided change always takes effect, so report it as in force.
        let mut members = members.enforced();
        if let Some(own) = members.peers.get_mut(&about.member) {
            own.name.clone_from(&about.peer.name);
            own.client_urls.clone_from(&about.peer.client_urls);
            own.level = about.peer.level;
        }
        members
    }

    pub(super) fn own_member(&self) -> Peer {
        let own = self.known_members().peers.remove(&self.about().member);
        own.unwrap_or_default()
    }

    /// Waits until this member's attributes are published. As in etcd, it serves clients only after
    /// that.
    pub(super) async fn wait_published(&self) -> Result<(), Error> {
        let leadership = self.leadership()?;
        let look = || (leadership.is_published.get() || self.context.is_alone()).then_some(());
        let published = pin!(leadership.changed.until(look));
        select(published, pin!(self.context.wait_stopped())).await;
        self.context.check_running()
    }

    /// Core 0 task that publishes this member's attributes, retrying whenever the log does not
    /// match them. A sole member publishes only to record its level, which determines the releases
    /// that can read the log.
    pub(crate) async fn publish_member(self: Rc<Self>) {
        let context = &self.context;
        let is_leveled = || {
            let members = context.newest_members.borrow();
            let own = members.peers.get(&self.about().member);
            own.is_some_and(|own| own.level == context.level)
        };
        let is_due = || (!context.is_alone() || !is_leveled()).then_some(());
        context.members_changed.until(is_due).await;
        // Catch up first: once the member has published, the cluster relies on its data.
        while !context.order.is_whole() && context.stopped().is_none() {
            E::sleep(PUBLISH_EVERY).await;
        }
        let own = || {
            let members = self.group_0().map(|group| group.members());
            members.and_then(|mut members| members.peers.remove(&self.about().member))
        };
        while context.stopped().is_none() {
            let about = &self.about().peer;
            let is_known =
                |own: &Peer| own.client_urls == about.client_urls && own.level == about.level;
            if own().as_ref().is_some_and(is_known) && !self.awaits_vote() {
                if let Ok(leadership) = self.leadership() {
                    leadership.is_published.set(true);
                    leadership.changed.notify();
                }
                // During replay an old entry may match and then be superseded, so keep watching.
                let is_other = || own().filter(|own| !is_known(own)).map(drop);
                context.members_changed.until(is_other).await;
                continue;
            }
            let order = &context.order;
            if order.is_open() {
                let own = ChangeMembers::Describe(self.about().member, self.own_member());
                // The loop retries on failure.
                let _ = self.do_change_members(own).await;
            } else if order.leader() != 0 {
                let member = PeerMessage::Member(Box::new(self.own_member()));
                context.peers.send(order.leader(), member);
            }
            E::sleep(PUBLISH_EVERY).await;
        }
    }

    /// Whether this member's promotion is decided but not yet known to be in force. An operator who
    /// sees it serve may stop another member at once, and a core that still takes it for a learner
    /// would reject clients.
    fn awaits_vote(&self) -> bool {
        let own = self.about().member;
        let in_force = self.context.latest_members().raft_members();
        let is_known = in_force.has_voter(own) && !self.context.members().is_learner(own);
        !self.known_members().is_learner(own) && !is_known
    }

    /// Core 0 task that asks known peers for the membership while no heartbeats arrive. The current
    /// leader may be a member this node does not know.
    pub(crate) async fn look_for_members(self: Rc<Self>) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        let context = &self.context;
        let every = 2 * Duration::from_millis(context.timing.election_ms);
        while context.stopped().is_none() {
            let has_others = || (!context.is_alone()).then_some(());
            context.members_changed.until(has_others).await;
            E::sleep(every).await;
            let is_lost = !leadership.is_led.replace(false) && !context.order.is_open();
            leadership.is_lost.set(is_lost);
            if is_lost {
                for member in context.members().raft_members().beside(self.about().member) {
                    context.peers.send(member, PeerMessage::AskMembers);
                }
                self.admit_logged_members().await;
            }
        }
    }

    /// Makes the cores accept members that are in the log but not applied yet. One of them may
    /// lead, and applying may have to wait for its entries in another log.
    async fn admit_logged_members(&self) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        let (known, committed) = (
            self.context.members(),
            leadership.for_cores.borrow().clone(),
        );
        // The cores may be about to get the committed membership, which this must not undo.
        let is_newer = !committed.peers.is_empty() && committed.version >= known.version;
        let all = self.with_expected_peers(if is_newer { &committed } else { &known });
        if all.peers.keys().any(|id| !known.peers.contains_key(id)) {
            let all = Arc::new(all);
            // Fails only if the node is stopping.
            let _ = self.ask_cores(|| UpdateMembers(all.clone())).await;
        }
    }

    /// Handles attributes published by a peer. The latest report wins even if an earlier one is
    /// still being committed: the peer may have restarted with another release.
    pub(super) fn member_published(self: &Rc<Self>, member: u64, peer: Peer) {
        let is_known = self.known_members().peers.get(&member) == Some(&peer);
        let Ok(leadership) = self.leadership() else {
            return;
        };
        leadership.last_reported.borrow_mut().insert(member, peer);
        if !self.context.order.is_open() || is_known {
            return;
        }
        let core = self.clone();
        E::spawn(async move {
            let said = || {
                let leadership = core.leadership().ok()?;
                leadership.last_reported.borrow().get(&member).cloned()
            };
            while let Some(peer) = said() {
                // The peer retries on failure.
                let change = ChangeMembers::Describe(member, peer.clone());
                let _ = core.do_change_members(change).await;
                if said().as_ref() == Some(&peer) {
                    return;
                }
            }
        });
    }

    /// Propagates a committed membership change to all cores. Any node still connected to a removed
    /// member notifies it.
    pub(crate) fn members_committed(self: &Rc<Self>, members: Arc<Members>) {
        if let Err(error) = members.check_level(self.context.level) {
            return self.context.stop(&error);
        }
        let before = self.context.members();
        let gone = before.peers.keys().copied();
        let gone: Vec<u64> = gone.filter(|id| members.removed.contains(id)).collect();
        for member in &gone {
            self.send_members(*member, &members);
        }
        if members.removed.contains(&self.about().member) {
            return self.context.stop(&Error::Removed);
        }
        let Ok(leadership) = self.leadership() else {
            return;
        };
        if leadership.for_cores.borrow().version <= members.version {
            leadership.for_cores.replace(members);
        }
        E::spawn(self.clone().update_cores(!gone.is_empty()));
    }

    /// Sends the latest committed membership to all cores. If a member `has_left`, first gives its
    /// notification time to go out, since the cores close its connections.
    async fn update_cores(self: Rc<Self>, has_left: bool) {
        if has_left {
            E::sleep(Duration::from_millis(self.context.timing.heartbeat_ms)).await;
        }
        let Ok(leadership) = self.leadership() else {
            return;
        };
        let members = leadership.for_cores.borrow().clone();
        if self.context.members().version <= members.version {
            let members = Arc::new(self.with_expected_peers(&members));
            // Fails only if the node is stopping.
            let _ = self.ask_cores(|| UpdateMembers(members.clone())).await;
        }
    }

    /// Returns the committed members plus those being added. The cores must not return to
    /// single-member mode, or drop a member that a quorum may soon need.
    fn with_expected_peers(&self, members: &Members) -> Members {
        let all = members
            .clone()
            .with_peers(&self.context.latest_members().peers);
        match self.leadership() {
            Ok(it) if !self.context.order.is_whole() => all.with_peers(&it.contacts),
            Ok(it) => all.with_peers(&it.adding.borrow()),
            Err(_) => all,
        }
    }

    /// Tells `member` the voters in force. An uncommitted membership is sent only if it has newer
    /// voters, and without the removals that may be truncated.
    pub(super) fn inform(&self, member: u64) {
        let latest = self.context.latest_members();
        let members = match self.group_0().map(|group| group.members()) {
            Some(applied) if applied.version >= latest.version => applied,
            Some(applied) => Members::clone(&latest).without_removals_since(&applied),
            None => return,
        };
        self.send_members(member, &members);
    }

    fn send_members(&self, member: u64, members: &Members) {
        let message = PeerMessage::Members(Box::new(members.clone()));
        self.context.peers.send(member, message);
    }

    /// Whether this node has long been without a leader, so that all the members it knows may have
    /// been replaced. Always false except on core 0.
    pub fn wants_introductions(&self) -> bool {
        let is_lost = |it: &Leadership| it.is_lost.get() && !it.is_led.get();
        self.leadership().is_ok_and(is_lost) && !self.context.order.is_open()
    }

    /// Handles the membership of a caller that this node does not know as a member. It is believed
    /// only if it has this node's [`Members::lineage`], or if this node joins without any data.
    pub fn receive_introduction(self: &Rc<Self>, members: Members) {
        let is_kin = match self.context.latest_members().lineage {
            0 => self.joins_empty() && !self.context.order.is_whole(),
            own => own == members.lineage,
        };
        if is_kin && self.wants_introductions() && members.peers.contains_key(&self.about().member)
        {
            self.on_members_received(members);
        }
    }

    /// Handles a membership received from a peer.
    pub(super) fn on_members_received(self: &Rc<Self>, members: Members) {
        let newest = self.context.newest_members.borrow().version;
        if members.removed.contains(&self.about().member) {
            return self.context.stop(&Error::Removed);
        }
        if members.version > newest {
            self.context.learn_members(&members);
            self.members_committed(Arc::new(members));
            // An empty step makes the election pick up the new voters.
            self.elect(|_, _, _| ());
        }
    }
}
