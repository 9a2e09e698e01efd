//! Measures work without a clock: a unit is an allocation or a comparison of two byte strings. Both
//! are counted below the program, so new code is measured without a counter of its own. A loop
//! that does neither is not seen.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::{c_int, c_void};

thread_local! {
    static DONE: Cell<u64> = const { Cell::new(0) };
    static READINGS: Cell<u64> = const { Cell::new(0) };
    static TAKEN: Cell<u64> = const { Cell::new(0) };
}

/// This thread's work since the last call.
pub fn take() -> u64 {
    DONE.get() - TAKEN.replace(DONE.get())
}

/// The work that fills a time slice.
pub const SLICE: u64 = 2500;

/// The scheduler's clock. A reading moves it too, for the steps whose work is not seen.
pub fn clock_ns() -> u64 {
    READINGS.set(READINGS.get() + 1);
    (DONE.get() + READINGS.get() * SLICE / 32) * (engine::env::turn::SLICE_NS / SLICE)
}

fn count() {
    DONE.with(|done| done.set(done.get() + 1));
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call goes to the system's allocator unchanged, and counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    // SAFETY: as for the trait.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }

    // SAFETY: as for the trait.
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's promises are passed on.
        unsafe { System.dealloc(block, layout) }
    }
}

/// # Safety
/// Each pointer must have `len` readable bytes behind it.
// SAFETY: it keeps the contract of the C function that it replaces.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcmp(one: *const c_void, other: *const c_void, len: usize) -> c_int {
    count();
    let (one, other) = (one.cast::<u8>(), other.cast::<u8>());
    let mut at = 0;
    while at < len {
        // SAFETY: the caller promises `len` bytes behind each pointer.
        let difference = unsafe { *one.add(at) as c_int - *other.add(at) as c_int };
        if difference != 0 {
            return difference;
        }
        at += 1;
    }
    0
}

/// # Safety
/// As for [`memcmp`].
// SAFETY: it keeps the contract of the C function, which optimized code calls for equality.
#[unsafe(no_mangle)]
unsafe extern "C" fn bcmp(one: *const c_void, other: *const c_void, len: usize) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { memcmp(one, other, len) }
}

#[test]
fn allocations_and_comparisons_are_counted() {
    take();
    let [one, other] = std::hint::black_box(["ab", "ac"].map(String::from));
    assert_eq!(take(), 2);
    assert!(one < other);
    assert_eq!(take(), 1);
}
