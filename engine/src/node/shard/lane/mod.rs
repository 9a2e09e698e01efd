//! A shard's side of its WAL lane. If another core writes the lane, the shard mails it each frame,
//! and learns the frame's place when it is durable. All shards of a lane so share its syncs.

mod remote_appends;
pub(crate) mod writer;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use slab::Slab;

use crate::env::Disk;
use crate::group::lane_access::{Frame, LaneAccess, OnPlaced, Place};
use crate::group::outgoing::Outgoing;
use crate::ids::{LaneId, ShardId};
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::{Append, Appended, Message};
use crate::wal::{Done, FrameHead, Lane, LaneOptions, Room, WalError};

/// When the log cannot allocate another segment, the last 1/N of the current one is reserved for
/// admitted writes and checkpoints.
const CHANGES_KEPT: u64 = 8;

/// Likewise, the last 1/N is reserved for deletes, revokes and compactions. Puts wait while less is
/// left.
const DELETES_KEPT: u64 = 2;

pub(crate) struct ShardLane {
    pub id: LaneId,
    pub room: Arc<Room>,
    pub segment_bytes: u64,
    pub access: Rc<dyn LaneAccess>,
    /// The same as `access`, if another core writes the lane.
    pub remote: Option<Rc<RemoteLane>>,
}

impl ShardLane {
    /// `own` is the lane that this core writes, if any.
    pub fn new<D: Disk>(
        context: &Rc<CoreContext>,
        shard: ShardId,
        own: Option<&Lane<D>>,
        options: LaneOptions,
    ) -> Self {
        let id = context.layout.lane(shard);
        let (access, remote): (Rc<dyn LaneAccess>, _) = match own {
            Some(lane) => (Rc::new(Outgoing::new(lane.clone())), None),
            None => {
                let remote = Rc::new(RemoteLane {
                    context: context.clone(),
                    shard,
                    sent: RefCell::default(),
                    sent_bytes: Cell::new(0),
                    sent_bytes_max: options.queue_bytes / usize::from(context.shards),
                });
                (remote.clone(), Some(remote))
            }
        };
        Self {
            id,
            room: context.space.room_in(id).clone(),
            segment_bytes: options.segment_bytes,
            access,
            remote,
        }
    }

    /// Whether the log cannot grow and only the space for admitted writes is left.
    pub fn is_exhausted(&self) -> bool {
        !self.has_left(CHANGES_KEPT)
    }

    /// Whether the log cannot grow and only the space reserved for deletes is left.
    pub fn is_short(&self) -> bool {
        !self.has_left(DELETES_KEPT)
    }

    /// Whether the log can grow or has more than `1 / part` of a segment left.
    fn has_left(&self, part: u64) -> bool {
        let left = self.room.left_bytes();
        left.is_none_or(|left| left > self.segment_bytes / part)
    }
}

/// A lane that another core writes.
pub(crate) struct RemoteLane {
    context: Rc<CoreContext>,
    shard: ShardId,
    /// The unanswered frames, by token.
    sent: RefCell<Slab<Sent>>,
    sent_bytes: Cell<usize>,
    /// The shard's share of the lane's queue.
    sent_bytes_max: usize,
}

struct Sent {
    head: FrameHead,
    bytes: usize,
    on_placed: OnPlaced,
    done: Option<Done>,
}

impl RemoteLane {
    pub fn receive(&self, answer: Appended) {
        let sent = self.sent.borrow_mut().remove(answer.token);
        self.sent_bytes.update(|bytes| bytes - sent.bytes);
        let written = answer.place.map(|place| (sent.on_placed)(sent.head, place));
        if let Some(done) = sent.done {
            done(written);
        }
    }
}

impl LaneAccess for RemoteLane {
    fn id(&self) -> LaneId {
        self.context.layout.lane(self.shard)
    }

    fn put(&self, frame: Frame, on_placed: &OnPlaced) -> Result<Option<Place>, WalError> {
        let Frame {
            head,
            payload,
            done,
        } = frame;
        let bytes = payload.len();
        self.sent_bytes.update(|sent| sent + bytes);
        let token = self.sent.borrow_mut().insert(Sent {
            head,
            bytes,
            on_placed: on_placed.clone(),
            done,
        });
        let append = Append {
            shard: self.shard,
            token,
            head,
            payload,
        };
        let writer = self.context.layout.writer(self.id());
        self.context.mailbox.send(writer, Message::Append(append));
        Ok(None)
    }

    fn has_room(&self) -> bool {
        let (sent, room) = (self.sent_bytes.get(), self.context.space.room_in(self.id()));
        sent <= self.sent_bytes_max && room.left_bytes().is_none_or(|left| sent as u64 <= left)
    }
}
