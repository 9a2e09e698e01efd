//! The membership as this node knows it. Group 0's log is its only source; what peers say merely
//! tells this node whom to connect to. Each member publishes its own name and client URLs. The
//! leader's changes are in `reconfigure`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use futures::lock::Mutex;

use crate::env::Env;
use crate::env::raft_runtime::Instant;
use crate::env::signal::Signal;
use crate::error::Error;
use crate::group::types::{Members, Membership, Peer};
use crate::node::coordinator::Coordinator;
use crate::node::message::{ChangeMembers, PeerMessage, UpdateMembers};

/// Retry interval for publishing this member's attributes.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Roster {
    /// Signaled when anything here changes, and when this member has caught up.
    pub changed: Signal,
    /// Serializes the leader's changes.
    pub changes: Mutex<()>,
    /// A term that this node leads, and the version that all groups have in it.
    pub completed: Cell<Option<(u64, u64)>>,
    /// The members at the time this one joined. It stays connected to them while it replays
    /// memberships from before their time.
    contacts: BTreeMap<u64, Peer>,
    /// The newest membership that a peer has sent.
    told: RefCell<Members>,
    /// The cores are being given another view.
    is_updating: Cell<bool>,
    /// When this node last led, or else when it started.
    busy_at: Cell<Instant>,
    /// The attributes each peer last published.
    last_reported: RefCell<BTreeMap<u64, Peer>>,
    /// This member's attributes are in the replicated log.
    is_published: Cell<bool>,
    /// The committed membership when changes were last logged.
    last_logged: RefCell<Option<Arc<Members>>>,
}

impl Roster {
    pub fn new(contacts: BTreeMap<u64, Peer>) -> Self {
        Self {
            contacts,
            busy_at: Cell::new(Instant::current()),
            ..Self::default()
        }
    }
}

impl<E: Env> Coordinator<E> {
    pub(crate) fn membership(&self) -> Membership {
        self.group
            .membership()
            .expect("group 0 starts with a membership")
    }

    /// The members as clients see them.
    pub(super) fn known_members(&self) -> Members {
        // A joint configuration that has committed always ends in the new one.
        let mut members = Members::clone(&self.membership().committed).completed();
        if let Some(own) = members.peers.get_mut(&self.about.member) {
            own.name.clone_from(&self.about.peer.name);
            own.client_urls.clone_from(&self.about.peer.client_urls);
            own.level = self.about.peer.level;
        }
        members
    }

    pub(super) fn own_member(&self) -> Peer {
        let own = self.known_members().peers.remove(&self.about.member);
        own.unwrap_or_default()
    }

    /// What the cores should take for the members. Its removals are all committed, because a member
    /// exits when it hears of its own.
    fn view(&self) -> Members {
        let (membership, told) = (self.membership(), self.roster.told.borrow());
        let view = match told.version > membership.logged.version {
            true => told.clone(),
            false => membership.reachable(),
        };
        match self.context.status.is_recovered() {
            true => view,
            false => view.with_peers(&self.roster.contacts),
        }
    }

    /// The name of `member`, or an empty string if it is not known.
    pub(super) fn member_name(&self, member: u64) -> String {
        if member == self.about.member {
            return self.about.peer.name.clone();
        }
        let members = self.context.members();
        let name = members.peers.get(&member).map(|peer| peer.name.clone());
        name.unwrap_or_default()
    }

    /// Logs the changes committed since the last call. Those before this member is ready are
    /// replayed history and are skipped.
    fn log_committed_changes(&self) {
        let after = self.membership().committed;
        if let Some(before) = self.roster.last_logged.replace(Some(after.clone()))
            && before.version != after.version
            && self.context.status.is_ready()
        {
            let completed = |members: &Members| members.clone().completed();
            log_changes(&completed(&before), &completed(&after));
        }
    }

    /// Logs the members that later changes start from. Call just before this member is ready.
    pub(super) fn log_membership(&self) {
        self.log_committed_changes();
        if self.context.is_alone() {
            return;
        }
        let members = self.known_members();
        for (id, peer) in &members.peers {
            tracing::info!(
                member = format!("{id:x}"),
                member_name = peer.name,
                peer_urls = peer.peer_urls.join(","),
                is_learner = members.is_learner(*id),
                "cluster member at startup"
            );
        }
    }

    /// Task that logs each change of the members, and passes each change of the view to all cores.
    pub(super) async fn update_cores(self: Rc<Self>) {
        let (context, roster) = (&self.context, &self.roster);
        let is_due = || {
            // A commit leaves the view unchanged if a peer has already sent that membership.
            self.log_committed_changes();
            Some(self.view()).filter(|view| *view != *context.members())
        };
        loop {
            let view = Arc::new(self.group.log().changed().until(is_due).await);
            if let Err(error) = view.check_level(context.level) {
                return context.stop(&error);
            }
            roster.is_updating.set(true);
            let before = context.members();
            let gone = before.peers.keys().filter(|id| view.removed.contains(id));
            let gone: Vec<u64> = gone.copied().collect();
            gone.iter().for_each(|member| self.send_members(*member));
            if view.removed.contains(&self.about.member) {
                return context.stop(&Error::Removed);
            }
            if !gone.is_empty() {
                // Let the notice go out before the cores close the connections.
                E::sleep(context.timing.heartbeat()).await;
            }
            let update = || UpdateMembers(view.clone());
            if self.shards.ask_cores(update).await.is_err() {
                return;
            }
            roster.is_updating.set(false);
            roster.changed.notify();
        }
    }

    /// Waits until every core knows all of `members`.
    pub(super) async fn wait_for_cores(&self, members: &Members) {
        let have_all = || {
            let known = self.context.members();
            let is_known = members.peers.keys().all(|id| known.peers.contains_key(id));
            // After a removal they lose a member, which cannot harm a quorum.
            let is_shrinking = known.peers.len() > members.peers.len();
            (is_known && (is_shrinking || !self.roster.is_updating.get())).then_some(())
        };
        self.roster.changed.until(have_all).await;
    }

    /// Waits until this member has caught up and its attributes are published. As in etcd, it
    /// serves clients only after that.
    pub(super) async fn wait_published(&self) -> Result<(), Error> {
        let (context, roster) = (&self.context, &self.roster);
        let is_published = || roster.is_published.get() || context.is_alone();
        let look = || (context.status.is_recovered() && is_published()).then_some(());
        select(
            pin!(roster.changed.until(look)),
            pin!(context.wait_stopped()),
        )
        .await;
        context.check_running()
    }

    /// Task that publishes this member's attributes, retrying whenever the log does not match them.
    /// A sole member publishes only to record its level, which determines the releases that can
    /// read the log.
    pub(super) async fn publish_member(self: Rc<Self>) {
        let (context, roster, about) = (&self.context, &self.roster, &self.about.peer);
        let own = || {
            self.membership()
                .committed
                .peers
                .get(&self.about.member)
                .cloned()
        };
        let is_leveled = || own().is_some_and(|own| own.level == context.level);
        // Catch up first: once the member has published, the cluster relies on its data.
        let is_due = || context.status.is_recovered() && (!context.is_alone() || !is_leveled());
        roster.changed.until(|| is_due().then_some(())).await;
        let is_known =
            |own: &Peer| own.client_urls == about.client_urls && own.level == about.level;
        while context.stopped().is_none() {
            if own().as_ref().is_some_and(is_known) && !self.awaits_vote() {
                roster.is_published.set(true);
                roster.changed.notify();
                // The log may go on to supersede an entry that matches, so keep watching.
                let is_other = || own().filter(|own| !is_known(own)).map(drop);
                roster.changed.until(is_other).await;
                continue;
            }
            let order = &context.order;
            if order.is_open() {
                let own = ChangeMembers::Describe(self.about.member, self.own_member());
                // The loop retries on failure.
                let _ = self.do_change_members(own).await;
            } else if context.status.leader() != 0 {
                let member = PeerMessage::Member(Box::new(self.own_member()));
                context.peers.send(context.status.leader(), member);
            }
            E::sleep(PUBLISH_EVERY).await;
        }
    }

    /// Whether this member's promotion has begun but is not known to have ended. An operator who
    /// sees it serve may stop another member at once, and a core that still takes it for a learner
    /// would reject clients.
    fn awaits_vote(&self) -> bool {
        let own = self.about.member;
        !self.known_members().is_learner(own) && !self.context.members().is_full_voter(own)
    }

    /// Whether this node has long been without a leader.
    pub(crate) fn is_lost(&self) -> bool {
        let led_at = self.group.heard_at().unwrap_or_default();
        let silence = led_at.max(self.roster.busy_at.get()).elapsed();
        silence >= 2 * self.context.timing.election() && !self.context.order.is_open()
    }

    /// Task that asks known peers for the membership while no heartbeats arrive. The current leader
    /// may be a member this node does not know.
    pub(super) async fn look_for_members(self: Rc<Self>) {
        let context = &self.context;
        while context.stopped().is_none() {
            let has_others = || (!context.is_alone()).then_some(());
            context.members_changed.until(has_others).await;
            E::sleep(2 * context.timing.election()).await;
            if context.order.is_open() {
                self.roster.busy_at.set(Instant::current());
            } else if self.is_lost() {
                self.send_to_others(&PeerMessage::AskMembers);
            }
        }
    }

    /// Sends `message` to every other member, and returns those.
    pub(super) fn send_to_others(&self, message: &PeerMessage) -> BTreeSet<u64> {
        let mut others: BTreeSet<u64> = self.context.members().peers.keys().copied().collect();
        others.remove(&self.about.member);
        for other in &others {
            self.context.peers.send(*other, message.clone());
        }
        others
    }

    /// Handles attributes published by a peer. The latest report wins even if an earlier one is
    /// still being committed: the peer may have restarted with another release.
    pub(super) fn member_published(self: &Rc<Self>, member: u64, peer: Peer) {
        let is_known = self.known_members().peers.get(&member) == Some(&peer);
        self.roster.last_reported.borrow_mut().insert(member, peer);
        if !self.context.order.is_open() || is_known {
            return;
        }
        let this = self.clone();
        E::spawn(async move {
            let said = || this.roster.last_reported.borrow().get(&member).cloned();
            while let Some(peer) = said() {
                // The peer retries on failure.
                let change = ChangeMembers::Describe(member, peer.clone());
                let _ = this.do_change_members(change).await;
                if said().as_ref() == Some(&peer) {
                    return;
                }
            }
        });
    }

    pub(super) fn send_members(&self, member: u64) {
        let message = PeerMessage::Members(Box::new(self.view()));
        self.context.peers.send(member, message);
    }

    /// See `Cluster::receive_introduction`.
    pub(crate) fn on_introduction(&self, members: Members) {
        let is_kin = match self
            .context
            .members()
            .lineage
            .max(self.membership().logged.lineage)
        {
            0 => self.joins_empty() && !self.context.status.is_recovered(),
            own => own == members.lineage,
        };
        if is_kin && self.is_lost() && members.peers.contains_key(&self.about.member) {
            self.on_members_received(members);
        }
    }

    /// Handles a membership received from a peer.
    pub(super) fn on_members_received(&self, members: Members) {
        if members.removed.contains(&self.about.member) {
            return self.context.stop(&Error::Removed);
        }
        if members.version > self.roster.told.borrow().version {
            self.roster.told.replace(members);
            self.group.log().changed().notify();
        }
    }
}

/// Logs what differs between two committed memberships, one line for each change of a member.
fn log_changes(before: &Members, after: &Members) {
    macro_rules! log_member {
        ($members:expr, $id:expr, $peer:expr, $message:literal) => {
            tracing::info!(
                member = format!("{:x}", $id),
                member_name = $peer.name,
                peer_urls = $peer.peer_urls.join(","),
                client_urls = $peer.client_urls.join(","),
                is_learner = $members.is_learner(*$id),
                $message
            )
        };
    }
    for (id, peer) in &before.peers {
        if !after.peers.contains_key(id) {
            log_member!(before, id, peer, "member removed");
        }
    }
    for (id, peer) in &after.peers {
        let Some(old) = before.peers.get(id) else {
            log_member!(after, id, peer, "member added");
            continue;
        };
        if before.is_learner(*id) && !after.is_learner(*id) {
            log_member!(after, id, peer, "member promoted");
        }
        if old.peer_urls != peer.peer_urls {
            log_member!(after, id, peer, "member peer URLs updated");
        }
        if old.name != peer.name || old.client_urls != peer.client_urls {
            log_member!(after, id, peer, "member name or client URLs updated");
        }
    }
}
