//! A lane on a disk with little or no free space.

use super::*;

#[test]
fn a_full_disk_refuses_before_queueing_and_recovers() {
    let disk = MemoryDisk::new(6);
    let (lane, _) = disk.run(open(&disk, small(4))).unwrap().unwrap();
    disk.set_free_bytes(4 * 4096 + 100);
    settle(&disk, &lane);
    assert_eq!((lane.stats().ready, lane.stats().starved), (1, true));
    let mut index = 0;
    let refused = loop {
        match lane.append(head(index + 1), &[&payload(index + 1, 3900)], None) {
            Ok(_) => index += 1,
            Err(error) => break error,
        }
        settle(&disk, &lane);
    };
    assert_eq!(
        (refused.clone(), refused.class()),
        (WalError::NoSpace, Class::Retry)
    );
    assert_eq!(index, 6, "two segments of three blocks take six");
    assert_eq!(lane.next(), Lsn(7));
    settle(&disk, &lane);
    assert_eq!(lane.durable(), Lsn(6));
    disk.set_free_bytes(100 * 4096);
    let refused = lane.append(head(7), &[&payload(7, 3900)], None);
    assert_eq!(refused.unwrap_err(), WalError::NoSpace);
    settle(&disk, &lane);
    assert_eq!(lane.stats().ready, 2, "the refusal did not retry");
    lane.append(head(7), &[&payload(7, 3900)], None).unwrap();
    settle(&disk, &lane);
    assert_eq!(lane.durable(), Lsn(7));
    assert_eq!(lane.stats().ready, 2);
}

/// A lane on a disk with `free_blocks` free blocks, seven of which it must leave free.
fn beside_others(free_blocks: u64) -> (MemoryDisk, Lane) {
    let disk = MemoryDisk::new(6);
    let (lane, _) = disk.run(open(&disk, small(4))).unwrap().unwrap();
    disk.set_free_bytes(free_blocks * 4096);
    lane.leave_free(|| 7 * 4096);
    (disk, lane)
}

#[test]
fn spare_segments_leave_reserved_space() {
    let (disk, lane) = beside_others(10);
    settle(&disk, &lane);
    assert_eq!((lane.stats().ready, lane.stats().starved), (0, true));
    lane.leave_free(|| 6 * 4096);
    lane.retry_space();
    settle(&disk, &lane);
    assert_eq!((lane.stats().ready, lane.stats().starved), (1, true));
}

/// Otherwise a checkpoint that needs these frames written would deadlock.
#[test]
fn needed_segment_may_use_reserved_space() {
    let (disk, lane) = beside_others(10);
    for index in 1..=4 {
        lane.append(head(index), &[&payload(index, 3900)], None)
            .unwrap();
    }
    settle(&disk, &lane);
    assert_eq!((lane.stats().starved, lane.durable()), (true, Lsn(3)));
    lane.retry_space();
    settle(&disk, &lane);
    assert_eq!(lane.durable(), Lsn(4));
}

#[test]
fn checkpoint_segment_may_use_reserved_space() {
    let (disk, lane) = beside_others(6);
    settle(&disk, &lane);
    assert_eq!((lane.stats().ready, lane.stats().starved), (0, true));
    for _ in 0..2 {
        // The second attempt finds no space, but must still return.
        let (making, running) = (lane.clone(), lane.clone());
        let made = async move {
            let (making, running) = (pin!(making.make_room()), pin!(running.run()));
            matches!(select(making, running).await, Either::Left(_))
        };
        assert!(disk.run(made).unwrap());
        assert_eq!(lane.stats().ready, 1);
    }
}

/// A file system that is out of inodes still reports free blocks.
#[test]
fn enospc_on_segment_create_is_not_fatal() {
    let disk = MemoryDisk::new(6);
    let (lane, _) = disk.run(open(&disk, small(4))).unwrap().unwrap();
    let next = crate::wal::names::filling("wal/lane-00003", 2);
    disk.fail_next_as(&next, OpKind::Open, std::io::ErrorKind::StorageFull);
    settle(&disk, &lane);
    assert!(lane.stats().starved);
    lane.append(head(1), &[b"x"], None).unwrap();
}

/// Whichever operation finds no space, the lane goes on once it is retried, and a power failure
/// takes no frame that it called durable.
#[test]
fn enospc_in_any_operation_only_delays_log() {
    use OpKind::{Open, Remove, Rename, Sync, SyncDir, Write};
    for seed in 0..240 {
        let kind = [Write, Sync, Rename, Remove, SyncDir, Open][seed as usize % 6];
        let options = LaneOptions {
            durable_writes: seed / 6 % 2 == 0,
            keep_segments: 2 + 3 * (seed as usize / 12 % 2),
            ..small(16)
        };
        let disk = MemoryDisk::new(seed);
        let (lane, _) = disk.run(open(&disk, options)).unwrap().unwrap();
        let mut running = pin!(lane.run());
        for index in 1..=20 {
            if index % 10 == seed / 24 {
                disk.fail_next_as("wal", kind, std::io::ErrorKind::StorageFull);
            }
            // Two writes in one round.
            for index in [2 * index - 1, 2 * index] {
                let payload = payload(index, 9000);
                lane.append(head(index), &[&payload], None).unwrap();
            }
            lane.release(Lsn((2 * index).saturating_sub(10)));
            for _ in 0..3 {
                assert_eq!(disk.run(running.as_mut()), None, "seed {seed}: {kind:?}");
                lane.retry_stalled();
                lane.retry_space();
            }
            assert_eq!(lane.durable(), Lsn(2 * index), "seed {seed}: {kind:?}");
        }
        disk.crash();
        let images = disk.run(recover(&disk, "wal", ME)).unwrap().unwrap();
        let found = images[0].frames.iter().rev().take(10);
        let found = found.map(|frame| frame.payload.to_vec());
        let wanted = (31..=40).rev().map(|index| payload(index, 9000));
        assert!(found.eq(wanted), "seed {seed}: {kind:?}");
    }
}
