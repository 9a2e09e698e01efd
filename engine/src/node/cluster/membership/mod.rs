//! The membership as this node knows it. Group 0's log is its only source; what peers say merely
//! tells this node whom to connect to. Each member publishes its own name and client URLs. The
//! leader's changes are in `reign/reconfigure.rs`.

pub(crate) mod joining;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;

use crate::env::raft_runtime::Instant;
use crate::env::signal::Signal;
use crate::env::task::{sleep, spawn};
use crate::error::Error;
use crate::group::types::{Members, Peer};
use crate::ids::MemberId;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cores::message::PeerMessage;
use crate::request::ChangeMembers;

/// Retry interval for publishing this member's attributes.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct Roster {
    local: Rc<LocalMember>,
    /// Signaled when anything here changes, and when this member has caught up.
    changed: Signal,
    /// The members at the time this one joined. It stays connected to them while it replays
    /// memberships from before their time.
    contacts: BTreeMap<MemberId, Peer>,
    /// The newest membership that a peer has sent.
    told: RefCell<Members>,
    /// The cores are being given another view.
    is_updating: Cell<bool>,
    /// When this node last led, or else when it started.
    busy_at: Cell<Instant>,
    /// This member's attributes are in the replicated log.
    is_published: Cell<bool>,
    /// The committed membership when changes were last logged.
    last_logged: RefCell<Option<Arc<Members>>>,
}

impl Roster {
    pub fn new(local: &Rc<LocalMember>, contacts: BTreeMap<MemberId, Peer>) -> Self {
        Self {
            local: local.clone(),
            changed: Signal::default(),
            contacts,
            told: RefCell::default(),
            is_updating: Cell::new(false),
            busy_at: Cell::new(Instant::current()),
            is_published: Cell::new(false),
            last_logged: RefCell::default(),
        }
    }

    /// `change` makes a change of the membership, if this member leads.
    pub fn run(
        self: &Rc<Self>,
        change: impl AsyncFn(ChangeMembers) -> Result<Members, Error> + 'static,
    ) {
        spawn(self.clone().update_cores());
        spawn(self.clone().publish_member(change));
        spawn(self.clone().look_for_members());
    }

    /// Records that this member has all the entries that others rely on it for.
    fn set_recovered(&self) {
        self.local.context.status.set_recovered();
        self.local.group.log().changed().notify();
        self.changed.notify();
    }

    /// What the cores should take for the members. Its removals are all committed, because a member
    /// exits when it hears of its own.
    fn view(&self) -> Members {
        let (membership, told) = (self.local.membership(), self.told.borrow());
        let view = match told.version > membership.logged.version {
            true => told.clone(),
            false => membership.reachable(),
        };
        match self.local.context.status.is_recovered() {
            true => view,
            false => view.with_peers(&self.contacts),
        }
    }

    /// Logs the changes committed since the last call. Those before this member is ready are
    /// replayed history and are skipped.
    fn log_committed_changes(&self) {
        let after = self.local.membership().committed;
        if let Some(before) = self.last_logged.replace(Some(after.clone()))
            && before.version != after.version
            && self.local.context.status.is_ready()
        {
            let completed = |members: &Members| members.clone().completed();
            log_changes(&completed(&before), &completed(&after));
        }
    }

    /// Logs the members that later changes start from. Call just before this member is ready.
    pub fn log_membership(&self) {
        self.log_committed_changes();
        if self.local.context.is_alone() {
            return;
        }
        let members = self.local.known_members();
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
    async fn update_cores(self: Rc<Self>) {
        let context = &self.local.context;
        let is_due = || {
            // A commit leaves the view unchanged if a peer has already sent that membership.
            self.log_committed_changes();
            Some(self.view()).filter(|view| *view != *context.members())
        };
        loop {
            let view = Arc::new(self.local.group.log().changed().until(is_due).await);
            if let Err(error) = view.check_level(context.level) {
                return context.stop(&error);
            }
            self.is_updating.set(true);
            let before = context.members();
            let gone = before.peers.keys().filter(|id| view.removed.contains(id));
            let gone: Vec<MemberId> = gone.copied().collect();
            gone.iter().for_each(|member| self.send_members(*member));
            if view.removed.contains(&self.local.about.member) {
                return context.stop(&Error::Removed);
            }
            if !gone.is_empty() {
                // Let the notice go out before the cores close the connections.
                sleep(context.timing.heartbeat()).await;
            }
            let (cores, sent) = (self.local.shards.cores(), view.clone());
            let updated = cores.with(|core| core.context.set_members(sent));
            if updated.await.is_err() {
                return;
            }
            self.is_updating.set(false);
            self.changed.notify();
        }
    }

    /// Waits until every core knows all of `members`.
    pub async fn wait_for_cores(&self, members: &Members) {
        let have_all = || {
            let known = self.local.context.members();
            let is_known = members.peers.keys().all(|id| known.peers.contains_key(id));
            // After a removal they lose a member, which cannot harm a quorum.
            let is_shrinking = known.peers.len() > members.peers.len();
            (is_known && (is_shrinking || !self.is_updating.get())).then_some(())
        };
        self.changed.until(have_all).await;
    }

    /// Waits until this member has caught up and its attributes are published. As in etcd, it
    /// serves clients only after that.
    pub async fn wait_published(&self) -> Result<(), Error> {
        let context = &self.local.context;
        let is_published = || self.is_published.get() || context.is_alone();
        let look = || (context.status.is_recovered() && is_published()).then_some(());
        select(pin!(self.changed.until(look)), pin!(context.wait_stopped())).await;
        context.check_running()
    }

    /// Task that publishes this member's attributes, retrying whenever the log does not match them.
    /// A sole member publishes only to record its level, which determines the releases that can
    /// read the log.
    async fn publish_member(
        self: Rc<Self>,
        change: impl AsyncFn(ChangeMembers) -> Result<Members, Error>,
    ) {
        let (context, about) = (&self.local.context, &self.local.about.peer);
        let own = || {
            self.local
                .membership()
                .committed
                .peers
                .get(&self.local.about.member)
                .cloned()
        };
        let is_leveled = || own().is_some_and(|own| own.level == context.level);
        // Catch up first: once the member has published, the cluster relies on its data.
        let is_due = || context.status.is_recovered() && (!context.is_alone() || !is_leveled());
        self.changed.until(|| is_due().then_some(())).await;
        let is_known =
            |own: &Peer| own.client_urls == about.client_urls && own.level == about.level;
        while context.stopped().is_none() {
            if own().as_ref().is_some_and(is_known) && !self.awaits_vote() {
                self.is_published.set(true);
                self.changed.notify();
                // The log may go on to supersede an entry that matches, so keep watching.
                let is_other = || own().filter(|own| !is_known(own)).map(drop);
                self.changed.until(is_other).await;
                continue;
            }
            let order = &context.order;
            if order.is_open() {
                let own = ChangeMembers::Describe(self.local.about.member, self.local.own_member());
                // The loop retries on failure.
                let _ = change(own).await;
            } else if let Some(leader) = context.status.leader() {
                let member = PeerMessage::Member(Box::new(self.local.own_member()));
                context.peers.send(leader, member);
            }
            sleep(PUBLISH_EVERY).await;
        }
    }

    /// Whether this member's promotion has begun but is not known to have ended. An operator who
    /// sees it serve may stop another member at once, and a core that still takes it for a learner
    /// would reject clients.
    fn awaits_vote(&self) -> bool {
        let own = self.local.about.member;
        !self.local.known_members().is_learner(own)
            && !self.local.context.members().is_full_voter(own)
    }

    /// Whether this node has long been without a leader.
    pub fn is_lost(&self) -> bool {
        let led_at = self.local.group.inbound.heard_at().unwrap_or_default();
        let silence = led_at.max(self.busy_at.get()).elapsed();
        silence >= 2 * self.local.context.timing.election() && !self.local.context.order.is_open()
    }

    /// Task that asks known peers for the membership while no heartbeats arrive. The current leader
    /// may be a member this node does not know.
    async fn look_for_members(self: Rc<Self>) {
        let context = &self.local.context;
        while context.stopped().is_none() {
            context.member_view.wait_for_others().await;
            sleep(2 * context.timing.election()).await;
            if context.order.is_open() {
                self.busy_at.set(Instant::current());
            } else if self.is_lost() {
                self.local.send_to_others(&PeerMessage::AskMembers);
            }
        }
    }

    pub fn send_members(&self, member: MemberId) {
        let message = PeerMessage::Members(Box::new(self.view()));
        self.local.context.peers.send(member, message);
    }

    /// See `Cluster::receive_introduction`.
    pub fn on_introduction(&self, members: Members) {
        let is_kin = match self
            .local
            .context
            .members()
            .lineage
            .max(self.local.membership().logged.lineage)
        {
            0 => self.local.joins_empty() && !self.local.context.status.is_recovered(),
            own => own == members.lineage,
        };
        if is_kin && self.is_lost() && members.peers.contains_key(&self.local.about.member) {
            self.on_members_received(members);
        }
    }

    /// Handles a membership received from a peer.
    pub fn on_members_received(&self, members: Members) {
        if members.removed.contains(&self.local.about.member) {
            return self.local.context.stop(&Error::Removed);
        }
        if members.version > self.told.borrow().version {
            self.told.replace(members);
            self.local.group.log().changed().notify();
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
