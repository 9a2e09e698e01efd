//! Slows the zero-filling of a spare segment while frames are being written.

use std::pin::pin;

use futures::future::select;

use super::Lane;
use crate::env::duty_cycle::DutyCycle;
use crate::env::task::sleep;

/// On a disk of few operations a second, a frame waits long even for one write of zeros.
const PAUSE_TIMES: u32 = 16;

/// What a fill awaits before each write of zeros. A pause ends early once the fill is needed.
pub(in crate::wal) fn pauses(lane: &Lane) -> impl AsyncFnMut() {
    let mut cycle = None;
    async move || {
        // A lane that is not running yet, as in an upgrade, may have no clock.
        if !lane.0.is_paced.get() {
            return;
        }
        let cycle = cycle.get_or_insert_with(|| DutyCycle::new(PAUSE_TIMES, lane.next().0));
        let needed = lane.0.upkeep.until(|| is_needed(lane).then_some(()));
        let pause = async |time| _ = select(pin!(needed), sleep(time)).await;
        cycle.step(lane.next().0, pause).await;
    }
}

/// Whether anything waits for the fill, or soon will.
fn is_needed(lane: &Lane) -> bool {
    let state = lane.0.state.borrow();
    let is_ample = state.left_bytes() > state.options.segment_bytes / 4 * 3;
    !is_ample || state.awaits_segment() || state.starved || state.releasable().is_some()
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
        let mut pause = pauses(&lane);
        let mut pauses_after = |index, bytes| {
            if bytes > 0 {
                lane.append(head(index), &[&vec![0; bytes]], None).unwrap();
            }
            disk.run(pause()).is_none()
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
