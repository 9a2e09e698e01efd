//! Lets another core write a frame to an idle lane, which saves waking the lane's core twice.
//!
//! A lane with nothing to write *opens* its bypass, by leaving its end there. Another core may then
//! move the end past one frame, and write that. The lane *closes* the bypass before it queues a
//! frame itself, and writes nothing until the other core's write has ended. So the disk sees what
//! it would from one writer: one round at a time, in order.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::WalError;
use crate::format::frame::FramePosition;

/// Where the next frame goes.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub next: FramePosition,
    /// In the segment's file.
    pub offset: u64,
}

/// What the lane needs to repeat a write.
#[derive(Debug)]
pub struct FailedWrite {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) blocks: Vec<u8>,
    pub(super) error: WalError,
}

/// Shared by the cores that use one lane.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Bypass(Mutex<Gate>);

#[derive(Debug, Default)]
struct Gate {
    /// `None` while the bypass is closed.
    end: Option<End>,
    /// The frame before the end is not durable yet.
    is_writing: bool,
    /// The lane's newest segment.
    segment: u64,
}

impl Bypass {
    fn lock(&self) -> MutexGuard<'_, Gate> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn segment(&self) -> u64 {
        self.lock().segment
    }

    pub(super) fn set_segment(&self, segment: u64) {
        self.lock().segment = segment;
    }

    /// All frames before `end` must be durable.
    pub(super) fn open(&self, end: End) {
        *self.lock() = Gate {
            end: Some(end),
            is_writing: false,
            segment: end.next.segment,
        };
    }

    /// The end of the open bypass, and whether the frame before it is still being written.
    pub(super) fn look(&self, closes: bool) -> (End, bool) {
        let mut gate = self.lock();
        let end = gate.end.expect("only the lane closes its bypass");
        gate.end.take_if(|_| closes);
        (end, gate.is_writing)
    }

    /// If the lane is idle, lets `place` move its end past one frame, which the caller must write.
    /// It does not wait for a core that does the same.
    pub(super) fn begin_write<T>(&self, place: impl FnOnce(&mut End) -> Option<T>) -> Option<T> {
        let mut gate = self.0.try_lock().ok().filter(|gate| !gate.is_writing)?;
        let placed = place(gate.end.as_mut()?)?;
        gate.is_writing = true;
        Some(placed)
    }

    /// Records that the frame is durable. Returns whether the lane waits to be told.
    pub(super) fn end_write(&self) -> bool {
        let mut gate = self.lock();
        assert!(std::mem::take(&mut gate.is_writing), "a write ends once");
        gate.end.is_none()
    }
}
