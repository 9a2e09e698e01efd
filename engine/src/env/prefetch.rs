//! Brings a future that has waited back into the CPU's cache at once. Its poll would otherwise miss
//! one line after the other, since each nested state says where the next one lies.

use std::pin::Pin;
use std::task::{Context, Poll};

use super::task::boxed;

const LINE_BYTES: usize = 64;

/// A boxed future for something of which thousands may wait.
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
            let start = std::ptr::from_ref::<F>(&self.future).cast::<u8>();
            for offset in (0..size_of::<F>()).step_by(LINE_BYTES) {
                prefetch(start.wrapping_add(offset));
            }
        }
        self.future.as_mut().poll(cx)
    }
}

#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn prefetch(line: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};

    // SAFETY: each x86-64 CPU has the instruction, which is only a hint and never faults.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(line.cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch(_: *const u8) {}
