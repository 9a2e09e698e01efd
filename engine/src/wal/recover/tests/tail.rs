//! Tests that torn writes are truncated and that truncated frames never reappear.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use super::*;
use crate::wal::FrameReader;

#[test]
fn empty_directory_recovers_nothing() {
    test(1, async |disk| {
        assert_eq!(recover(&disk, "wal", ME).await, Ok(vec![]));
        disk.make_dir("wal/lane-00003").await.unwrap();
        disk.make_dir("wal/something").await.unwrap();
        assert_eq!(recover(&disk, "wal", ME).await, Ok(vec![]));
        assert_eq!(era_after(&[]), 1);
        let (_, images) = open(&disk, small(8)).await.unwrap();
        assert_eq!(images, []);
        let image = found(&disk).await.unwrap();
        assert_eq!(
            (image.frames.len(), image.tail.era, image.tail.last_lsn),
            (0, 1, Lsn(0))
        );
    });
}

#[test]
fn appended_frames_are_recovered_with_locations() {
    test(1, async |disk| {
        era(&disk, 1, 40).await;
        let image = found(&disk).await.unwrap();
        assert_eq!(indexes(&image), (1..=40).collect::<Vec<_>>());
        assert!(image.tail.segments.len() > 2);
        for (lsn, frame) in (1..).zip(&image.frames) {
            assert_eq!((frame.lsn, frame.era, frame.head), (Lsn(lsn), 1, head(lsn)));
        }
        let (next, _) = open(&disk, small(8)).await.unwrap();
        for frame in &image.frames {
            let read = FrameReader::new(disk.shared(), "wal")
                .read(vec![frame.place])
                .await;
            assert_eq!(read.unwrap()[0], frame.payload);
        }
        assert_eq!((next.next(), next.durable()), (Lsn(42), Lsn(41)));
        assert!(next.bytes_since(Lsn(1)) > 40 * 1600);
    });
}

/// Resets a sector to its previous contents: zeros, or stale data if the file was `recycled`.
fn old(sector: &mut [u8], offset: u64, recycled: bool) {
    sector.fill(0);
    if recycled {
        sector.fill(0x5a);
        crate::format::sector::stamp(sector, 0, offset);
    }
}

#[test]
fn every_torn_last_write_is_truncated() {
    // Three frames in one block of eight sectors. Try every subset that could survive a crash.
    let mut kept = BTreeSet::new();
    for (subset, recycled) in (0..256u32).flat_map(|subset| [(subset, false), (subset, true)]) {
        let disk = MemoryDisk::new(1);
        let lane = killed(&disk, 1, 2);
        for index in [5, 10, 15] {
            lane.append(head(index), &[&[index as u8; 1200]], None)
                .unwrap();
        }
        assert!(disk.run(lane.run()).is_none());
        let torn = async {
            let whole = found(&disk).await.unwrap();
            assert_eq!(whole.frames.len(), 5);
            let start = u64::from(whole.frames[2].place.offset) - 64;
            patch(&disk, &path(1), start, |block| {
                for (sector, bytes) in block.chunks_mut(512).enumerate() {
                    if subset & 1 << sector == 0 {
                        old(bytes, start + sector as u64 * 512, recycled);
                    }
                }
            })
            .await;
            let image = found(&disk).await.unwrap();
            let frames = image.frames.len();
            assert_eq!(image.frames[..], whole.frames[..frames]);
            // The frames end in sectors 2, 5 and 7.
            let whole = (subset.trailing_ones(), [3, 6, 8]);
            let expected = 2 + whole
                .1
                .iter()
                .filter(|sectors| whole.0 >= **sectors)
                .count();
            assert_eq!(frames, expected, "subset {subset:08b}");
            kept.insert(frames);
            let lane = era(&disk, 100, 101).await;
            assert_eq!(lane.durable(), Lsn(frames as u64 + 3));
            let again = found(&disk).await.unwrap();
            assert_eq!(again.frames.len(), frames + 2);
            assert_eq!(again.frames[frames].head.index, 100);
        };
        disk.run(torn).unwrap();
    }
    assert_eq!(kept, BTreeSet::from([2, 3, 4, 5]));
}

#[test]
fn torn_multi_block_write_is_truncated() {
    for missing in 0..4 * 8 {
        let disk = MemoryDisk::new(1);
        let lane = killed(&disk, 1, 2);
        lane.append(head(3), &[&[7; 3 * 4096]], None).unwrap();
        assert!(disk.run(lane.run()).is_none());
        let torn = async {
            let whole = found(&disk).await.unwrap();
            let start = u64::from(whole.frames[2].place.offset) - 64;
            let at = start + missing / 8 * 4096;
            patch(&disk, &path(1), at, |block| {
                let sector = (missing % 8) as usize * 512;
                old(&mut block[sector..sector + 512], 0, false);
            })
            .await;
            // The last sectors hold only padding.
            let frames = found(&disk).await.unwrap().frames.len();
            let end = (64 + 3 * 4096u64).div_ceil(504);
            assert_eq!(
                frames,
                if missing < end { 2 } else { 3 },
                "sector {missing}"
            );
        };
        disk.run(torn).unwrap();
    }
}

#[test]
fn stale_frames_in_recycled_segment_are_ignored() {
    test(3, async |disk| {
        let (lane, _) = open(&disk, small(8)).await.unwrap();
        during(&lane, async {
            for index in 1..=60 {
                fill(&lane, index, index).await;
                lane.release(Lsn(index));
            }
        })
        .await;
        assert!(lane.stats().recycled > 2, "{:?}", lane.stats());
        let image = found(&disk).await.unwrap();
        let first = image.frames[0].lsn.0;
        assert!(first > 40, "{first} is the oldest");
        assert_eq!(indexes(&image), (first..=60).collect::<Vec<_>>());
        let files = disk.contents();
        let (last, _) = files
            .iter()
            .rfind(|(name, _)| name.ends_with(".seg"))
            .unwrap();
        assert!(*last > path(image.tail.next_segment), "nothing is ready");
        // The next file, full of stale frames, gets a new header but no new frames.
        let (_, images) = open(&disk, small(8)).await.unwrap();
        let image = found(&disk).await.unwrap();
        assert_eq!(image.frames, images[0].frames);
        assert_eq!(image.tail.era, 2);
    });
}

#[test]
fn truncated_frames_do_not_reappear_in_later_era() {
    let disk = MemoryDisk::new(1);
    killed(&disk, 1, 4);
    let rest = async {
        let image = found(&disk).await.unwrap();
        // Simulate a crash with two writes in flight that loses the third and keeps the fourth.
        // Patch the fourth's `durable` field to match.
        let third = image.frames[2].place;
        let fourth = u64::from(image.frames[3].place.offset) - 64;
        let start = u64::from(third.offset) - 64;
        let kept = disk.open(&path(1), OpenMode::READ).await.unwrap();
        let kept = kept.read(start, 4096).await.unwrap();
        patch(&disk, &path(1), fourth, |block| {
            crate::format::frame::mark(block, 2)
        })
        .await;
        patch(&disk, &path(1), start, |block| block.fill(0)).await;
        assert_eq!(found(&disk).await.unwrap().frames.len(), 2);
        era(&disk, 10, 11).await;
        assert_eq!(indexes(&found(&disk).await.unwrap()), [1, 2, 10, 11]);
        // Even if the lost write reappears, it stays truncated.
        patch(&disk, &path(1), start, |block| block.copy_from_slice(&kept)).await;
        assert_eq!(indexes(&found(&disk).await.unwrap()), [1, 2, 10, 11]);
    };
    disk.run(rest).unwrap();
}

#[test]
fn recovery_syncs_frames_left_by_kill() {
    for seed in 0..30 {
        let disk = MemoryDisk::new(seed);
        let options = LaneOptions {
            durable_writes: false,
            ..small(8)
        };
        // The process is killed between a write and its sync, without power loss.
        let lane = disk.run(open(&disk, options)).unwrap().unwrap().0;
        lane.append(head(1), &[&payload(1)], None).unwrap();
        disk.ignore_sync(Rc::new(|_, kind| kind == SyncKind::File));
        disk.run(during(&lane, lane.flush())).unwrap().unwrap();
        disk.ignore_sync(Rc::new(|_, _| false));
        disk.run(async {
            let (_, images) = open(&disk, options).await.unwrap();
            assert_eq!(images[0].frames.len(), 1);
        })
        .unwrap();
        disk.crash();
        let image = disk.run(found(&disk)).unwrap().unwrap();
        assert_eq!(image.frames.len(), 1, "seed {seed}");
    }
}
