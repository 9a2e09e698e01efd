//! Tests that recovery reports flipped bits, corrupt headers and damaged files.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use super::*;
use crate::env::DirectBuf;
use crate::format::sector;

/// Flips one bit in every `step`th byte of `file` from `from` on, one at a time. Returns how many
/// flips recovery reported. The others must not change the recovered frames.
fn flipped(disk: &MemoryDisk, file: &str, from: u64, step: usize, whole: &LaneImage) -> usize {
    let len = disk
        .contents()
        .iter()
        .find(|(name, _)| name == file)
        .map_or(0, |(_, bytes)| bytes.len() as u64);
    let mut named = 0;
    for byte in (from..len).step_by(step) {
        disk.flip_bit(file, byte, (byte % 8) as u8);
        match disk.run(found(disk)).unwrap() {
            Ok(image) => assert_eq!(image.frames, whole.frames, "byte {byte}"),
            Err(WalError::Corrupt { file: at, .. }) => {
                assert_eq!(*at, *file);
                named += 1;
            }
            Err(error) => panic!("byte {byte}: {error}"),
        }
        disk.flip_bit(file, byte, (byte % 8) as u8);
    }
    named
}

#[test]
fn bit_flip_in_any_frame_is_reported() {
    for closed in [true, false] {
        let disk = MemoryDisk::new(1);
        match closed {
            true => drop(disk.run(era(&disk, 1, 12)).unwrap()),
            false => drop(killed(&disk, 1, 12)),
        }
        let frames = disk.run(found(&disk)).unwrap().unwrap().frames;
        for frame in &frames {
            let place = frame.place;
            let path = path(place.segment);
            let start = head_offset(place.offset);
            let last = sector::offset_of(4096 + frame.payload.len() - 1 + 64) as u64;
            let last = start + last - sector::offset_of(4096) as u64;
            for byte in [start, start + 24, u64::from(place.offset), last] {
                disk.flip_bit(&path, byte, 3);
                let result = disk.run(found(&disk)).unwrap();
                let Err(WalError::Corrupt { file, offset, .. }) = result else {
                    panic!("frame {:?} byte {byte} of {closed}", frame.lsn);
                };
                assert_eq!((&*file, offset), (&*path, start));
                disk.flip_bit(&path, byte, 3);
            }
        }
    }
}

/// No later frame records that the last frames were durable. The sector stamps prove that they were
/// fully written, whether zeros or recycled data follow them.
#[test]
fn bit_flip_near_tail_is_reported_or_harmless() {
    for recycled in [false, true] {
        let disk = MemoryDisk::new(3);
        let (lane, _) = disk.run(open(&disk, small(8))).unwrap().unwrap();
        for index in 1..=if recycled { 48 } else { 3 } {
            lane.append(head(index), &[&payload(index)], None).unwrap();
            assert!(disk.run(lane.run()).is_none());
            lane.release(Lsn(index));
        }
        assert_eq!(lane.stats().recycled > 2, recycled);
        // Several frames in one write, with padding after the last.
        for index in [50, 51, 52, 53] {
            lane.append(head(index), &[&payload(index)], None).unwrap();
        }
        assert!(disk.run(lane.run()).is_none());
        let whole = disk.run(found(&disk)).unwrap().unwrap();
        let last = whole.frames.last().unwrap().place.segment;
        let first = whole
            .frames
            .iter()
            .find(|frame| frame.place.segment == last);
        let from = head_offset(first.unwrap().place.offset);
        let named = flipped(&disk, &path(last), from, 3, &whole);
        assert!(named > 1000, "{named} of many");
    }
}

#[test]
fn header_survives_one_damaged_copy() {
    test(1, async |disk| {
        era(&disk, 1, 12).await;
        let image = found(&disk).await.unwrap();
        for segment in &image.tail.segments {
            let path = path(segment.number);
            disk.flip_bit(&path, 40, 1);
            assert_eq!(found(&disk).await.unwrap(), image);
            disk.flip_bit(&path, 2048 + 41, 1);
            let error = found(&disk).await.unwrap_err();
            assert!(matches!(&error, WalError::Corrupt { file, offset: 0, .. } if **file == *path));
            disk.flip_bit(&path, 40, 1);
            disk.flip_bit(&path, 2048 + 41, 1);
        }
    });
}

#[test]
fn missing_unreleased_segment_is_reported() {
    test(1, async |disk| {
        era(&disk, 1, 30).await;
        let image = found(&disk).await.unwrap();
        assert!(image.tail.segments.len() >= 4);
        disk.remove(&path(3)).await.unwrap();
        let error = found(&disk).await.unwrap_err();
        assert_eq!(
            error,
            WalError::LostSegment {
                dir: "wal/lane-00003".into(),
                number: 3
            }
        );
        disk.remove(&path(1)).await.unwrap();
        disk.remove(&path(2)).await.unwrap();
        let rest = found(&disk).await.unwrap();
        let first = image
            .frames
            .iter()
            .position(|frame| frame.place.segment == 4)
            .unwrap();
        assert_eq!(rest.frames[..], image.frames[first..]);
        assert_eq!(rest.tail.last_lsn, Lsn(31));
    });
}

#[test]
fn gap_between_eras_is_corruption() {
    test(1, async |disk| {
        era(&disk, 1, 3).await;
        era(&disk, 4, 5).await;
        era(&disk, 6, 6).await;
        let image = found(&disk).await.unwrap();
        assert_eq!(indexes(&image), (1..=6).collect::<Vec<_>>());
        let eras: Vec<u64> = image.frames.iter().map(|frame| frame.era).collect();
        assert_eq!(eras, [1, 1, 1, 2, 2, 3]);
        assert_eq!(
            (image.tail.era, era_after(std::slice::from_ref(&image))),
            (3, 4)
        );
        // The last frame of the second era. Only the next era's header proves that it was durable.
        let place = image.frames[4].place;
        disk.flip_bit(&path(place.segment), u64::from(place.offset), 0);
        let error = found(&disk).await.unwrap_err();
        assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
        assert!(error.to_string().contains(&path(place.segment)), "{error}");
    });
}

#[test]
fn foreign_identity_and_newer_format_are_rejected() {
    test(1, async |disk| {
        era(&disk, 1, 3).await;
        let file = Arc::<str>::from(path(1));
        let other = Identity {
            cluster: ClusterId(5),
            ..ME
        };
        let error = recover(&disk, "wal", other).await.unwrap_err();
        let (own, found) = (5, 0xc1);
        assert_eq!(
            error,
            WalError::OtherCluster {
                file: file.clone(),
                found,
                own
            }
        );
        let other = Identity {
            member: MemberId(6),
            ..ME
        };
        let error = recover(&disk, "wal", other).await.unwrap_err();
        let (own, found) = (6, 0xa1);
        assert_eq!(
            error,
            WalError::OtherMember {
                file: file.clone(),
                found,
                own
            }
        );
        patch(&disk, &path(1), 0, |block| (block[8], block[2056]) = (9, 9)).await;
        let error = recover(&disk, "wal", ME).await.unwrap_err();
        assert_eq!(
            error,
            WalError::NewerFormat {
                file,
                found: 9,
                known: 2
            }
        );
    });
}

#[test]
fn truncated_segment_is_reported() {
    test(1, async |disk| {
        era(&disk, 1, 3).await;
        let bytes = disk.open(&path(1), OpenMode::READ).await.unwrap();
        let bytes = bytes.read(0, 8192).await.unwrap();
        disk.remove(&path(1)).await.unwrap();
        let file = disk.open(&path(1), OpenMode::CREATE).await.unwrap();
        let mut buf = DirectBuf::zeroed(8192);
        buf.as_mut().copy_from_slice(&bytes);
        file.write(0, buf).await.unwrap();
        let error = found(&disk).await.unwrap_err();
        let text = format!(
            "{}: offset 8192: the file is shorter than its header says",
            path(1)
        );
        assert_eq!(error.to_string(), text);
    });
}

#[test]
fn spare_segments_reveal_lost_tail() {
    let disk = MemoryDisk::new(1);
    killed(&disk, 1, 12);
    let rest = async {
        let image = found(&disk).await.unwrap();
        let last = image.tail.segments.last().unwrap().number;
        disk.remove(&path(last)).await.unwrap();
        let error = found(&disk).await.map(|image| image.tail.last_lsn);
        let error = error.unwrap_err();
        let dir = "wal/lane-00003".into();
        assert_eq!(error, WalError::LostSegment { dir, number: last });
        assert!(error.to_string().contains(&path(last)), "{error}");
    };
    disk.run(rest).unwrap();
}

#[test]
fn crash_during_spare_removal_is_recoverable() {
    let mut cut_short = 0;
    for seed in 0..200 {
        let disk = MemoryDisk::new(seed);
        disk.run(era(&disk, 1, 12)).expect("everything waits");
        let whole = disk.run(found(&disk)).unwrap().unwrap().frames.len();
        // The existing spare segments no longer have the configured size.
        let larger = LaneOptions {
            segment_bytes: small(8).segment_bytes * 2,
            ..small(8)
        };
        disk.crash_at(disk.operations() + 1 + seed % 20);
        let opened = disk.run(open(&disk, larger));
        cut_short += u32::from(opened.is_none());
        disk.crash();
        let again = disk.run(found(&disk)).unwrap();
        let frames = again.map(|image| image.frames.len());
        assert_eq!(frames, Ok(whole), "seed {seed}");
    }
    assert!(cut_short > 50, "only {cut_short} crashes met the opening");
}

fn head_offset(payload: u32) -> u64 {
    sector::offset_of(sector::data_before(payload as usize) - 64) as u64
}
