//! An ordered queue of one group's frames in front of its lane. It holds frames while the lane's
//! own queue is full or its next segment is not ready, so that neither fails the log. The log store
//! drains it by calling [`Outgoing::next`] from a separate task.
//!
//! A leader queues one batch at a time, plus a few votes and markers. A follower queues at most the
//! entries that its leader sends ahead of an acknowledgement.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use crate::env::Disk;
use crate::error::Class;
use crate::wal::{Done, FrameHead, FrameLocation, Lane, Lsn, WalError};

/// A [`Lane`] without its disk's type, which would otherwise spread to all of openraft.
pub trait AnyLane {
    fn has_room(&self, len: usize) -> Result<(), WalError>;
    fn wait_for_space(&self, len: usize) -> LocalBoxFuture<'_, Result<(), WalError>>;
    fn append(&self, head: FrameHead, payload: &[u8], done: Option<Done>) -> Appended;
    fn read(&self, place: FrameLocation) -> LocalBoxFuture<'_, Result<Bytes, WalError>>;
}

type Appended = Result<(Lsn, FrameLocation), WalError>;

impl<D: Disk> AnyLane for Lane<D> {
    fn has_room(&self, len: usize) -> Result<(), WalError> {
        Lane::has_room(self, len)
    }

    fn wait_for_space(&self, len: usize) -> LocalBoxFuture<'_, Result<(), WalError>> {
        Box::pin(Lane::wait_for_space(self, len))
    }

    fn append(&self, head: FrameHead, payload: &[u8], done: Option<Done>) -> Appended {
        Lane::append(self, head, &[payload], done)
    }

    fn read(&self, place: FrameLocation) -> LocalBoxFuture<'_, Result<Bytes, WalError>> {
        Box::pin(Lane::read(self, place))
    }
}

/// Frames waiting for space in the lane.
pub struct Outgoing {
    lane: Box<dyn AnyLane>,
    waiting: RefCell<VecDeque<Frame>>,
    /// Whether a task is draining the queue.
    draining: Cell<bool>,
}

struct Frame {
    head: FrameHead,
    payload: Bytes,
    done: Option<Done>,
}

/// The outcome of submitting a frame.
pub enum Put {
    /// Appended to the lane.
    Placed(Lsn, FrameLocation),
    /// Queued. The caller must start a task to drain the queue.
    Drain,
    /// Queued. A task is already draining the queue.
    Waits,
}

impl Outgoing {
    pub fn new(lane: Box<dyn AnyLane>) -> Self {
        Self {
            lane,
            waiting: RefCell::default(),
            draining: Cell::new(false),
        }
    }

    pub fn lane(&self) -> &dyn AnyLane {
        &*self.lane
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.borrow().is_empty()
    }

    /// Appends a frame to the lane, or queues it until there is space. `done` is called as for
    /// [`Lane::append`].
    ///
    /// # Errors
    /// The lane has failed or stopped, or the frame is too large.
    pub fn put(
        &self,
        head: FrameHead,
        payload: Bytes,
        done: Option<Done>,
    ) -> Result<Put, WalError> {
        let room = match self.is_empty() {
            true => self.lane.has_room(payload.len()),
            false => Err(WalError::Busy),
        };
        match room {
            Ok(()) => {
                let (lsn, place) = self.lane.append(head, &payload, done)?;
                Ok(Put::Placed(lsn, place))
            }
            Err(error) if error.class() == Class::Retry => {
                self.waiting.borrow_mut().push_back(Frame {
                    head,
                    payload,
                    done,
                });
                Ok(match self.draining.replace(true) {
                    true => Put::Waits,
                    false => Put::Drain,
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Waits for space and appends the first queued frame to the lane. Returns `None` if the queue
    /// is empty or the lane has failed. On failure, every queued callback gets the error.
    pub async fn next(&self) -> Option<(FrameHead, Lsn, FrameLocation)> {
        let len = match self.waiting.borrow().front() {
            Some(frame) => frame.payload.len(),
            None => {
                self.draining.set(false);
                return None;
            }
        };
        let room = self.lane.wait_for_space(len).await;
        let frame = self.waiting.borrow_mut().pop_front()?;
        let placed = match room {
            Ok(()) => self.lane.append(frame.head, &frame.payload, frame.done),
            Err(error) => {
                if let Some(done) = frame.done {
                    done(Err(error.clone()));
                }
                Err(error)
            }
        };
        match placed {
            Ok((lsn, place)) => Some((frame.head, lsn, place)),
            Err(error) => {
                self.fail(&error);
                None
            }
        }
    }

    fn fail(&self, error: &WalError) {
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        self.draining.set(false);
        for done in waiting.into_iter().filter_map(|frame| frame.done) {
            done(Err(error.clone()));
        }
    }
}
