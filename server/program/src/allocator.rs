//! mimalloc, with a count of the bytes that are allocated. An executor counts in a credit of its
//! own, so that requests write to no shared cache line.

mod spares;

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

use libmimalloc_sys::{mi_malloc, mi_realloc, mi_zalloc};
use mimalloc::MiMalloc;

use self::spares::Class;
pub use self::spares::release_spares;

/// How far a thread's count may be from what it has reported.
const CREDIT_BYTES: isize = 128 << 10;
/// The balance of a thread that reports everything at once, since it may end at any time.
const NO_CREDIT: isize = isize::MIN / 2;

#[repr(align(128))]
struct Total(AtomicIsize);

static TOTAL: Total = Total(AtomicIsize::new(0));

thread_local! {
    static BALANCE: Cell<isize> = const { Cell::new(NO_CREDIT) };
}

/// Gives this thread a credit, and spare blocks. It must live as long as the process.
pub fn open_credit() {
    spares::open();
    if BALANCE.get() == NO_CREDIT {
        BALANCE.set(0);
    }
}

/// Bytes that are allocated and not freed; 0 unless [`Counting`] is the global allocator.
pub fn allocated() -> u64 {
    TOTAL.0.load(Relaxed).max(0).unsigned_abs() as u64
}

#[inline]
fn count(bytes: isize) {
    let balance = BALANCE.get().wrapping_add(bytes);
    match (-CREDIT_BYTES..CREDIT_BYTES).contains(&balance) {
        true => BALANCE.set(balance),
        false => report(bytes),
    }
}

#[cold]
fn report(bytes: isize) {
    let owed = match BALANCE.get() {
        NO_CREDIT => 0,
        _ => BALANCE.replace(0),
    };
    TOTAL.0.fetch_add(owed.wrapping_add(bytes), Relaxed);
}

/// Whether any `malloc` gives this alignment. If mimalloc is asked for it, it takes a slow path and
/// a larger block whenever it has none of the size at hand.
#[inline]
fn is_natural(align: usize, size: usize) -> bool {
    align <= size_of::<usize>() || align == 2 * size_of::<usize>() && size >= align
}

/// What to ask of mimalloc, so that the block can later serve any size of its class.
#[inline]
fn rounded(size: usize) -> usize {
    Class::of(size).map_or(size, |class| class.bytes)
}

/// The class among whose spares a block of `layout` belongs.
#[inline]
fn class_of(layout: Layout) -> Option<Class> {
    Class::of(layout.size()).filter(|_| is_natural(layout.align(), layout.size()))
}

/// An allocation that fails counts too, but ends the process.
pub struct Counting;

// SAFETY: every block is mimalloc's, and one that has a class has all the bytes of that class.
// Counting neither allocates nor panics.
unsafe impl GlobalAlloc for Counting {
    // SAFETY: as in the trait.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        if let Some(spare) = class_of(layout).and_then(spares::take) {
            return spare.as_ptr();
        }
        // SAFETY: the caller's duties are the same.
        unsafe {
            match is_natural(layout.align(), layout.size()) {
                true => mi_malloc(rounded(layout.size())).cast(),
                false => MiMalloc.alloc(layout),
            }
        }
    }

    // SAFETY: as in the trait.
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's duties are the same.
        unsafe {
            match is_natural(layout.align(), layout.size()) {
                true => mi_zalloc(rounded(layout.size())).cast(),
                false => MiMalloc.alloc_zeroed(layout),
            }
        }
    }

    // SAFETY: as in the trait.
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: the caller's duties are the same.
        unsafe {
            if !class_of(layout).is_some_and(|class| spares::keep(class, start)) {
                MiMalloc.dealloc(start, layout);
            }
        }
    }

    // SAFETY: as in the trait.
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as isize - layout.size() as isize);
        // SAFETY: the caller's duties are the same.
        unsafe {
            match is_natural(layout.align(), size) {
                true => mi_realloc(start.cast(), rounded(size)).cast(),
                false => MiMalloc.realloc(start, layout, size),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_lags_by_at_most_the_credit() {
        count(1000);
        assert_eq!(allocated(), 1000);
        open_credit();
        count(1000);
        assert_eq!(allocated(), 1000);
        count(CREDIT_BYTES);
        assert_eq!(allocated(), 2000 + CREDIT_BYTES as u64);
        count(-2000 - CREDIT_BYTES);
        assert_eq!(allocated(), 0);
    }
}
