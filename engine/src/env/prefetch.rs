//! Brings memory into the CPU's cache before it is read, so that the misses overlap.

use std::pin::Pin;
use std::task::{Context, Poll};

use super::task::boxed;

const LINE_BYTES: usize = 64;

/// The CPU fetches the rest of a longer string by itself.
const START_LINES: usize = 6;

/// Begins to fetch all of `value`.
#[inline(always)]
pub fn prefetch<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    for offset in (0..size_of::<T>()).step_by(LINE_BYTES) {
        prefetch_line(start.wrapping_add(offset));
    }
}

/// Begins to fetch the start of `bytes`, which are about to be copied.
#[inline]
pub fn prefetch_start(bytes: &[u8]) {
    let lines = bytes.iter().step_by(LINE_BYTES).take(START_LINES);
    lines.chain(bytes.last()).for_each(prefetch);
}

/// A boxed future for something of which thousands may wait. Its poll would otherwise miss one line
/// after the other, since each nested state says where the next one lies.
pub struct Prefetched<F> {
    future: Pin<Box<F>>,
    /// Until its first poll, it is in the cache from having been made.
    has_waited: bool,
}

/// As [`boxed`].
pub fn prefetched<F: Future>(make: impl FnOnce() -> F) -> Prefetched<F> {
    Prefetched {
        future: boxed(make),
        has_waited: false,
    }
}

impl<F: Future> Future for Prefetched<F> {
    type Output = F::Output;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        if std::mem::replace(&mut self.has_waited, true) {
            prefetch::<F>(&self.future);
        }
        self.future.as_mut().poll(cx)
    }
}

#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn prefetch_line(line: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};

    // SAFETY: each x86-64 CPU has the instruction, which is only a hint and never faults.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(line.cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch_line(_: *const u8) {}
