//! The monotonic clock as a number. It is read after every turn, where `Instant`'s checked
//! arithmetic would cost more than the reading.

/// Nanoseconds since the host started.
#[inline]
pub(super) fn now_ns() -> u64 {
    read(libc::CLOCK_MONOTONIC)
}

/// The scheduler's clock. No timer uses it, so the benchmark `scaling` can slow it as much as
/// valgrind slows the work.
#[inline]
pub(super) fn turn_ns() -> u64 {
    read(libc::CLOCK_MONOTONIC_RAW)
}

#[inline]
fn read(clock: libc::clockid_t) -> u64 {
    let mut now = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes only to `now`, and both clocks always exist.
    unsafe { libc::clock_gettime(clock, &raw mut now) };
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}
