//! Tests of a running lane: ordering, durability, reads, recycling, I/O errors and a full disk.
#![allow(clippy::unwrap_used)]

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;

use futures::future::{Either, select};

use super::super::{
    Done, FrameHead, FrameLocation, Identity, Lane, LaneImage, LaneOptions, Lsn, Stage, WalError,
    era_after, recover,
};
use crate::env::OpenMode;
use crate::env::memory::{MemoryDisk, OpKind};
use crate::error::Class;
use crate::ids::{ClusterId, GroupId, LaneId, MemberId, StoreId};
use crate::wal::FrameReader;

mod bypass;
mod full_disk;

pub(in super::super) const ME: Identity = Identity {
    cluster: ClusterId(0xc1),
    member: MemberId(0xa1),
    store: StoreId(0),
};
pub(in super::super) const LANE: LaneId = LaneId(3);

pub(in super::super) fn small(segment_blocks: u64) -> LaneOptions {
    LaneOptions {
        segment_bytes: segment_blocks * 4096,
        ..LaneOptions::default()
    }
}

pub(in super::super) fn head(index: u64) -> FrameHead {
    FrameHead {
        group: GroupId(7),
        kind: 1,
        term: 2,
        index,
    }
}

/// Recovers the lane from the disk and starts a new era.
pub(in super::super) async fn open(
    disk: &MemoryDisk,
    options: LaneOptions,
) -> Result<(Lane, Vec<LaneImage>), WalError> {
    let images = recover(disk, "wal", ME).await?;
    let era = era_after(&images);
    let tail = images
        .iter()
        .find(|image| image.lane == LANE)
        .map(|image| image.tail.clone());
    let lane = Lane::create(disk.shared(), "wal".into(), LANE, era, ME, tail, options).await?;
    Ok((lane, images))
}

/// Runs the lane until `future` completes, then shuts it down cleanly.
pub(in super::super) async fn during<T>(lane: &Lane, future: impl Future<Output = T>) -> T {
    let mut running = pin!(lane.run());
    match select(pin!(future), running.as_mut()).await {
        Either::Left((output, _)) => {
            lane.stop();
            let _ = running.await;
            output
        }
        // The lane ended first. Its waiters must still be woken.
        Either::Right((_, future)) => future.await,
    }
}

/// Runs the lane until it is idle.
fn settle(disk: &MemoryDisk, lane: &Lane) {
    assert!(disk.run(lane.run()).is_none(), "the lane ended");
}

fn test(seed: u64, body: impl AsyncFnOnce(MemoryDisk)) {
    let disk = MemoryDisk::new(seed);
    disk.run(body(disk.clone())).expect("everything waits");
}

fn payload(index: u64, len: usize) -> Vec<u8> {
    (0..len)
        .map(|at| (index as usize * 31 + at) as u8)
        .collect()
}

#[test]
fn frames_are_durable_in_order_and_read_back() {
    test(1, async |disk| {
        let (lane, _) = open(&disk, small(64)).await.unwrap();
        let told: Rc<RefCell<Vec<u64>>> = Rc::default();
        let mut places = Vec::new();
        for index in 1..=300 {
            let told = told.clone();
            let done: Done = Box::new(move |result| {
                assert_eq!(result, Ok(()));
                told.borrow_mut().push(index);
            });
            let bytes = payload(index, index as usize * 3);
            let (left, right) = bytes.split_at(index as usize);
            let (lsn, place) = lane
                .append(head(index), &[left, right], Some(done))
                .unwrap();
            assert_eq!(lsn, Lsn(index));
            places.push(place);
        }
        assert_eq!((lane.durable(), lane.next()), (Lsn(0), Lsn(301)));
        during(&lane, async {
            lane.flush().await.unwrap();
            assert_eq!(lane.durable(), Lsn(300));
            let all = FrameReader::new(disk.shared(), "wal")
                .read(places.clone())
                .await
                .unwrap();
            assert_eq!(all.len(), 300);
            for (index, read) in (1..).zip(all) {
                assert_eq!(read, payload(index, index as usize * 3), "frame {index}");
            }
        })
        .await;
        assert_eq!(*told.borrow(), (1..=300).collect::<Vec<_>>());
    });
}

#[test]
fn queued_frames_share_one_write() {
    test(1, async |disk| {
        let (lane, _) = open(&disk, small(64)).await.unwrap();
        let stages: Rc<RefCell<Vec<Stage>>> = Rc::default();
        let seen = stages.clone();
        lane.observe(Rc::new(move |stage| seen.borrow_mut().push(stage)));
        for index in 1..=50 {
            lane.append(head(index), &[&[1; 100]], None).unwrap();
        }
        let ended = async {
            lane.flush().await.unwrap();
            (lane.stats(), stages.borrow().clone())
        };
        let (stats, mut stages) = during(&lane, ended).await;
        stages.dedup();
        assert_eq!((stats.writes, stats.rounds, stats.frames), (1, 1, 50));
        // Three frames per sector.
        let bytes = (50u64.div_ceil(3) * 512).next_multiple_of(4096);
        assert_eq!(stats.bytes, bytes);
        let ends = Stage::RoundEnds { bytes, frames: 50 };
        assert_eq!(stages, [Stage::RoundBegins, Stage::Written, ends]);
    });
}

#[test]
fn segments_rotate_and_are_recycled() {
    let disk = MemoryDisk::new(4);
    let (lane, _) = disk.run(open(&disk, small(8))).unwrap().unwrap();
    settle(&disk, &lane);
    assert_eq!((lane.stats().filled, lane.stats().ready), (3, 2));
    let mut last = FrameLocation {
        seed: 0,
        lane: LANE,
        segment: 0,
        offset: 0,
        len: 0,
    };
    let first = lane.append(head(1), &[b"first"], None).unwrap().1;
    for index in 2..200 {
        last = lane
            .append(head(index), &[&payload(index, 3000)], None)
            .unwrap()
            .1;
        settle(&disk, &lane);
        assert_eq!(lane.durable(), Lsn(index));
        lane.release(Lsn(index.saturating_sub(10)));
        settle(&disk, &lane);
        let stats = lane.stats();
        assert!(stats.segments <= 4, "{stats:?}");
        assert!(stats.filled + 1 < 10, "{stats:?}");
    }
    assert!(last.segment > 25, "{last:?}");
    assert!(lane.stats().recycled > 20, "{:?}", lane.stats());
    let reader = FrameReader::new(disk.shared(), "wal");
    assert!(disk.run(reader.read(vec![first])).unwrap().is_err());
    let read = disk.run(reader.read(vec![last])).unwrap().unwrap();
    assert_eq!(read, [payload(199, 3000)]);
    let files = disk.contents().len();
    assert!(files <= 9, "{files} files");
}

#[test]
fn segments_are_fully_preallocated() {
    let disk = MemoryDisk::new(4);
    let (lane, _) = disk.run(open(&disk, small(8))).unwrap().unwrap();
    for index in 1..=20 {
        lane.append(head(index), &[&payload(index, 3000)], None)
            .unwrap();
        settle(&disk, &lane);
    }
    for (path, bytes) in disk.contents() {
        assert_eq!(bytes.len(), 8 * 4096, "{path}");
    }
}

#[test]
fn failed_write_or_sync_stops_lane() {
    for durable_writes in [true, false] {
        let kind = if durable_writes {
            OpKind::Write
        } else {
            OpKind::Sync
        };
        test(2, async |disk| {
            let options = LaneOptions {
                durable_writes,
                ..small(16)
            };
            let (lane, _) = open(&disk, options).await.unwrap();
            let told: Rc<RefCell<Vec<Result<(), WalError>>>> = Rc::default();
            let append = |index| {
                let told = told.clone();
                let done: Done = Box::new(move |result| told.borrow_mut().push(result));
                lane.append(head(index), &[b"x"], Some(done))
            };
            append(1).unwrap();
            append(2).unwrap();
            disk.fail_next("wal/lane-00003/00000000000000000001.seg", kind);
            let error = lane.run().await.unwrap_err();
            assert_eq!(error.class(), Class::Fatal);
            assert!(
                error.to_string().contains("00000000000000000001.seg"),
                "{error}"
            );
            assert_eq!(*told.borrow(), [Err(error.clone()), Err(error.clone())]);
            assert_eq!(append(3).unwrap_err(), error);
            assert_eq!(lane.flush().await, Err(error.clone()));
            let before = disk.operations();
            assert_eq!(lane.run().await, Err(error), "it ran again");
            assert_eq!(disk.operations(), before, "a sync was tried again");
            assert_eq!(lane.durable(), Lsn(0));
        });
    }
}

#[test]
fn oversized_frame_and_full_queue_are_rejected() {
    test(1, async |disk| {
        let (lane, _) = open(&disk, small(4)).await.unwrap();
        let max = 3 * 8 * 504 - 64;
        lane.append(head(1), &[&payload(1, max)], None).unwrap();
        let refused = lane
            .append(head(2), &[&payload(1, max + 1)], None)
            .unwrap_err();
        assert_eq!(
            refused,
            WalError::TooLarge {
                len: max as u64 + 1,
                max: max as u64
            }
        );
        assert_eq!(lane.next(), Lsn(2));
        let options = LaneOptions {
            queue_bytes: 1000,
            ..small(4)
        };
        let disk = MemoryDisk::new(1);
        disk.set_immediate(true);
        let (lane, _) = open(&disk, options).await.unwrap();
        lane.append(head(1), &[&[0; 900]], None).unwrap();
        assert_eq!(
            lane.append(head(1), &[&[0; 100]], None).unwrap_err(),
            WalError::Busy
        );
    });
}

#[test]
fn stop_flushes_queue_and_rejects_appends() {
    test(1, async |disk| {
        let (lane, _) = open(&disk, small(4)).await.unwrap();
        for index in 1..=4 {
            lane.append(head(index), &[&payload(index, 3000)], None)
                .unwrap();
        }
        lane.stop();
        assert_eq!(
            lane.append(head(5), &[], None).unwrap_err(),
            WalError::Stopped
        );
        assert_eq!(lane.run().await, Ok(()));
        // The closing frame records that the four before it are durable.
        assert_eq!(lane.durable(), Lsn(5));
        assert_eq!(
            lane.append(head(5), &[], None).unwrap_err(),
            WalError::Stopped
        );
    });
}

#[test]
fn completion_callback_may_append() {
    test(1, async |disk| {
        let (lane, _) = open(&disk, small(8)).await.unwrap();
        let again = lane.clone();
        let done: Done = Box::new(move |_| {
            again.append(head(2), &[b"second"], None).unwrap();
        });
        lane.append(head(1), &[b"first"], Some(done)).unwrap();
        during(&lane, async {
            lane.flush().await.unwrap();
            lane.flush().await.unwrap();
            assert_eq!(lane.durable(), Lsn(2));
        })
        .await;
    });
}

#[test]
fn bytes_since_counts_a_block_for_each_small_write() {
    let disk = MemoryDisk::new(1);
    let (lane, _) = disk.run(open(&disk, small(64))).unwrap().unwrap();
    assert_eq!(lane.bytes_since(Lsn(1)), 0);
    for index in 1..=200 {
        lane.append(head(index), &[&[0; 30]], None).unwrap();
        settle(&disk, &lane);
    }
    let near = |lsn, want: u64| {
        let bytes = lane.bytes_since(Lsn(lsn));
        assert!(
            bytes.abs_diff(want) <= 64 << 10,
            "since {lsn}: {bytes}, not {want}"
        );
    };
    near(1, 200 * 4096);
    near(101, 100 * 4096);
    near(200, 4096);
    assert_eq!(lane.bytes_since(Lsn(201)), 0);
    lane.release(Lsn(150));
    settle(&disk, &lane);
    near(151, 50 * 4096);
}

#[test]
fn read_errors_report_location() {
    test(1, async |disk| {
        let (lane, _) = open(&disk, small(8)).await.unwrap();
        let place = lane.append(head(1), &[b"hello"], None).unwrap().1;
        during(&lane, lane.flush()).await.unwrap();
        let path = "wal/lane-00003/00000000000000000001.seg";
        disk.flip_bit(path, u64::from(place.offset) + 2, 5);
        let error = FrameReader::new(disk.shared(), "wal")
            .read(vec![place])
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("{path}: offset 4096: the frame is damaged")
        );
    });
}

#[test]
fn invalid_options_and_eras_are_rejected() {
    test(1, async |disk| {
        let make = |era, tail, options| {
            Lane::create(disk.shared(), "wal".into(), LANE, era, ME, tail, options)
        };
        for options in [
            LaneOptions {
                segment_bytes: 5000,
                ..small(8)
            },
            small(1),
            small(1 << 21),
            LaneOptions {
                spare_segments: 0,
                ..small(8)
            },
        ] {
            assert!(matches!(
                make(1, None, options).await,
                Err(WalError::Misuse(_))
            ));
        }
        assert!(matches!(
            make(0, None, small(8)).await,
            Err(WalError::Misuse(_))
        ));
        make(1, None, small(8)).await.unwrap();
        assert!(matches!(
            make(2, None, small(8)).await,
            Err(WalError::Exists(_))
        ));
        let images = recover(&disk, "wal", ME).await.unwrap();
        let tail = Some(images[0].tail.clone());
        assert!(matches!(
            make(1, tail.clone(), small(8)).await,
            Err(WalError::Misuse(_))
        ));
        make(2, tail, small(8)).await.unwrap();
        assert!(disk.open("wal/lane-00003/x", OpenMode::READ).await.is_err());
    });
}

#[test]
fn log_that_outgrows_its_usual_files_writes_no_more_zeros() {
    let (disk, options) = (MemoryDisk::new(1), small(16));
    let (lane, _) = disk.run(open(&disk, options)).unwrap().unwrap();
    let (mut running, mut filled) = (std::pin::pin!(lane.run()), Vec::new());
    for index in 1..=3 * options.keep_segments as u64 + 6 {
        lane.append(head(index), &[&[1; 40_000]], None).unwrap();
        assert!(disk.run(running.as_mut()).is_none());
        assert_eq!(lane.durable().0, index);
        filled.push(lane.stats().filled);
    }
    assert!(lane.stats().segments >= filled.len());
    assert_eq!(filled.last(), filled.get(filled.len() / 2), "{filled:?}");
}
