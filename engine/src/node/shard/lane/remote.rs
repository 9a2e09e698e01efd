//! A lane that another core owns. While that is idle, the shard writes a lone frame itself, through
//! the bypass. It mails all others, and learns a frame's place when it is durable.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use slab::Slab;

use super::writer::LaneWriter;
use crate::env::task::spawn;
use crate::group::lane_access::{Frame, LaneAccess, OnPlaced, Place};
use crate::ids::{LaneId, ShardId};
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::{Append, Appended, Message};
use crate::wal::{BypassWriter, Bypassed, Done, FrameHead, WalError};

pub(super) struct RemoteLane {
    pub context: Rc<CoreContext>,
    pub shard: ShardId,
    pub bypass: Rc<BypassWriter>,
    pub sent: Rc<Unanswered>,
    /// The shard's share of the lane's queue.
    pub sent_bytes_max: usize,
}

/// A shard's frames that are not durable yet.
#[derive(Default)]
pub(crate) struct Unanswered {
    by_token: RefCell<Slab<Sent>>,
    bytes: Cell<usize>,
    has_failed: Cell<bool>,
}

struct Sent {
    head: FrameHead,
    bytes: usize,
    on_placed: OnPlaced,
    done: Option<Done>,
}

impl Unanswered {
    fn are_all_durable(&self) -> bool {
        self.by_token.borrow().is_empty() && !self.has_failed.get()
    }

    fn add(&self, sent: Sent) -> usize {
        self.bytes.update(|bytes| bytes + sent.bytes);
        self.by_token.borrow_mut().insert(sent)
    }

    pub fn receive(&self, answer: Appended) {
        let sent = self.by_token.borrow_mut().remove(answer.token);
        self.bytes.update(|bytes| bytes - sent.bytes);
        self.has_failed
            .update(|before| before || answer.place.is_err());
        let written = answer.place.map(|place| (sent.on_placed)(sent.head, place));
        if let Some(done) = sent.done {
            done(written);
        }
    }
}

impl RemoteLane {
    /// Returns whether the bypass has taken the frame.
    fn try_bypass(&self, append: &Append) -> bool {
        let Some((lsn, location, write)) =
            self.bypass.append(append.head, &append.payload.slices())
        else {
            self.bypass.open_wanted().into_iter().for_each(spawn);
            return false;
        };
        let (shard, token, place) = (self.shard, append.token, (lsn, location));
        let (context, sent) = (self.context.clone(), self.sent.clone());
        spawn(async move {
            let owner = || LaneWriter::remote(&context, location.lane);
            match write.await {
                Bypassed::Durable => {}
                Bypassed::Awaited => owner().notify(|it| it.lane.bypass().resume()),
                Bypassed::Failed(write) => {
                    return owner()
                        .notify(move |it| it.remote_appends.take_over(shard, token, place, write));
                }
            }
            sent.receive(Appended {
                shard,
                token,
                place: Ok(place),
            });
        });
        true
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
        // It must not overtake one in the mail. A frame that nobody waits for is followed by more.
        let is_lone = self.sent.are_all_durable() && done.is_some();
        let token = self.sent.add(Sent {
            head,
            bytes: payload.len(),
            on_placed: on_placed.clone(),
            done,
        });
        let append = Append {
            shard: self.shard,
            token,
            head,
            payload,
        };
        if !(is_lone && self.context.stopped().is_none() && self.try_bypass(&append)) {
            let writer = self.context.layout.writer(self.id());
            self.context.mailbox.send(writer, Message::Append(append));
        }
        Ok(None)
    }

    fn has_room(&self) -> bool {
        let (sent, room) = (self.sent.bytes.get(), self.context.space.room_in(self.id()));
        sent <= self.sent_bytes_max && room.left_bytes().is_none_or(|left| sent as u64 <= left)
    }
}
