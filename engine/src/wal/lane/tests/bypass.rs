//! A lane whose frames another core writes while it is idle.

use std::io::ErrorKind;
use std::sync::Arc;

use super::*;
use crate::wal::{BypassWriter, Bypassed, Room};

struct Rig {
    disk: MemoryDisk,
    lane: Lane,
    other: Rc<BypassWriter>,
}

impl Rig {
    /// An idle lane with frame 1, in a segment with room for seven.
    fn new(durable_writes: bool) -> Self {
        let (disk, room) = (MemoryDisk::new(1), Arc::<Room>::default());
        let options = LaneOptions {
            durable_writes,
            ..small(8)
        };
        let (lane, _) = disk.run(open(&disk, options)).unwrap().unwrap();
        lane.report_to(room.clone());
        lane.bypass().allow();
        let other = Rc::new(BypassWriter::new(disk.shared(), "wal", LANE, options, room));
        let rig = Self { disk, lane, other };
        rig.queue(1);
        assert!(rig.begin(2).is_none(), "it has no file yet");
        rig.disk.run(rig.other.open_wanted().unwrap()).unwrap();
        rig
    }

    fn queue(&self, index: u64) {
        self.lane
            .append(head(index), &[&payload(index, 900)], None)
            .unwrap();
        settle(&self.disk, &self.lane);
    }

    fn begin(&self, index: u64) -> Option<impl Future<Output = Bypassed>> {
        let (lsn, _, write) = self.other.append(head(index), &[&payload(index, 900)])?;
        assert_eq!(lsn, Lsn(index));
        Some(write)
    }

    /// Cuts the power, and returns the last frame that is left.
    fn crash(&self) -> Lsn {
        self.disk.crash();
        let images = self.disk.run(recover(&self.disk, "wal", ME)).unwrap();
        images.unwrap()[0].tail.last_lsn
    }

    /// Has frame 2 fail in the bypass while frame 3 waits. Returns what its callback is told.
    fn fail(&self, error: ErrorKind) -> Rc<RefCell<Vec<Result<(), WalError>>>> {
        let write = self.begin(2).unwrap();
        self.queue(3);
        let path = "wal/lane-00003/00000000000000000001.seg";
        self.disk.fail_next_as(path, OpKind::Write, error);
        let Some(Bypassed::Failed(write)) = self.disk.run(write) else {
            panic!("the write did not fail");
        };
        let told = Rc::<RefCell<Vec<_>>>::default();
        let results = told.clone();
        self.lane
            .bypass()
            .take_over(write, Box::new(move |it| results.borrow_mut().push(it)));
        told
    }
}

#[test]
fn frames_of_both_writers_form_one_log_that_survives_a_power_cut() {
    for durable_writes in [true, false] {
        let rig = Rig::new(durable_writes);
        for index in 2..=7 {
            if index == 4 {
                rig.queue(index);
            } else {
                let ended = rig.disk.run(rig.begin(index).unwrap());
                assert!(matches!(ended, Some(Bypassed::Durable)), "{ended:?}");
            }
        }
        assert!(rig.begin(8).is_none(), "only the lane begins a segment");
        assert_eq!((rig.lane.end().lsn, rig.lane.stats().frames), (7, 7));
        assert_eq!(rig.crash(), Lsn(7));
    }
}

/// The steps: the lane appends, the other core begins a write, ends it, and its mail arrives.
#[test]
fn every_order_of_the_writers_steps_leaves_a_whole_log() {
    const STEPS: u32 = 5;
    for order in 0..4_u32.pow(STEPS) {
        let rig = Rig::new(order.count_ones() % 2 == 0);
        let mut last = 1;
        let mut writing = None;
        let mut is_awaited = false;
        let steps = (0..STEPS).map(|at| order / 4_u32.pow(at) % 4);
        for step in steps.chain([2, 3]) {
            match step {
                0 => {
                    last += 1;
                    rig.queue(last);
                }
                1 => {
                    if let Some(write) = rig.begin(last + 1) {
                        assert!(writing.replace(write).is_none(), "order {order}");
                        last += 1;
                    }
                }
                2 => {
                    let ended = writing.take().and_then(|write| rig.disk.run(write));
                    is_awaited |= matches!(ended, Some(Bypassed::Awaited));
                }
                _ => {
                    if std::mem::take(&mut is_awaited) {
                        rig.lane.bypass().resume();
                    }
                    settle(&rig.disk, &rig.lane);
                }
            }
            assert!(
                writing.is_none() || rig.lane.durable() < Lsn(last),
                "order {order}"
            );
        }
        assert_eq!(rig.lane.durable(), Lsn(last), "order {order}");
        assert_eq!(rig.crash(), Lsn(last), "order {order}");
    }
}

#[test]
fn a_frame_is_read_back_from_the_place_that_the_bypass_gave_it() {
    let (rig, bytes) = (Rig::new(true), payload(2, 9000));
    let (_, place, write) = rig.other.append(head(2), &[&bytes]).unwrap();
    rig.disk.run(write).unwrap();
    let reader = FrameReader::new(rig.disk.shared(), "wal");
    assert_eq!(
        rig.disk.run(reader.read(vec![place])).unwrap().unwrap(),
        [bytes]
    );
}

#[test]
fn nothing_is_written_beside_a_write_in_the_bypass() {
    let rig = Rig::new(true);
    let (write, before) = (rig.begin(2).unwrap(), rig.disk.operations());
    assert!(rig.begin(3).is_none());
    rig.queue(3);
    assert_eq!(
        (rig.disk.operations(), rig.lane.durable()),
        (before, Lsn(1))
    );
    assert!(matches!(rig.disk.run(write), Some(Bypassed::Awaited)));
    rig.lane.bypass().resume();
    settle(&rig.disk, &rig.lane);
    assert_eq!(rig.crash(), Lsn(3));
}

#[test]
fn the_lane_repeats_a_write_that_found_no_space() {
    let rig = Rig::new(true);
    let told = rig.fail(ErrorKind::StorageFull);
    settle(&rig.disk, &rig.lane);
    assert_eq!(*told.borrow(), [Ok(())]);
    assert_eq!(rig.crash(), Lsn(3));
}

#[test]
fn any_other_failure_in_the_bypass_fails_the_lane() {
    let rig = Rig::new(true);
    let mut running = pin!(rig.lane.run());
    assert!(rig.disk.run(running.as_mut()).is_none());
    let told = rig.fail(ErrorKind::Other);
    let error = rig.disk.run(running).unwrap().unwrap_err();
    assert_ne!(error, WalError::Stopped);
    assert_eq!(*told.borrow(), [Err(error)]);
    assert!(rig.begin(4).is_none() && rig.crash() < Lsn(3));
}
