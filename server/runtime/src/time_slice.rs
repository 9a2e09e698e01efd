//! Requests short scheduler time slices. `executor` calls this on each core's thread.
//!
//! An executor typically runs for tens of microseconds and then sleeps, while a CPU-bound neighbour
//! holds the CPU for milliseconds. With a short slice, a woken thread preempts such a neighbour
//! (since Linux 6.12; older kernels ignore the setting). Its CPU share is unchanged.

use std::io;
use std::mem::{size_of, zeroed};
use std::time::Duration;

/// The shortest slice that the kernel accepts. With 300 us, put latency next to busy loops was a
/// sixth higher.
const TIME_SLICE: Duration = Duration::from_micros(100);

/// Requests short slices for the calling thread, if its policy is `SCHED_OTHER` or `SCHED_BATCH`.
///
/// # Errors
/// Any OS error. The only consequence is higher latency on a busy host.
pub(super) fn ask() -> io::Result<()> {
    let mut asked = current()?;
    let fair = [libc::SCHED_OTHER, libc::SCHED_BATCH];
    if !fair
        .iter()
        .any(|policy| *policy as u32 == asked.sched_policy)
    {
        return Ok(());
    }
    asked.sched_runtime = TIME_SLICE.as_nanos() as u64;
    // SAFETY: the structure is initialised, contains its own size, and outlives the call; 0 is the
    // calling thread.
    done(unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const asked, 0) })
}

/// The calling thread's scheduling attributes.
fn current() -> io::Result<libc::sched_attr> {
    let size = size_of::<libc::sched_attr>();
    // SAFETY: all fields are integers, so all zeros is a valid value.
    let mut attr: libc::sched_attr = unsafe { zeroed() };
    // SAFETY: the kernel writes at most `size` bytes; 0 is the calling thread.
    done(unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attr, size, 0) })?;
    Ok(attr)
}

fn done(result: libc::c_long) -> io::Result<()> {
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests;
