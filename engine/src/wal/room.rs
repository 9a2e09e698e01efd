//! How much a lane can still take, for the cores that admit writes to it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// Stands for a lane that can grow.
const UNLIMITED: u64 = u64::MAX;

/// Written by the lane's core, and only while the disk is full. Read by any core.
#[derive(Debug)]
#[repr(align(128))]
pub struct Room {
    left_bytes: AtomicU64,
    is_stalled: AtomicBool,
}

impl Default for Room {
    fn default() -> Self {
        Self {
            left_bytes: AtomicU64::new(UNLIMITED),
            is_stalled: AtomicBool::new(false),
        }
    }
}

impl Room {
    /// What the existing segments still hold, if no other can be created.
    pub fn left_bytes(&self) -> Option<u64> {
        Some(self.left_bytes.load(SeqCst)).filter(|left| *left != UNLIMITED)
    }

    /// See [`Lane::is_stalled`](super::Lane::is_stalled).
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(SeqCst)
    }

    pub(super) fn set(&self, left_bytes: Option<u64>, is_stalled: bool) {
        if (self.left_bytes(), self.is_stalled()) != (left_bytes, is_stalled) {
            let left_bytes = left_bytes.unwrap_or(UNLIMITED);
            self.left_bytes.store(left_bytes, SeqCst);
            self.is_stalled.store(is_stalled, SeqCst);
        }
    }
}
