//! Tests that a truncated lane is detected and an intact one is accepted.
#![allow(clippy::unwrap_used)]

use super::super::lane::tests::{LANE, ME, during, head, open, small};
use super::super::{Lane, LaneImage, Lsn, WalError, recover};
use super::*;
use crate::env::memory::MemoryDisk;
use crate::env::{DirectBuf, OpenMode};

fn path(number: u64) -> String {
    format!("wal/lane-00003/{number:020}.seg")
}

async fn fill(lane: &Lane, count: u64) {
    for _ in 0..count {
        let index = lane.next().0;
        lane.append(head(index), &[&[7; 3000]], None).unwrap();
        lane.flush().await.unwrap();
    }
}

/// Writes 20 frames, seven per segment, and the closing frame. Returns the end that a checkpoint
/// would record.
async fn written(disk: &MemoryDisk) -> LogEnd {
    let (lane, _) = open(disk, small(8)).await.unwrap();
    during(&lane, fill(&lane, 20)).await;
    lane.end()
}

async fn images(disk: &MemoryDisk) -> Vec<LaneImage> {
    recover(disk, "wal", ME).await.unwrap()
}

fn test(body: impl AsyncFnOnce(MemoryDisk)) {
    let disk = MemoryDisk::new(1);
    disk.run(body(disk.clone())).expect("everything waits");
}

fn early(file: &str, offset: u64, found: u64, known: u64) -> Result<(), WalError> {
    Err(WalError::EndsEarly {
        file: file.into(),
        offset,
        found,
        known,
    })
}

#[test]
fn missing_last_segment_is_reported() {
    test(async |disk| {
        let end = written(&disk).await;
        assert_eq!((end.lane, end.segment, end.lsn), (LANE.0, 3, 21));
        assert_eq!(check_ends("wal", &images(&disk).await, &[end]), Ok(()));
        disk.remove(&path(3)).await.unwrap();
        let rest = images(&disk).await;
        assert_eq!(rest[0].tail.last_lsn, Lsn(14));
        assert_eq!(check_ends("wal", &rest, &[end]), early(&path(3), 0, 14, 21));
    });
}

#[test]
fn lost_durable_tail_is_not_a_torn_write() {
    test(async |disk| {
        let end = written(&disk).await;
        let last = images(&disk).await[0].frames[19].place;
        let at = u64::from(last.offset) - 64;
        let file = disk.open(&path(3), OpenMode::WRITE).await.unwrap();
        file.write(at, DirectBuf::zeroed(8192)).await.unwrap();
        let rest = images(&disk).await;
        assert_eq!(rest[0].tail.last_lsn, Lsn(19));
        let Err(WalError::EndsEarly { file, offset, .. }) = check_ends("wal", &rest, &[end]) else {
            panic!("the lost frame is not missed");
        };
        assert_eq!(*file, *path(3));
        assert!(offset <= at && offset + 4096 > at, "{offset} for {at}");
    });
}

#[test]
fn missing_unreleased_first_segment_is_reported() {
    test(async |disk| {
        let end = written(&disk).await;
        // Reopening adds a segment with only a header, which must not count as a loss.
        open(&disk, small(8)).await.unwrap();
        let early = LogEnd { lsn: 6, ..end };
        for ends in [None, Some(&[early][..]), Some(&[end])] {
            assert_eq!(check_begins("wal", &images(&disk).await, ends), Ok(()));
        }
        disk.remove(&path(1)).await.unwrap();
        let rest = images(&disk).await;
        let lost = |number| {
            let dir = "wal/lane-00003".into();
            Err(WalError::LostSegment { dir, number })
        };
        assert_eq!(check_begins("wal", &rest, None), lost(1));
        assert_eq!(check_begins("wal", &rest, Some(&[early])), lost(1));
        // The checkpoint covers the segment's seven frames, or does not list the lane.
        let later = LogEnd { lsn: 7, ..end };
        for ends in [&[later][..], &[end], &[]] {
            assert_eq!(check_begins("wal", &rest, Some(ends)), Ok(()));
        }
        for number in [2, 3] {
            disk.remove(&path(number)).await.unwrap();
        }
        let rest = images(&disk).await;
        assert_eq!(check_begins("wal", &rest, Some(&[later])), lost(3));
    });
}

#[test]
fn missing_lane_is_reported() {
    test(async |disk| {
        let end = written(&disk).await;
        assert_eq!(check_ends("wal", &[], &[end]), early(&path(3), 0, 0, 21));
        let other = LogEnd { lane: 4, ..end };
        let found = check_ends("wal", &images(&disk).await, &[end, other]);
        let file = "wal/lane-00004/00000000000000000003.seg";
        assert_eq!(found, early(file, 0, 0, 21));
    });
}

#[test]
fn empty_lane_may_be_missing() {
    test(async |disk| {
        let (lane, _) = open(&disk, small(8)).await.unwrap();
        let end = lane.end();
        assert_eq!((end.lsn, end.segment), (0, 1));
        assert_eq!(check_ends("wal", &images(&disk).await, &[end]), Ok(()));
        assert_eq!(check_ends("wal", &[], &[end]), Ok(()));
    });
}

#[test]
fn end_check_passes_after_release() {
    test(async |disk| {
        written(&disk).await;
        // A new era that has only its first header.
        let (lane, _) = open(&disk, small(8)).await.unwrap();
        assert_eq!((lane.end().segment, lane.end().lsn), (3, 21));
        during(&lane, async {
            lane.release(Lsn(22));
            fill(&lane, 2).await;
        })
        .await;
        let end = lane.end();
        assert_eq!((end.segment, end.lsn), (4, 24));
        // Complete the lane's outstanding disk operations.
        while disk.step() {}
        let image = images(&disk).await;
        assert!(image[0].frames[0].lsn > Lsn(1), "nothing was released");
        assert_eq!(check_ends("wal", &image, &[end]), Ok(()));
    });
}
