//! Slows the zero-filling of a spare segment while frames are being written. A frame waits behind a
//! write of zeros, and on a fast disk that is what makes the tail of a put's latency.

use std::pin::pin;
use std::time::Duration;

use futures::future::{LocalBoxFuture, select};

use super::Lane;
use crate::env::task::{now_ns, sleep};
use crate::limits::WAL_FILL_BYTES;
use crate::wal::Lsn;

/// A pause takes this many times as long as the write before it.
const PAUSE_TIMES: u32 = 16;

/// While the segment is far from needed, writes are so many times shorter and pauses as long as
/// before. Their buffers are then small enough to be reused.
const EARLY_PARTS: u32 = 4;

/// A pause also ends when the lane releases a segment, or begins one and will soon need another.
const PAUSE_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(in crate::wal) struct Timer {
    now_ns: fn() -> u64,
    sleep: fn(Duration) -> LocalBoxFuture<'static, ()>,
}

impl Timer {
    pub(super) fn of_executor() -> Self {
        Self { now_ns, sleep }
    }
}

/// Paces the writes of one fill.
pub(in crate::wal) struct Pacer<'a> {
    lane: &'a Lane,
    timer: Option<Timer>,
    /// When the previous write began.
    began_ns: Option<u64>,
    /// The lane's next LSN before the previous pause.
    next: Lsn,
}

impl<'a> Pacer<'a> {
    pub fn new(lane: &'a Lane) -> Self {
        Self {
            lane,
            timer: lane.0.timer.get(),
            began_ns: None,
            next: lane.next(),
        }
    }

    /// Waits until the next write of zeros is due, and returns its size.
    pub async fn next_write(&mut self) -> usize {
        let Some(timer) = self.timer else {
            return WAL_FILL_BYTES;
        };
        let is_busy = std::mem::replace(&mut self.next, self.lane.next()) != self.next;
        let (is_slow, parts) = match self.can_be_slow() {
            true if self.is_early() => (true, EARLY_PARTS),
            can => (can && is_busy, 1),
        };
        if let Some(began_ns) = self.began_ns.filter(|_| is_slow) {
            let took = Duration::from_nanos((timer.now_ns)() - began_ns);
            let pause = (timer.sleep)((took * PAUSE_TIMES * parts).min(PAUSE_MAX));
            let has_time = || self.can_be_slow() && (parts == 1 || self.is_early());
            let hurry = self.lane.0.upkeep.until(|| (!has_time()).then_some(()));
            select(pause, pin!(hurry)).await;
        }
        self.began_ns = Some((timer.now_ns)());
        WAL_FILL_BYTES / parts as usize
    }

    /// Whether the fill replaces a spare that frames have only begun to use. Those of a new lane
    /// are filled at once.
    fn is_early(&self) -> bool {
        let half = self.lane.segment_bytes() / 2;
        self.lane.stats().bytes >= half && self.lane.left_bytes() > 3 * half
    }

    /// Whether nothing waits for the fill, or soon will.
    fn can_be_slow(&self) -> bool {
        let state = self.lane.0.state.borrow();
        let is_ample = state.left_bytes() > state.options.segment_bytes / 4 * 3;
        is_ample && !state.awaits_segment() && !state.starved && state.releasable().is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::env::memory::MemoryDisk;
    use crate::wal::lane::tests::{head, open, small};

    #[test]
    fn spare_is_replaced_slowly_but_no_frame_waits_for_it() {
        let disk = MemoryDisk::new(1);
        let (lane, _) = disk.run(open(&disk, small(256))).unwrap().unwrap();
        let sleep = |_| Box::pin(pending()) as _;
        lane.0.timer.set(Some(Timer {
            now_ns: || 0,
            sleep,
        }));
        let mut running = pin!(lane.run());
        let mut spares = Vec::new();
        for index in 1..=12 {
            lane.append(head(index), &[&[0; 300_000]], None).unwrap();
            assert!(disk.run(running.as_mut()).is_none());
            assert_eq!(lane.durable().0, index);
            spares.push(lane.stats().ready);
        }
        // Three frames fit in a segment.
        assert_eq!(spares[..6], [2, 2, 2, 1, 1, 1]);
    }
}
