//! Tests of disk classification and of the reported limiting metric.
#![allow(clippy::unwrap_used)]

use super::{Class, by_etcd, by_stoa};
use crate::disk::case::{Case, Pattern, Server};
use crate::disk::exhaust::Exhaustion;
use crate::disk::judged::Judged;
use crate::disk::results::Results;
use crate::disk::world;
use tuning::device::Kind;

#[test]
fn reads_limit_the_nodes_and_one_pause_leaves_that_open() {
    let paused = [&[1_500_000][..], &[200; 999]].concat();
    for (took_us, rating) in [
        (vec![200; 1000], (Some(100_000), false)),
        // 150 a second, eight at a time.
        (vec![53_000; 1000], (Some(500), false)),
        (paused, (Some(2000), true)),
    ] {
        let mut results = world::disk(Kind::Nvme, 60, 200);
        results.server = Server::Stoa;
        world::replace(&mut results, super::plan::queued()[2], &took_us);
        let judged = Judged::new(results);
        assert_eq!((judged.nodes(), judged.may_be_better()), rating);
    }
}

#[test]
fn any_number_of_nodes_can_be_required() {
    for (text, is_met) in [
        ("medium", true),
        ("501 nodes", true),
        ("1,000", false),
        ("2m", false),
    ] {
        let nodes = super::required_nodes(text).unwrap();
        let mut results = world::disk(Kind::Nvme, 60, 200);
        (results.server, results.required_nodes) = (Server::Stoa, Some(nodes));
        // 150 reads a second are enough for 512 nodes.
        world::replace(&mut results, super::plan::queued()[2], &[53_000; 1000]);
        assert_eq!(
            Judged::new(results).verdict(nodes).is_met(),
            Some(is_met),
            "{text}"
        );
    }
    assert!(
        super::required_nodes("huge")
            .unwrap_err()
            .contains("number of nodes")
    );
}

#[test]
fn timeouts_follow_no_single_sync_and_need_enough_of_them() {
    let log = Case::new(Pattern::Etcd);
    let mut results = world::disk(Kind::Nvme, 60, 200);
    world::repeat(&mut results, log, &[60, 3_000_000, 60]);
    let timeouts = Judged::new(results).timeouts.unwrap();
    assert_eq!((timeouts.heartbeat_ms, timeouts.election_ms), (100, 1000));

    let mut few = Results::default();
    world::replace(&mut few, log, &[30_000; 999]);
    assert_eq!(Judged::new(few).timeouts, None);
}

#[test]
fn slow_tail_is_unfit_with_reason() {
    let judged = Judged::new(world::disk(Kind::Scsi, 8_300, 24_000));
    assert_eq!(judged.class(), Some(Class::Unfit));
    let reason = "commit, p99 (etcd) is 24 ms, and 50 nodes need at most 10 ms";
    assert_eq!(judged.reason(), reason);
}

#[test]
fn narrow_miss_does_not_read_as_met() {
    let judged = Judged::new(world::disk(Kind::Scsi, 3_000, 10_020));
    let reason = "commit, p99 (etcd) is over 10 ms, and 50 nodes need at most 10 ms";
    assert_eq!(judged.reason(), reason);
}

#[test]
fn etcd_and_stoa_have_separate_thresholds() {
    // 400 writes/s with a flat tail is medium for etcd, which needs 500 for large.
    let results = world::disk(Kind::Nvme, 2_500, 4_000);
    assert_eq!(by_etcd(&results).unwrap().class, Class::Medium);
    assert_eq!(by_stoa(&results).unwrap().class, Class::Xlarge);
    let mut judged = Judged::new(results);
    assert_eq!(judged.class(), Some(Class::Medium));
    judged.results.server = Server::Stoa;
    assert_eq!(judged.class(), Some(Class::Xlarge));
}

#[test]
fn slow_sync_during_checkpoint_lowers_class() {
    let mut results = world::disk(Kind::Nvme, 60, 200);
    let beside = Case::new(Pattern::Etcd).with_background();
    world::replace(&mut results, beside, &[30_000; 200]);
    let judged = by_etcd(&results).unwrap();
    assert_eq!(judged.class, Class::Unfit);
    let number = judged
        .numbers
        .iter()
        .find(|number| number.class == Class::Unfit)
        .unwrap();
    assert_eq!(number.what, "sync beside a checkpoint, p99");
}

#[test]
fn later_slowdown_lowers_class() {
    let class = |change: &dyn Fn(&mut Results)| {
        let mut results = world::disk(Kind::Nvme, 60, 200);
        change(&mut results);
        let judged = Judged::new(results);
        (judged.class().unwrap(), judged.reason())
    };
    let log = Case::new(Pattern::Etcd);
    // The disk slowed down during the run.
    let (found, reason) = class(&|results| {
        world::repeat(results, log, &[30_000; 100]);
    });
    assert_eq!(found, Class::Unfit);
    assert!(reason.contains("33.3/s"), "{reason}");
    // Writes exceeded the election timeout.
    let (found, reason) = class(&|results| {
        let mut times = [60; 1000];
        times[500..502].fill(1_600_000);
        world::repeat(results, Case::new(Pattern::DirectDsync), &times);
    });
    assert_eq!(found, Class::Unfit);
    assert!(reason.contains("second-slowest sync"), "{reason}");
    // A single long write may be a machine pause, and a few outliers do not count as the tail.
    let (found, reason) = class(&|results| {
        let mut times = [60; 1000];
        times[500] = 1_600_000;
        let plain = Case::new(Pattern::OverwriteFdatasync).depth(8);
        world::repeat(results, plain, &times);
        let mut times = [60; 1000];
        times[7..9].fill(15_000);
        world::repeat(results, log, &times);
    });
    assert_eq!(found, Class::Xlarge, "{reason}");
    // Burst credits ran out.
    for (last_per_second, wanted) in [(30.0, Class::Unfit), (100.0, Class::Medium)] {
        let (found, reason) = class(&|results| {
            results.exhaustion.push(Exhaustion {
                what: "durable writes of 4 KiB",
                block_bytes: 4096,
                is_synced: true,
                seconds: 60.0,
                bytes: 1 << 20,
                first_per_second: 9000.0,
                last_per_second,
                fell_at: Some(10.0),
                rates: Vec::new(),
            });
        });
        assert_eq!(found, wanted, "{reason}");
        assert!(reason.contains("sustained"), "{reason}");
    }
}

#[test]
fn incomplete_run_can_fail_but_not_pass_a_disk() {
    let gaps: [fn(&mut Results); 5] = [
        |all| world::repeat(all, Case::new(Pattern::Wal), &[5000; 20]),
        |all| all.measurements.retain(|m| m.case.pattern != Pattern::Wal),
        |all| all.measurements.retain(|m| m.case.depth != 8),
        |all| world::replace(all, Case::new(Pattern::Wal), &[60; 99]),
        |all| all.lacks_exhaustion = true,
    ];
    for gap in gaps {
        let [fast, slow] = [60, 24_000].map(|us| {
            let mut results = world::disk(Kind::Nvme, us, us);
            gap(&mut results);
            Judged::new(results)
        });
        assert_eq!((fast.class(), slow.class()), (None, Some(Class::Unfit)));
        assert!(fast.reason().contains("too little"), "{}", fast.reason());
    }
}

#[test]
fn stoa_verdict_uses_its_chosen_sync_method() {
    let judged = |probe_us| {
        // `O_DSYNC` through io_uring commits 36 times a second, a write and a sync 223 times.
        let mut results = world::disk(Kind::Virtio, 4_480, 4_480);
        let (dsync, synced) = (Case::new(Pattern::Wal), Case::new(Pattern::WalWriteSync));
        world::replace(&mut results, dsync, &[27_800; 100]);
        world::replace(
            &mut results,
            Case::new(Pattern::DirectDsync),
            &[27_800; 100],
        );
        world::replace(&mut results, synced, &[4_480; 100]);
        let probe = Case::new(Pattern::DirectDsyncPwrite);
        world::replace(&mut results, probe, &[probe_us; 100]);
        by_stoa(&results).unwrap().commits_alone.round()
    };
    assert_eq!(judged(150), 223.0);
    // The profile of a spinning disk always uses `O_DSYNC`.
    assert_eq!(judged(27_800), 36.0);
}

#[test]
fn few_samples_or_a_busy_host_are_inconclusive() {
    let log = Case::new(Pattern::Etcd);
    let mut outliers = [60; 60];
    outliers[..2].fill(40_000);
    for took_us in [&[30_000; 12][..], &outliers] {
        let mut results = world::disk(Kind::Nvme, 60, 200);
        world::replace(&mut results, log, took_us);
        let judged = Judged::new(results);
        assert_eq!(judged.class(), None);
        assert!(judged.reason().contains("too few"), "{}", judged.reason());
    }
    let busy = |write_us, tail_us| {
        let mut results = world::disk(Kind::Nvme, write_us, tail_us);
        let second = std::time::Duration::from_secs(1);
        for measured in &mut results.rounds {
            measured.recorder.waited = Some((second / 5, second));
        }
        Judged::new(results)
    };
    let judged = busy(8_300, 24_000);
    assert_eq!(judged.class(), None);
    assert!(judged.reason().contains("busy"), "{}", judged.reason());
    // What a disk reaches in spite of the load, it has reached.
    let judged = busy(2_500, 4_000);
    assert_eq!(judged.verdict(250).is_met(), Some(true));
    assert_eq!(judged.verdict(1000).is_met(), None);
    assert!(judged.may_be_better());
}
