//! An ordered queue of one group's frames in front of a lane, on the lane's core. It holds frames
//! while the lane's own queue is full or its next segment is not ready, so that neither fails the
//! log.
//!
//! A leader queues one batch at a time, plus a few votes and markers. A follower queues at most the
//! entries that its leader sends ahead of an acknowledgement.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::lane_access::{Frame, LaneAccess, OnPlaced, Place};
use crate::env::task::spawn;
use crate::error::Class;
use crate::ids::LaneId;
use crate::wal::{Lane, WalError};

/// Frames that wait for space in the lane. A task appends them for as long as there are any.
type Waiting = Rc<RefCell<VecDeque<Frame>>>;

pub struct Outgoing {
    lane: Lane,
    waiting: Waiting,
}

impl Outgoing {
    pub fn new(lane: Lane) -> Self {
        let waiting = Rc::default();
        Self { lane, waiting }
    }
}

impl LaneAccess for Outgoing {
    fn id(&self) -> LaneId {
        LaneId(self.lane.end().lane)
    }

    fn put(&self, frame: Frame, on_placed: &OnPlaced) -> Result<Option<Place>, WalError> {
        if self.has_room() {
            match self.lane.has_room(frame.payload.len()) {
                Ok(()) => return append(&self.lane, frame).map(Some),
                Err(error) if error.class() != Class::Retry => return Err(error),
                Err(_) => spawn(drain(
                    self.lane.clone(),
                    self.waiting.clone(),
                    on_placed.clone(),
                )),
            }
        }
        self.waiting.borrow_mut().push_back(frame);
        Ok(None)
    }

    fn has_room(&self) -> bool {
        self.waiting.borrow().is_empty()
    }
}

fn append(lane: &Lane, frame: Frame) -> Result<Place, WalError> {
    lane.append(frame.head, &frame.payload.slices(), frame.done)
}

/// Appends the waiting frames as space allows. If the lane fails, their callbacks get the error.
async fn drain(lane: Lane, waiting: Waiting, on_placed: OnPlaced) {
    let first_len = || waiting.borrow().front().map(|frame| frame.payload.len());
    while let Some(len) = first_len() {
        let placed = lane.wait_for_space(len).await.and_then(|()| {
            let frame = waiting.borrow_mut().pop_front().ok_or(WalError::Stopped)?;
            Ok((frame.head, append(&lane, frame)?))
        });
        match placed {
            Ok((head, place)) => on_placed(head, place),
            Err(error) => {
                let dones = waiting.take().into_iter().filter_map(|frame| frame.done);
                return dones.for_each(|done| done(Err(error.clone())));
            }
        }
    }
}
