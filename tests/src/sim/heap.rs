//! An allocator that tells what simulated members hold from what their disks, clients and checkers
//! do. A program that lets clusters grow old makes it its global one.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use mimalloc::MiMalloc;

thread_local! {
    static IS_MEMBER: Cell<bool> = const { Cell::new(false) };
    static MEMBERS_BYTES: Cell<i64> = const { Cell::new(0) };
    static BLOCKS: Cell<i64> = const { Cell::new(0) };
}

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: Metered = Metered;

/// Says whose allocations follow on this thread.
pub(super) fn charge_members(is_member: bool) {
    IS_MEMBER.set(is_member);
}

/// What members' tasks on this thread have allocated, and nobody has freed.
pub fn members_bytes() -> i64 {
    MEMBERS_BYTES.get()
}

/// The blocks that this thread has allocated for anybody, less those that it has freed.
pub fn live_blocks() -> i64 {
    BLOCKS.get()
}

/// Appends a byte to each block, which says whether a member has allocated it.
pub struct Metered;

fn tagged(layout: Layout) -> Layout {
    // SAFETY: the alignment is unchanged, and no block of nearly `isize::MAX` bytes is asked for.
    unsafe { Layout::from_size_align_unchecked(layout.size() + 1, layout.align()) }
}

/// # Safety
/// `block` is null, or has room for `size` bytes and the tag.
unsafe fn enter(block: *mut u8, size: usize, tag: u8) -> *mut u8 {
    if !block.is_null() {
        // SAFETY: as the caller promises.
        unsafe { block.add(size).write(tag) };
        count(1, size, tag);
    }
    block
}

/// # Safety
/// `block` was entered with `size`.
unsafe fn leave(block: *mut u8, size: usize) -> u8 {
    // SAFETY: as the caller promises.
    let tag = unsafe { block.add(size).read() };
    count(-1, size, tag);
    tag
}

fn count(blocks: i64, size: usize, tag: u8) {
    BLOCKS.set(BLOCKS.get() + blocks);
    MEMBERS_BYTES.set(MEMBERS_BYTES.get() + blocks * size as i64 * i64::from(tag));
}

// SAFETY: every block comes from mimalloc with one more byte, and counting allocates nothing.
unsafe impl GlobalAlloc for Metered {
    // SAFETY: as for the trait.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        unsafe {
            enter(
                MiMalloc.alloc(tagged(layout)),
                layout.size(),
                IS_MEMBER.get().into(),
            )
        }
    }

    // SAFETY: as for the trait.
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        unsafe {
            let tag = leave(block, layout.size());
            enter(MiMalloc.realloc(block, tagged(layout), size + 1), size, tag)
        }
    }

    // SAFETY: as for the trait.
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's promises are passed on.
        unsafe {
            leave(block, layout.size());
            MiMalloc.dealloc(block, tagged(layout));
        }
    }
}
