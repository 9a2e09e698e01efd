//! What a shard's Raft group may ask of the node.

use std::rc::{Rc, Weak};
use std::time::Duration;

use crate::format::rope::Rope;
use crate::group::Owner;
use crate::group::message::LogMessage;
use crate::group::types::{LogId, Vote};
use crate::ids::{MemberId, ShardId};
use crate::memory::Pressure;
use crate::node::cores::message::{NodeEvent, PeerMessage};
use crate::node::shard::data::ShardData;
use crate::node::shard::{Applier, Error};

pub(super) struct GroupOwner {
    pub data: Rc<ShardData>,
    /// Weak, because the applier holds the group.
    pub applier: Weak<Applier>,
}

impl Owner for GroupOwner {
    fn apply(&self, at: LogId, batch: Rope) -> Result<bool, Error> {
        let applier = self.applier.upgrade().ok_or(Error::Stopped)?;
        applier.committed(at, batch)
    }

    fn passed(&self, at: LogId) {
        self.applier.upgrade().inspect(|it| it.passed(at));
    }

    fn voted(&self, vote: Vote) {
        if self.data.id == ShardId(0) {
            self.data.context.status.set_vote(vote);
        }
    }

    fn node_term(&self) -> u64 {
        self.data.context.status.vote_term()
    }

    fn backs(&self, member: MemberId) -> bool {
        self.data.context.status.voted_for() == member
    }

    fn is_whole(&self) -> bool {
        self.data.context.status.is_recovered()
    }

    fn note_round_trip(&self, member: MemberId, took: Duration) {
        // The other groups' heartbeats wait behind their entries.
        if self.data.id == ShardId(0) {
            let context = &self.data.context;
            (context.distances).note_round_trip(member, took, context.clock.now_ns());
        }
    }

    fn round_trip(&self, member: MemberId) -> Option<Duration> {
        self.data.context.distances.to_peer(member)
    }

    fn needs_checkpoint(&self, member: MemberId) {
        self.data.context.mailbox.report(NodeEvent::Outrun(member));
        let message = PeerMessage::NeedsCheckpoint;
        self.data.context.peers.send(member, message);
    }

    fn send(&self, member: MemberId, message: LogMessage) {
        if message.ends_senders_rest() {
            self.data.context.group_traffic.notify();
        }
        let message = PeerMessage::Log(self.data.id, message);
        self.data.context.peers.send(member, message);
    }

    fn is_congested(&self, member: MemberId) -> bool {
        self.data.context.peers.is_congested(member)
    }

    fn memory_share(&self) -> usize {
        match self.data.context.memory.pressure() {
            Pressure::Overdrawn => 0,
            _ => self.data.staging.memory_bytes_max() as usize,
        }
    }

    fn is_quorum_full(&self) -> bool {
        self.data.context.index_memory.refuses_puts()
    }

    fn fail(&self, error: Error) {
        let context = &self.data.context;
        if self.applier.strong_count() > 0 && context.stopped().is_none() {
            tracing::error!(group = self.data.id.0, %error, "raft group failed");
            context.stop(&self.data.failed().unwrap_or(error));
        }
    }
}
