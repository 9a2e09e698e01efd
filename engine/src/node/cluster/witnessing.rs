//! Core 0's care of the witness (formats.md, "Witness"). It writes the draft, tells the peers what
//! is durable, and stops a member that went back or whose history is not its cluster's
//! (protocol.md, rule 14).

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{select, try_join_all};

use crate::env::signal::Notify;
use crate::env::task::{spawn, within};
use crate::error::{Class, Error};
use crate::format::fault::Fault;
use crate::format::standing::Standing;
use crate::ids::{LaneId, MemberId};
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::markers;
use crate::node::cores::message::{PeerMessage, Urgency};
use crate::node::cores::shared::acquaintances::Refusal;
use crate::node::shard::lane::writer::LaneWriter;

/// The pause after a write. The cores add to the draft twice a second.
const PAUSE: Duration = Duration::from_millis(700);

pub(crate) struct Witnessing {
    local: Rc<LocalMember>,
    due: Notify,
    urgent: Notify,
    /// What the peers were last told.
    announced: RefCell<Standing>,
}

impl Witnessing {
    pub fn new(local: &Rc<LocalMember>) -> Self {
        Self {
            local: local.clone(),
            due: Notify::default(),
            urgent: Notify::default(),
            announced: RefCell::default(),
        }
    }

    pub fn run(self: &Rc<Self>) {
        spawn(self.clone().keep_writing());
        spawn(self.clone().follow_membership());
    }

    pub fn on_drafted(&self, urgency: Urgency) {
        match urgency {
            Urgency::Usual => self.due.notify(),
            Urgency::AtOnce => {
                // A disk that hangs must not keep a new epoch from the peers.
                self.announce();
                self.urgent.notify();
            }
        }
    }

    async fn keep_writing(self: Rc<Self>) {
        let context = &self.local.context;
        while context.stopped().is_none() {
            match self.write().await {
                Ok(()) => {}
                Err(fault) if fault.class() == Class::Retry => self.due.notify(),
                Err(fault) => return context.stop(&fault.into()),
            }
            if within(PAUSE, self.urgent.notified()).await.is_none() {
                select(pin!(self.due.notified()), pin!(self.urgent.notified())).await;
            }
        }
    }

    /// Task that acts on each committed membership, whose level and lineage may be new.
    async fn follow_membership(self: Rc<Self>) {
        let (local, context) = (&self.local, &self.local.context);
        let mut version = None;
        loop {
            let committed = || Some(local.membership().committed);
            let is_new = || committed().filter(|it| Some(it.version) != version);
            let members = local.group.log().changed().until(is_new).await;
            version = Some(members.version);
            let stays = |member| !members.removed.contains(&member);
            context.acquaintances.retain(stays);
            (context.witness.draft().witness.peers).retain(|it| stays(MemberId(it.member)));
            local.group.wait_secured().await;
            // A membership that is not durable here could be missing after a restart.
            context.acquaintances.set_lineage(members.lineage);
            self.on_drafted(Urgency::AtOnce);
        }
    }

    /// Writes the draft, and then tells the peers.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub async fn write(&self) -> Result<(), Fault> {
        let (local, context) = (&self.local, &self.local.context);
        local.shard.note_committed();
        context.note_settled();
        let written = context.witness.write(&local.disk).await;
        self.announce();
        written
    }

    /// Has the witness record this run and every lane. Call it before the member serves clients.
    ///
    /// # Errors
    /// The disk failed, or the node is stopping.
    pub async fn write_before_serving(&self) -> Result<(), Error> {
        let context = &self.local.context;
        let lanes = (0..context.layout.lanes()).map(LaneId);
        let note = |lane| LaneWriter::remote(context, lane).with(LaneWriter::note_end);
        try_join_all(lanes.map(note)).await?;
        match self.write().await {
            Err(fault) if fault.class() != Class::Retry => {
                context.stop(&fault.into());
                context.check_running()
            }
            // A member has to serve on a full disk.
            _ => Ok(()),
        }
    }

    pub fn announce(&self) {
        let standing = self.local.context.meetings().standing();
        if self.announced.replace(standing.clone()) != standing {
            self.local
                .send_to_others(&PeerMessage::Standing(Box::new(standing)));
        }
    }

    /// Handles the word of `peer` that the store of `process` went back.
    pub fn on_went_back(&self, peer: MemberId, process: u64) {
        let local = self.local.clone();
        if process != local.run || !local.context.acquaintances.withdraw() {
            return;
        }
        spawn(async move {
            // The next start may not reach that peer.
            if let Err(error) = markers::mark(&local.disk, markers::WENT_BACK).await {
                tracing::warn!(%error, "cannot record that this member went back");
            }
            let (name, advice) = (local.member_name(peer), markers::WENT_BACK_ADVICE);
            let why = format!("member {peer:x} ({name}) has connected: {advice}");
            local.context.stop(&Error::Damaged(why));
        });
    }

    /// Stops this member if the voters that may share its history, unlike `peer`, are no quorum.
    pub fn on_diverged(&self, peer: MemberId) {
        let context = &self.local.context;
        let is_kin = |id| context.acquaintances.refusal(id) != Some(Refusal::Diverged);
        if !context.members().has_majority(is_kin) {
            let name = self.local.member_name(peer);
            let evidence = format!("member {peer:x} ({name}) has another history");
            context.stop(&Error::diverged(&evidence));
        }
    }
}
