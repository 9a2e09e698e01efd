//! The small blocks that an executor has just freed, for its next allocations. mimalloc hands out
//! the blocks of a page in turn, so under load each has left the CPU's cache, and reading the link
//! to the next one stalls. These are still in the cache, and their list is not stored in them.
//!
//! Measured alone, on three members with 1,152 calls in flight, the spares save 2 to 4% of the CPU
//! of a put, a get and a swap.

use std::cell::Cell;
use std::ptr::{NonNull, null_mut};

use libmimalloc_sys::mi_free;

/// The sizes that are kept. The classes are mimalloc's, so rounding up to one wastes nothing.
const BYTES_MIN: usize = 9;
const BYTES_MAX: usize = 4096;
const CLASSES: usize = 28;

/// The blocks of a class: the calls that one round of commits ends.
const BLOCKS_MAX: usize = 255;

/// A range of sizes whose blocks can stand in for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Class {
    index: usize,
    /// The largest of the sizes.
    pub bytes: usize,
}

impl Class {
    /// Steps of 16 bytes up to 128, and then four steps to each doubling.
    #[inline]
    pub fn of(size: usize) -> Option<Self> {
        if !(BYTES_MIN..=BYTES_MAX).contains(&size) {
            return None;
        }
        let shift = ((size - 1) | 64).ilog2() as usize - 2;
        let steps = (size - 1) >> shift;
        Some(Self {
            index: 4 * (shift - 4) + steps,
            bytes: (steps + 1) << shift,
        })
    }
}

struct Spares {
    /// 0 on a thread that keeps none, since it may end at any time.
    blocks_max: Cell<u8>,
    counts: [Cell<u8>; CLASSES],
    blocks: [[Cell<*mut u8>; BLOCKS_MAX]; CLASSES],
}

thread_local! {
    static SPARES: Spares = const {
        Spares {
            blocks_max: Cell::new(0),
            counts: [const { Cell::new(0) }; CLASSES],
            blocks: [const { [const { Cell::new(null_mut()) }; BLOCKS_MAX] }; CLASSES],
        }
    };
}

/// Makes this thread keep blocks from now on.
pub(super) fn open() {
    SPARES.with(|spares| spares.blocks_max.set(BLOCKS_MAX as u8));
}

/// The block of `class` that was kept last.
#[inline]
pub(super) fn take(class: Class) -> Option<NonNull<u8>> {
    SPARES.with(|spares| spares.take(class.index))
}

/// Returns false if there is no room for `block`.
///
/// # Safety
/// `block` is from mimalloc, has the bytes of `class`, and is no longer used.
#[inline]
pub(super) unsafe fn keep(class: Class, block: *mut u8) -> bool {
    SPARES.with(|spares| {
        let count = &spares.counts[class.index];
        let has_room = count.get() < spares.blocks_max.get();
        if has_room {
            spares.blocks[class.index][usize::from(count.replace(count.get() + 1))].set(block);
        }
        has_room
    })
}

/// Frees this thread's spare blocks, each of which may keep a page of the heap in use.
pub fn release_spares() {
    for index in 0..CLASSES {
        while let Some(block) = SPARES.with(|spares| spares.take(index)) {
            // SAFETY: it came through `keep`, and has just left the list.
            unsafe { mi_free(block.as_ptr().cast()) };
        }
    }
}

impl Spares {
    #[inline]
    fn take(&self, index: usize) -> Option<NonNull<u8>> {
        let left = self.counts[index].get().checked_sub(1)?;
        self.counts[index].set(left);
        NonNull::new(self.blocks[index][usize::from(left)].get())
    }
}

#[cfg(test)]
mod tests {
    use libmimalloc_sys::mi_good_size;

    use super::*;

    #[test]
    fn each_class_has_one_size_and_is_no_larger_than_mimallocs() {
        let mut last = Class::of(BYTES_MIN).unwrap();
        assert_eq!(last.index, 0);
        for size in BYTES_MIN..=BYTES_MAX {
            let class = Class::of(size).unwrap();
            assert_eq!(class.index, last.index + usize::from(size > last.bytes));
            assert!(class == last || size > last.bytes, "{size}");
            // SAFETY: it only computes.
            assert_eq!(class.bytes, unsafe { mi_good_size(size) }, "{size}");
            last = class;
        }
        assert_eq!(last.index, CLASSES - 1);
    }
}
