//! Serves this member's checkpoint to a lagging peer.

use std::cell::RefMut;
use std::rc::Rc;

use bytes::Bytes;

use crate::env::{Disk, DiskFile, Env, OpenMode};
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::checkpoints::Checkpoints;
use crate::node::install::{HELD, PART_BYTES};
use crate::node::message::{CheckpointFile, PeerMessage};
use crate::node::transfers::{Outcome, Transfers};

/// A peer's requests are remembered this far back, which covers all that it has in flight.
const REMEMBERED: u64 = 64;

impl<E: Env> Coordinator<E> {
    /// The transfers of this member's checkpoint to its peers. A peer that dies reports nothing, so
    /// its transfer fails after a silence of [`HELD`].
    pub(crate) fn checkpoint_sends(&self) -> RefMut<'_, Transfers> {
        let mut sends = self.sends.borrow_mut();
        let now = self.context.clock.now_ns();
        sends.fail_idle(now.saturating_sub(HELD.as_nanos() as u64));
        sends
    }

    /// Sends a peer one part of the current checkpoint, or an empty reply if `generation` is no
    /// longer current. The first part of the manifest is sent whatever its generation.
    pub(crate) fn send_checkpoint(
        self: &Rc<Self>,
        to: u64,
        token: u64,
        generation: u64,
        file: CheckpointFile,
        offset: u64,
    ) {
        let (context, now) = (&self.context, self.context.clock.now_ns());
        self.checkpoint_sends().note_activity(to, now);
        // The peer asks again if a checkpoint is being written or the link is slow.
        let mut requests = self.part_requests.borrow_mut();
        if let Some(is_sent) = requests.get(&(to, token)) {
            let reply = match is_sent {
                true => PeerMessage::CheckpointSent { token },
                false => PeerMessage::CheckpointBusy,
            };
            return context.peers.send(to, reply);
        }
        requests.retain(|(member, old), _| *member != to || old.abs_diff(token) < REMEMBERED);
        requests.insert((to, token), false);
        let (this, run) = (self.clone(), self.run);
        E::spawn(async move {
            let (generation, bytes) = this.read_checkpoint(generation, file, offset).await;
            this.part_requests.borrow_mut().insert((to, token), true);
            let part = PeerMessage::CheckpointPart {
                token,
                generation,
                run,
                bytes,
            };
            this.context.peers.send(to, part);
        });
    }

    /// Counts the outcome that a peer reports, and acknowledges a completed copy.
    pub(crate) fn end_send(&self, to: u64, token: u64, outcome: Outcome) {
        let now = self.context.clock.now_ns();
        self.checkpoint_sends().end(to, outcome, now);
        if outcome == Outcome::Copied {
            let empty = PeerMessage::CheckpointPart {
                token,
                generation: 0,
                run: 0,
                bytes: Bytes::new(),
            };
            self.context.peers.send(to, empty);
        }
    }

    /// Defers the next checkpoint, and with it the purge, for [`HELD`] from now.
    pub(crate) fn hold_checkpoint(&self, state: &mut Checkpoints) {
        state.held_until_ns = self.context.clock.now_ns() + HELD.as_nanos() as u64;
    }

    /// Writes a fresh checkpoint at the start of a transfer to minimize the log needed afterwards.
    /// Keeps the current one during another transfer.
    async fn renew_checkpoint(&self) {
        let now = self.context.clock.now_ns();
        let is_held = {
            let mut state = self.checkpoints.lock().await;
            let until = state.held_until_ns;
            self.hold_checkpoint(&mut state);
            until > now
        };
        if !is_held && let Err(error) = self.checkpoint_now().await {
            tracing::warn!(%error, "checkpoint failed; sending the previous one to the peer");
        }
    }

    async fn read_checkpoint(
        &self,
        wanted: u64,
        file: CheckpointFile,
        offset: u64,
    ) -> (u64, Bytes) {
        let begins = (file, offset) == (CheckpointFile::Manifest, 0);
        if begins {
            self.renew_checkpoint().await;
        }
        // Hold the lock: a concurrent checkpoint could delete these files.
        let mut state = self.checkpoints.lock().await;
        let in_force = state.in_force.unwrap_or(0);
        if in_force == 0 || (!begins && wanted != in_force) {
            return (0, Bytes::new());
        }
        self.hold_checkpoint(&mut state);
        let path = file.path(in_force);
        let read = async {
            let opened = self.disk.open(&path, OpenMode::READ).await?;
            opened.read(offset, PART_BYTES).await
        };
        match read.await {
            Ok(bytes) => (in_force, bytes),
            Err(error) => {
                tracing::warn!(path, %error, "failed to send checkpoint chunk");
                (0, Bytes::new())
            }
        }
    }
}
