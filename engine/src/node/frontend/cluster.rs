//! What the server asks a core about the cluster and this member's place in it.

use std::rc::Rc;

use crate::env::Disk;
use crate::error::Error;
use crate::group::types::{Members, Membership};
use crate::ids::{CoreId, MemberId};
use crate::node::cluster::markers;
use crate::node::cluster::reign::Reign;
use crate::node::cluster::services::Services;
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::ConfirmLeader;
use crate::node::cores::transfers::Transfers;
use crate::request::ChangeMembers;

/// Runs the membership requests of a core's clients and peers.
pub struct Cluster {
    context: Rc<CoreContext>,
    disk: Disk,
    /// On core 0 only.
    services: Option<Rc<Services>>,
}

impl Cluster {
    pub(super) fn new(
        context: Rc<CoreContext>,
        disk: Disk,
        services: Option<Rc<Services>>,
    ) -> Self {
        Self {
            context,
            disk,
            services,
        }
    }

    /// Returns the locally known members, including this one.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn members(&self) -> Result<Members, Error> {
        Services::remote(&self.context)
            .limited(0)
            .with(|it| it.local.known_members())
            .await
    }

    /// Linearizable form of [`Cluster::members`]: includes every change acknowledged before the
    /// call.
    ///
    /// # Errors
    /// The node is stopping, there is no leader, or the leader did not respond.
    pub async fn linearizable_members(&self) -> Result<Members, Error> {
        let mailbox = &self.context.mailbox;
        mailbox.ask_core(CoreId(0), ConfirmLeader(None)).await?;
        self.members().await
    }

    /// Changes the membership or a member's attributes and returns the resulting members.
    ///
    /// # Errors
    /// This node is not the leader, the change is invalid, or it would leave the cluster without a
    /// healthy quorum.
    pub async fn change_members(&self, change: ChangeMembers) -> Result<Members, Error> {
        Reign::remote(&self.context)
            .limited(0)
            .call(async move |reign| reign.reconfiguration.change(change).await)
            .await
    }

    /// Transfers leadership to `to`, or else to the member with the most complete logs.
    /// In-flight requests complete first; new requests wait for the next leader. The target has an
    /// election timeout for each step: catching up, storing the last entries, and taking over. `Ok`
    /// means that this node no longer leads; its successor may be another member, or not known yet.
    ///
    /// # Errors
    /// This node is not the leader, or it still is when the time is up.
    pub async fn hand_over(&self, to: Option<MemberId>) -> Result<(), Error> {
        let mut services = Services::remote(&self.context);
        // A member that stops hands over however many requests it has.
        if to.is_some() {
            services = services.limited(0);
        }
        // It may begin during the takeover, unlike other calls to the reign.
        services
            .call(async move |it| {
                let reign = it.leadership.reign().ok_or(Error::NoLeader)?;
                reign.transfer.to(to).await
            })
            .await
    }

    /// Waits until this node has caught up with the cluster and can serve clients. Call on core 0
    /// once every core is running.
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn catch_up(&self) -> Result<(), Error> {
        let services = self.services.as_ref().ok_or(Error::Stopped)?;
        services.catch_up().await
    }

    /// Reports that this core has no connection to `member`, and has just failed to open one. Only
    /// core 0 acts on it.
    pub fn report_unreachable(&self, member: MemberId) {
        if let Some(services) = &self.services {
            services.leadership.on_unreachable(member);
        }
    }

    /// Reports that the very process of `member` that was unreachable has a connection again.
    pub fn report_reachable(&self, member: MemberId) {
        if let Some(services) = &self.services {
            (services.local.group.inbound.vacancy).note_reachable(member);
        }
    }

    /// The membership in group 0's log. `None` except on core 0.
    pub fn membership(&self) -> Option<Membership> {
        self.services.as_deref().map(|it| it.local.membership())
    }

    /// Whether this member is alone by its flags, rather than by removals or by force.
    pub fn has_never_had_peers(&self) -> bool {
        let members = self.context.members();
        self.context.is_alone() && members.removed.is_empty() && !members.was_forced()
    }

    /// Whether this member is about to begin an empty cluster with others. False except on core 0.
    pub fn is_founding(&self) -> bool {
        let is_empty =
            |it: &Services| !it.local.group.has_had_leader() && !it.local.group.is_restored();
        let founds = |it: &Services| !it.local.about.joins_existing && is_empty(it);
        !self.context.status.is_recovered() && self.services.as_deref().is_some_and(founds)
    }

    /// Whether this member has an entry of any leader. False except on core 0.
    pub fn has_had_leader(&self) -> bool {
        let services = self.services.as_deref();
        services.is_some_and(|it| it.local.group.has_had_leader())
    }

    /// Whether this member was restored and has had no leader since. False except on core 0.
    pub fn is_newly_restored(&self) -> bool {
        let services = self.services.as_deref();
        services.is_some_and(|it| it.local.group.is_restored())
    }

    /// Whether [`Cluster::mark_restored`] was ever called for this data directory.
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

    /// Whether this node has long been without a leader, so that all the members it knows may have
    /// been replaced. Always false except on core 0.
    pub fn wants_introductions(&self) -> bool {
        self.services
            .as_deref()
            .is_some_and(|it| it.roster.is_lost())
    }

    /// Handles the membership of a caller that this node does not know as a member. It is believed
    /// only if it has this node's [`Members::lineage`], or if this node joins without any data.
    pub fn receive_introduction(&self, members: Members) {
        if let Some(services) = &self.services {
            services.roster.on_introduction(members);
        }
    }

    /// The transfers of this member's checkpoint to its peers. Empty except on core 0.
    pub fn checkpoints_sent(&self) -> Transfers {
        let services = self.services.as_ref();
        services
            .map(|it| it.sender.transfers().clone())
            .unwrap_or_default()
    }
}
