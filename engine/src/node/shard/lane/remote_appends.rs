//! Appends the frames of other cores' shards to this core's lane, and tells them when each is
//! durable.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use crate::group::lane_access::{Frame, LaneAccess, OnPlaced, Place};
use crate::group::outgoing::Outgoing;
use crate::ids::ShardId;
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::{Append, Appended, Message};
use crate::wal::{FailedWrite, Lane, WalError};

/// The other cores' shards that use a lane.
pub(crate) struct RemoteAppends {
    context: Rc<CoreContext>,
    lane: Lane,
    shards: RefCell<BTreeMap<ShardId, RemoteShard>>,
}

struct RemoteShard {
    outgoing: Outgoing,
    answers: Rc<Answers>,
    on_placed: OnPlaced,
}

/// Answers one shard.
struct Answers {
    context: Rc<CoreContext>,
    shard: ShardId,
    /// The places of the frames that are in the lane and not yet durable, in order.
    places: RefCell<VecDeque<Place>>,
    /// Why a frame failed. No later one may be written, or the log would have a gap.
    failed: RefCell<Option<WalError>>,
}

impl RemoteAppends {
    pub fn new(context: Rc<CoreContext>, lane: Lane) -> Self {
        let shards = RefCell::default();
        Self {
            context,
            lane,
            shards,
        }
    }

    pub fn append(&self, append: Append) {
        let Append {
            shard,
            token,
            head,
            payload,
        } = append;
        let mut shards = self.shards.borrow_mut();
        let remote = shards.entry(shard).or_insert_with(|| self.connect(shard));
        let answers = remote.answers.clone();
        let failed = answers.failed.borrow().clone();
        let frame = Frame {
            head,
            payload,
            done: Some(Box::new(move |written| answers.send(token, written))),
        };
        match failed.map_or_else(|| remote.outgoing.put(frame, &remote.on_placed), Err) {
            Ok(place) => remote.answers.places.borrow_mut().extend(place),
            Err(error) => remote.answers.send(token, Err(error)),
        }
    }

    /// Has the lane repeat the frame at `place`, which failed in the bypass.
    pub fn take_over(&self, shard: ShardId, token: usize, place: Place, write: FailedWrite) {
        let mut shards = self.shards.borrow_mut();
        let remote = shards.entry(shard).or_insert_with(|| self.connect(shard));
        let answers = remote.answers.clone();
        answers.places.borrow_mut().push_front(place);
        let done = Box::new(move |written| answers.send(token, written));
        self.lane.bypass().take_over(write, done);
    }

    fn connect(&self, shard: ShardId) -> RemoteShard {
        self.lane.bypass().allow();
        let answers = Rc::new(Answers {
            context: self.context.clone(),
            shard,
            places: RefCell::default(),
            failed: RefCell::default(),
        });
        RemoteShard {
            outgoing: Outgoing::new(self.lane.clone()),
            answers: answers.clone(),
            on_placed: Rc::new(move |_, place| answers.places.borrow_mut().push_back(place)),
        }
    }
}

impl Answers {
    fn send(&self, token: usize, written: Result<(), WalError>) {
        let place = written.and_then(|()| {
            let place = self.places.borrow_mut().pop_front();
            place.ok_or(WalError::Misuse("a frame is durable before it has a place"))
        });
        if let Err(error) = &place {
            self.failed.replace(Some(error.clone()));
        }
        let (shard, owner) = (self.shard, self.context.layout.owner(self.shard));
        let appended = Appended {
            shard,
            token,
            place,
        };
        self.context
            .mailbox
            .send(owner, Message::Appended(appended));
    }
}
