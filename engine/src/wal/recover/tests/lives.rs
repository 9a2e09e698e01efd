//! Crashes and restarts a lane at random, and checks that no acknowledged frame is lost.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::collections::BTreeSet;

use testkit::random::Random;

use super::*;
use crate::format::manifest::LogEnd;

/// The expected state, tracked across all crashes of one run.
struct Promise {
    acknowledged: Rc<Cell<u64>>,
    appended: u64,
    released: u64,
    /// LSNs of closing frames, which recovery does not return.
    closed: BTreeSet<u64>,
    /// The end that a checkpoint would have recorded.
    end: LogEnd,
}

/// Runs one era of the lane until it crashes. Each frame's index equals its LSN.
fn live(disk: &MemoryDisk, random: &mut Random, promise: &mut Promise, options: LaneOptions) {
    let crash_after = random.below(120);
    disk.crash_at(disk.operations() + 1 + crash_after);
    let opened = disk.run(open(disk, options));
    if let Some(opened) = opened {
        let (lane, images) = opened.unwrap();
        if let Some(image) = images.first() {
            check(image, promise);
        }
        check_ends("wal", &images, &[promise.end]).unwrap();
        assert!(
            lane.next().0 > promise.acknowledged.get(),
            "what was promised is gone"
        );
        // The LSNs of lost, unacknowledged frames are reused.
        promise.appended = lane.next().0 - 1;
        promise.closed.retain(|lsn| *lsn <= promise.appended);
        promise.acknowledged.set(promise.appended);
        let work = async {
            for _ in 0..random.below(60) {
                for _ in 0..=random.below(4) {
                    let index = lane.next().0;
                    let acknowledged = promise.acknowledged.clone();
                    let done: Done = Box::new(move |result| {
                        if result.is_ok() {
                            assert_eq!(acknowledged.get() + 1, index, "out of order");
                            acknowledged.set(index);
                        }
                    });
                    match lane.append(head(index), &[&payload(index)], Some(done)) {
                        Ok((lsn, _)) => promise.appended = lsn.0,
                        Err(WalError::Busy) => break,
                        Err(error) => panic!("{error}"),
                    }
                }
                if random.below(3) > 0 {
                    lane.flush().await.unwrap();
                }
                if random.below(8) == 0 {
                    let acknowledged = promise.acknowledged.get();
                    promise.released = promise.released.max(random.below(acknowledged + 2));
                    promise.end = lane.end();
                    lane.release(Lsn(promise.released));
                }
            }
        };
        disk.run(during(&lane, work));
        if lane.next().0 - 1 > promise.appended {
            promise.appended += 1;
            promise.closed.insert(promise.appended);
        }
    }
    if random.below(6) > 0 {
        disk.crash();
    } else {
        // A process kill without power loss: submitted operations still complete.
        disk.crash_at(u64::MAX);
        while disk.step() {}
        if disk.is_frozen() {
            disk.crash();
        }
    }
}

fn check(image: &LaneImage, promise: &Promise) {
    let found = indexes(image);
    let segments = image.tail.segments.first();
    let first = segments.map_or(1, |segment| segment.first_lsn);
    let last = image.tail.last_lsn.0;
    let all = (first..=last).filter(|lsn| !promise.closed.contains(lsn));
    assert_eq!(found, all.collect::<Vec<_>>(), "not in order");
    assert!(
        first <= promise.released.max(1),
        "{first} is the first, not {}",
        promise.released
    );
    let acknowledged = promise.acknowledged.get();
    assert!(
        last >= acknowledged,
        "{last} is the last, {acknowledged} was promised"
    );
    assert!(last <= promise.appended, "{last} was never appended");
    for frame in &image.frames {
        assert_eq!(frame.head, head(frame.lsn.0));
    }
}

fn many_lives(seed: u64, break_sync: Option<fn(&str, SyncKind) -> bool>) -> u64 {
    let disk = MemoryDisk::new(seed);
    if let Some(breaks) = break_sync {
        disk.ignore_sync(Rc::new(breaks));
    }
    let mut random = Random(seed);
    let mut promise = Promise {
        acknowledged: Rc::default(),
        appended: 0,
        released: 0,
        closed: BTreeSet::new(),
        end: LogEnd::default(),
    };
    let durable_writes = seed.is_multiple_of(2);
    for _ in 0..12 {
        let segment_bytes = 4096 * [6, 6, 8][random.below(3) as usize];
        let options = LaneOptions {
            segment_bytes,
            durable_writes,
            keep_segments: 4,
            queue_bytes: 30_000,
            writes_zeros: true,
            spare_segments: 1 + random.below(2) as usize,
        };
        live(&disk, &mut random, &mut promise, options);
    }
    disk.trace()
}

#[test]
fn durable_frames_survive_repeated_crashes() {
    let seeds = std::env::var("WAL_SEEDS")
        .ok()
        .and_then(|seeds| seeds.parse().ok())
        .unwrap_or(150);
    for seed in 0..seeds {
        let lives = std::panic::catch_unwind(|| many_lives(seed, None));
        assert!(lives.is_ok(), "seed {seed}");
    }
}

#[test]
fn crash_runs_are_deterministic_per_seed() {
    assert_eq!(many_lives(7, None), many_lives(7, None));
    assert_ne!(many_lives(7, None), many_lives(9, None));
}

#[test]
fn wal_needs_every_sync() {
    let breaks: [fn(&str, SyncKind) -> bool; 3] = [
        |_, kind| kind == SyncKind::File,
        |_, kind| kind == SyncKind::Dir,
        |_, kind| kind == SyncKind::Write,
    ];
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let seen = breaks.map(|broken| {
        (0..60).any(|seed| std::panic::catch_unwind(|| many_lives(seed, Some(broken))).is_err())
    });
    std::panic::set_hook(hook);
    assert_eq!(seen, [true; 3]);
}
