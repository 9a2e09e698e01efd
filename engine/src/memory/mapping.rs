//! The memory of one [segment](super::segments). The server maps it from the kernel. Tools, tests
//! and the simulator take it from the heap.

use std::ops::Range;
use std::ptr::NonNull;

use crate::env::DirectBuf;

/// Memory that goes back to where it came from when it is dropped.
///
/// # Safety
/// [`Self::start`] is aligned to 4 KiB, never changes, and is valid for reads and writes of the
/// length that was asked for, from any thread, until the mapping is dropped.
pub unsafe trait Mapping: Send {
    fn start(&mut self) -> NonNull<u8>;

    /// Says that the first `len` bytes are about to be in use.
    fn prepare(&mut self, _len: usize) {}

    /// Gives back the kernel's pages that lie wholly within `range`, and returns their bytes.
    ///
    /// # Safety
    /// `range` lies within the mapping, and nothing refers to its bytes.
    unsafe fn discard(&mut self, range: Range<usize>) -> usize;
}

pub(super) struct OnHeap(DirectBuf);

impl OnHeap {
    pub fn new(len: usize) -> Self {
        Self(DirectBuf::empty(len))
    }
}

// SAFETY: the buffer is aligned, has the capacity, and does not move with its owner.
unsafe impl Mapping for OnHeap {
    fn start(&mut self) -> NonNull<u8> {
        NonNull::new(self.0.as_mut_ptr()).expect("a buffer has an address")
    }

    /// The allocator goes on counting these bytes, so the segments need not.
    // SAFETY: it touches nothing.
    unsafe fn discard(&mut self, range: Range<usize>) -> usize {
        range.len()
    }
}
