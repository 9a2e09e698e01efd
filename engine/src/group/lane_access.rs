//! What a group needs of its WAL lane, whichever core writes that.

use std::rc::Rc;

use crate::format::rope::Rope;
use crate::ids::LaneId;
use crate::wal::{Done, FrameHead, FrameLocation, Lsn, WalError};

/// Where a frame is in its lane.
pub type Place = (Lsn, FrameLocation);

/// Told the place of a frame that had none when it was put, at the latest just before it is done.
pub type OnPlaced = Rc<dyn Fn(FrameHead, Place)>;

/// A frame on its way to the lane.
pub struct Frame {
    pub head: FrameHead,
    pub payload: Rope,
    /// Called as for [`Lane::append`](crate::wal::Lane::append).
    pub done: Option<Done>,
}

/// One group's way to its lane.
pub trait LaneAccess {
    fn id(&self) -> LaneId;

    /// Appends a frame after all earlier ones, as soon as there is space. Returns its place if that
    /// is known at once.
    ///
    /// # Errors
    /// The lane has failed or stopped, or the frame is too large.
    fn put(&self, frame: Frame, on_placed: &OnPlaced) -> Result<Option<Place>, WalError>;

    /// Whether no frame has to wait for space.
    fn has_room(&self) -> bool;
}
