//! Serves this member's checkpoint to a lagging peer.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;

use crate::env::OpenMode;
use crate::env::activity::Activity;
use crate::env::task::spawn_as;
use crate::ids::MemberId;
use crate::mvcc::pages::cached_image;
use crate::node::cluster::checkpoints::Checkpoints;
use crate::node::cluster::checkpoints::renewal::{Renewal, Renewals};
use crate::node::cluster::install::{HELD, PART_BYTES};
use crate::node::cluster::local_member::LocalMember;
use crate::node::cores::message::{CheckpointFile, PeerMessage};
use crate::node::cores::transfers::{Outcome, Transfers};
use crate::node::shard::upkeep::verify;
use crate::node::shard::upkeep::verify::DIGEST_RATE;

/// A peer's requests are remembered this far back, which covers all that it has in flight.
const REMEMBERED: u64 = 64;

/// The disk is read this much at a time, and so many reads are kept.
const READ_BYTES: usize = 4 * PART_BYTES;
const READS_KEPT: usize = 4;

/// A checkpoint's generation, the path of one of its files, and an offset in that.
type Place = (u64, String, u64);

pub(crate) struct Sender {
    local: Rc<LocalMember>,
    checkpoints: Rc<Checkpoints>,
    /// Requests for parts, by member and token, and whether the part has been sent.
    part_requests: RefCell<BTreeMap<(MemberId, u64), bool>>,
    sends: RefCell<Transfers>,
    is_scrubbing: Cell<bool>,
    /// The last reads, whose other parts the peer is about to ask for.
    ahead: RefCell<VecDeque<(Place, Bytes)>>,
    renewals: RefCell<Renewals>,
}

impl Sender {
    pub fn new(local: &Rc<LocalMember>, checkpoints: &Rc<Checkpoints>) -> Self {
        Self {
            local: local.clone(),
            checkpoints: checkpoints.clone(),
            part_requests: RefCell::default(),
            sends: RefCell::default(),
            is_scrubbing: Cell::default(),
            ahead: RefCell::default(),
            renewals: RefCell::default(),
        }
    }

    /// The transfers of this member's checkpoint to its peers. A peer that dies reports nothing, so
    /// its transfer fails after a silence of [`HELD`].
    pub fn transfers(&self) -> RefMut<'_, Transfers> {
        let mut sends = self.sends.borrow_mut();
        let now = self.local.context.clock.now_ns();
        sends.fail_idle(now.saturating_sub(HELD.as_nanos() as u64));
        sends
    }

    /// Sends a peer one part of the current checkpoint, or an empty reply if `generation` is no
    /// longer current. The first part of the manifest is sent whatever its generation.
    pub fn send(
        self: &Rc<Self>,
        to: MemberId,
        token: u64,
        generation: u64,
        file: CheckpointFile,
        offset: u64,
    ) {
        let (context, now) = (&self.local.context, self.local.context.clock.now_ns());
        self.transfers().note_activity(to, now);
        self.checkpoints.is_copied.set(false);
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
        let (this, run) = (self.clone(), self.local.run);
        spawn_as(Activity::Copy, async move {
            let (generation, bytes) = this.read_checkpoint(generation, file, offset).await;
            this.part_requests.borrow_mut().insert((to, token), true);
            let part = PeerMessage::CheckpointPart {
                token,
                generation,
                run,
                bytes,
            };
            this.local.context.peers.send(to, part);
        });
    }

    /// Counts the outcome that a peer reports, and acknowledges a completed copy.
    pub fn end(&self, to: MemberId, token: u64, outcome: Outcome) {
        let now = self.local.context.clock.now_ns();
        self.transfers().end(to, outcome, now);
        self.ahead.take();
        self.renewals.borrow_mut().note(outcome);
        if outcome == Outcome::Copied {
            self.checkpoints.is_copied.set(true);
            let empty = PeerMessage::CheckpointPart {
                token,
                generation: 0,
                run: 0,
                bytes: Bytes::new(),
            };
            self.local.context.peers.send(to, empty);
        }
    }

    async fn renew_checkpoint(&self) {
        let now = self.local.context.clock.now_ns();
        let is_held = self.checkpoints.state.lock().await.hold(now);
        let context = &self.local.context;
        let (compacted, bytes) = (context.order.compacted(), context.index_memory.bytes());
        let renewal = self.renewals.borrow_mut().decide(is_held, compacted, bytes);
        let made = match renewal {
            Renewal::Keep => Ok(()),
            Renewal::Fresh => self.checkpoints.make().await,
            Renewal::Whole => self.checkpoints.make_whole().await,
        };
        if let Err(error) = made {
            self.renewals.take();
            tracing::warn!(%error, "checkpoint failed; sending the previous one to the peer");
        }
    }

    async fn read_checkpoint(
        self: &Rc<Self>,
        wanted: u64,
        file: CheckpointFile,
        offset: u64,
    ) -> (u64, Bytes) {
        let begins = (file, offset) == (CheckpointFile::Manifest, 0);
        if begins {
            self.renew_checkpoint().await;
        }
        // Hold the lock: a concurrent checkpoint could delete these files.
        let mut state = self.checkpoints.state.lock().await;
        let in_force = state.in_force.unwrap_or(0);
        if in_force == 0 || (!begins && wanted != in_force) {
            return (0, Bytes::new());
        }
        state.hold(self.local.context.clock.now_ns());
        let path = file.path(&state.shards);

        let read = self.read_part(file, (in_force, path.clone(), offset)).await;
        drop(state);
        // The peer must be done before the log that is held for it reaches its limit.
        let is_late = self.local.context.space.log_bytes() > self.local.limits.checkpoint_bytes;
        self.local.context.pace(is_late).await;
        match read {
            Ok(bytes) => (in_force, bytes),
            Err(error) => {
                tracing::warn!(path, %error, "failed to send checkpoint chunk");
                spawn_as(Activity::Check, self.clone().scrub(file));
                (0, Bytes::new())
            }
        }
    }

    /// Requests overtake each other, so the parts of one read may be asked for in any order.
    async fn read_part(&self, file: CheckpointFile, mut place: Place) -> std::io::Result<Bytes> {
        let (offset, skipped) = (
            place.2,
            place.2 as usize % READ_BYTES / PART_BYTES * PART_BYTES,
        );
        place.2 -= skipped as u64;
        let known = self.ahead.borrow().iter().find(|it| it.0 == place).cloned();
        let read = match known {
            Some((_, read)) => read,
            None if let Some(part) = self.cached_part(file, offset).await => return Ok(part),
            None => {
                let file = self.local.disk.open(&place.1, OpenMode::READ).await?;
                let read = file.read(place.2, READ_BYTES).await?;
                let mut ahead = self.ahead.borrow_mut();
                ahead.push_front((place, read.clone()));
                ahead.truncate(READS_KEPT);
                read
            }
        };
        Ok(read.slice(skipped.min(read.len())..read.len().min(skipped + PART_BYTES)))
    }

    async fn cached_part(&self, file: CheckpointFile, offset: u64) -> Option<Bytes> {
        let range = offset..offset.checked_add(PART_BYTES as u64)?;
        let pieces = match file {
            CheckpointFile::Pages(shard, file) if shard.0 < self.local.context.shards => self
                .local
                .shards
                .at(shard)
                .limited(0)
                .with(move |shard| cached_image(&shard.pages(), file, range))
                .await
                .ok()?,
            _ => return None,
        };
        (!pieces.is_empty()).then(|| pieces.concat().into())
    }

    /// Finds the damage in a file that could not be read, which starts its repair. The peer may
    /// have no other source, and asks again.
    async fn scrub(self: Rc<Self>, file: CheckpointFile) {
        if self.is_scrubbing.replace(true) {
            return;
        }
        let (rate, shards) = (DIGEST_RATE, &self.local.shards);
        match file {
            CheckpointFile::Index(shard) => self.checkpoints.scrub_index(shard, rate).await,
            CheckpointFile::Pages(shard, number) if shard.0 < self.local.context.shards => {
                let only = Some(number);
                // It fails only if the node stops.
                let _ = shards
                    .at(shard)
                    .call(async move |shard| verify::scrub(&shard, rate, only).await)
                    .await;
            }
            _ => {}
        }
        self.is_scrubbing.set(false);
    }
}
