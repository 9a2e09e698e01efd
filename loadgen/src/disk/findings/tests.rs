//! Tests of the findings for sound and unsafe disks.
#![allow(clippy::unwrap_used)]

use super::{Severity, find};
use crate::disk::case::{Case, Pattern};
use crate::disk::judged::Judged;
use crate::disk::results::Results;
use crate::disk::stalls::Stalls;
use crate::disk::verdict::Class;
use crate::disk::world;
use tuning::device::Kind;

fn names(results: &Results) -> Vec<(&'static str, Severity)> {
    let found = find(results, &Stalls::default());
    found
        .into_iter()
        .map(|finding| (finding.name, finding.gravity))
        .collect()
}

#[test]
fn healthy_disk_has_no_findings() {
    let mut results = world::disk(Kind::Nvme, 60, 200);
    results.device.write_cache = Some("write back".into());
    results.device.fua = Some(true);
    assert_eq!(names(&results), []);
}

#[test]
fn implausibly_fast_hdd_sync_needs_a_power_cut() {
    let mut results = world::disk(Kind::Scsi, 150, 400);
    results.device.rotational = Some(true);
    assert_eq!(names(&results), [("too-fast", Severity::Warning)]);
    let mut judged = Judged::new(results);
    assert_eq!(judged.verdict(Class::Small as u32).is_met(), None);
    judged.results.has_passed_power_cut = true;
    assert_eq!(judged.class(), Some(Class::Xlarge));
    // A virtual device's `rotational` flag is ignored.
    let mut results = world::disk(Kind::Virtio, 150, 400);
    results.device.rotational = Some(true);
    assert_eq!(names(&results), []);
}

#[test]
fn no_op_sync_is_unfit() {
    let mut results = world::disk(Kind::Nvme, 60, 200);
    world::replace(
        &mut results,
        Case::new(Pattern::OverwriteFdatasync),
        &[4; 1000],
    );
    let found = names(&results);
    assert!(
        found.contains(&("sync-does-nothing", Severity::Unfit)),
        "{found:?}"
    );
    assert!(found.contains(&("too-fast", Severity::Unfit)), "{found:?}");
    assert_eq!(Judged::new(results).class(), Some(Class::Unfit));
}

#[test]
fn free_flush_with_write_cache_is_flagged() {
    let mut results = world::disk(Kind::Nvme, 60, 200);
    world::replace(
        &mut results,
        Case::new(Pattern::SequentialWrite),
        &[58; 1000],
    );
    assert_eq!(names(&results), []);
    results.device.write_cache = Some("write back".into());
    results.device.fua = Some(false);
    let expected = [
        ("sync-costs-nothing", Severity::Warning),
        ("cache-without-fua", Severity::Note),
    ];
    assert_eq!(names(&results), expected);
    assert_eq!(Judged::new(results).class(), None);
}

#[test]
fn memory_and_mounts_without_barriers_are_unfit() {
    let results = world::disk(Kind::Memory, 60, 200);
    assert_eq!(names(&results), [("in-memory", Severity::Unfit)]);
    let mut results = world::disk(Kind::Nvme, 60, 200);
    for options in ["rw,nobarrier", "rw,volatile", "rw,fsync=volatile"] {
        results.device.mount_options = Some(options.into());
        assert_eq!(names(&results), [("no-barriers", Severity::Unfit)]);
    }
}

#[test]
fn bursty_writes_are_flagged_as_throttling() {
    let mut results = world::disk(Kind::Virtio, 60, 200);
    // Bursts of 15 writes, each ending in a wait for the throttle's next time slice.
    let slice: Vec<u64> = (0..15).map(|n| if n == 14 { 98_000 } else { 90 }).collect();
    world::replace(
        &mut results,
        Case::new(Pattern::DirectDsync),
        &slice.repeat(20),
    );
    assert_eq!(names(&results), [("bursts", Severity::Warning)]);
}

#[test]
fn busy_cpus_are_flagged() {
    let mut results = world::disk(Kind::Nvme, 60, 200);
    let second = std::time::Duration::from_secs(1);
    for measured in &mut results.rounds {
        measured.recorder.waited = Some((second / 50, second));
    }
    assert_eq!(names(&results), []);
    for measured in &mut results.rounds {
        measured.recorder.waited = Some((second / 5, second));
    }
    assert_eq!(names(&results), [("busy-processors", Severity::Warning)]);
}
