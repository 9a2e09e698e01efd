//! Slows the zero-filling of a spare segment while frames are being written. A frame waits behind a
//! write of zeros, and on a rationed disk the zeros would take every other write.

use std::pin::pin;
use std::time::Duration;

use futures::future::select;

use super::Lane;
use crate::env::task::{now_ns, sleep};
use crate::wal::Lsn;

/// A pause takes this many times as long as the write before it.
const PAUSE_TIMES: u32 = 16;

/// A pause also ends when the lane releases a segment, or begins one and will soon need another.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Paces the writes of one fill.
pub(in crate::wal) struct Pacer<'a> {
    lane: &'a Lane,
    /// When the previous write began.
    began_ns: Option<u64>,
    /// The lane's next LSN before the previous pause.
    next: Lsn,
}

impl<'a> Pacer<'a> {
    pub fn new(lane: &'a Lane) -> Self {
        Self {
            lane,
            began_ns: None,
            next: lane.next(),
        }
    }

    /// Waits until the next write of zeros is due.
    pub async fn pause(&mut self) {
        if !self.lane.0.is_paced.get() {
            return;
        }
        let is_busy = std::mem::replace(&mut self.next, self.lane.next()) != self.next;
        if let Some(began_ns) = self.began_ns.filter(|_| is_busy && self.can_be_slow()) {
            let took = Duration::from_nanos(now_ns() - began_ns);
            let pause = sleep((took * PAUSE_TIMES).min(PAUSE_MAX));
            let hurry = (self.lane.0.upkeep).until(|| (!self.can_be_slow()).then_some(()));
            select(pause, pin!(hurry)).await;
        }
        self.began_ns = Some(now_ns());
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
    use futures::FutureExt;

    use super::*;
    use crate::env::memory::MemoryDisk;
    use crate::wal::lane::tests::{head, open, small};

    #[test]
    fn fill_pauses_beside_frames_unless_they_will_soon_need_it() {
        let disk = MemoryDisk::new(1);
        let (lane, _) = disk.run(open(&disk, small(256))).unwrap().unwrap();
        lane.0.is_paced.set(true);
        let mut pacer = Pacer::new(&lane);
        let mut pauses_after = |index, bytes| {
            if bytes > 0 {
                lane.append(head(index), &[&vec![0; bytes]], None).unwrap();
            }
            disk.run(pacer.pause()).is_none()
        };
        assert!(!pauses_after(0, 0) && !pauses_after(0, 0), "it is idle");
        assert!(pauses_after(1, 1000));
        assert!(!pauses_after(2, 300_000), "it soon needs the spare");
    }

    /// No time passes here, so a pause ends only if the lane ends it.
    #[test]
    fn no_frame_waits_for_a_spare_that_is_filled_slowly() {
        let disk = MemoryDisk::new(1);
        let (lane, _) = disk.run(open(&disk, small(1024))).unwrap().unwrap();
        lane.0.is_paced.set(true);
        let (mut running, mut spares) = (pin!(lane.run()), Vec::new());
        for index in 1..=300 {
            lane.append(head(index), &[&[0; 40_000]], None).unwrap();
            while running.as_mut().now_or_never().is_none() && lane.durable().0 < index {
                assert!(disk.step(), "frame {index} waits for a pause");
            }
            spares.push(lane.stats().ready);
        }
        // A segment has room for a hundred frames, and the fill is slow during a quarter of them.
        assert!(spares.windows(25).any(|it| it == [0; 25]), "{spares:?}");
    }
}
