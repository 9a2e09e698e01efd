//! What a lane shares with other cores: how much it can still take, and its bypass.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::bypass::Bypass;

/// Stands for a lane that can grow.
const UNLIMITED: u64 = u64::MAX;

/// Only the lane's core writes the two numbers, and only while the disk is full.
#[derive(Debug)]
#[repr(align(128))]
pub struct Room {
    left_bytes: AtomicU64,
    is_stalled: AtomicBool,
    pub(super) bypass: Bypass,
}

impl Default for Room {
    fn default() -> Self {
        Self {
            left_bytes: AtomicU64::new(UNLIMITED),
            is_stalled: AtomicBool::new(false),
            bypass: Bypass::default(),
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
