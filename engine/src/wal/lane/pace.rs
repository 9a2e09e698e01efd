//! Slows the zero-filling of a spare segment while frames are being written. On a disk that takes
//! few writes a second, each would otherwise wait behind a write of zeros.

use std::time::Duration;

use futures::future::LocalBoxFuture;

use super::Lane;
use crate::env::{Disk, Env};

/// A pause takes this many times as long as the write before it.
const PAUSE_TIMES: u32 = 16;

/// A pause delays the release of segments, and the fill that may be needed by its end.
const PAUSE_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(in crate::wal) struct Timer {
    now_ns: fn() -> u64,
    sleep: fn(Duration) -> LocalBoxFuture<'static, ()>,
}

impl<D: Disk> Lane<D> {
    /// Gives frames priority over the filling of spare segments from now on.
    pub fn pace_fills<E: Env>(&self) {
        self.0.timer.set(Some(Timer {
            now_ns: E::now_ns,
            sleep: |time| Box::pin(E::sleep(time)),
        }));
    }

    /// Returns what a fill that begins now awaits between its writes.
    pub(in crate::wal) fn fill_pause(&self) -> impl AsyncFnMut() {
        let timer = self.0.timer.get();
        let mut began_ns = timer.map_or(0, |timer| (timer.now_ns)());
        let mut next = self.next();
        async move || {
            let Some(timer) = timer else { return };
            let is_busy = std::mem::replace(&mut next, self.next()) != next;
            if is_busy && self.can_fill_slowly() {
                let took = Duration::from_nanos((timer.now_ns)() - began_ns);
                (timer.sleep)((took * PAUSE_TIMES).min(PAUSE_MAX)).await;
            }
            began_ns = (timer.now_ns)();
        }
    }

    /// Whether nothing waits for the fill, or soon will.
    fn can_fill_slowly(&self) -> bool {
        let state = self.0.state.borrow();
        let is_ample = state.left_bytes() > state.options.segment_bytes / 4 * 3;
        is_ample && !state.awaits_segment() && !state.starved && state.releasable().is_none()
    }
}
