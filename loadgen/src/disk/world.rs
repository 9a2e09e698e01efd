//! Synthetic measurements for testing the evaluation.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::case::{Case, Pattern};
use super::measure::Measurement;
use super::recorder::Recorder;
use super::results::Results;
use tuning::device::{Device, Kind};

/// A device of `kind` with ext4 and otherwise unknown properties.
pub fn device(kind: Kind) -> Device {
    Device {
        file_system: Some("ext4".into()),
        mount_options: Some("rw,relatime".into()),
        kind,
        is_virtual: kind == Kind::Virtio,
        ..Device::default()
    }
}

/// A measurement with the given latencies, issued `case.depth` at a time.
pub fn measured(case: Case, took_us: &[u64]) -> Measurement {
    measured_at(Duration::ZERO, case, took_us)
}

/// Adds a second round, an hour into the run.
pub fn repeat(results: &mut Results, case: Case, took_us: &[u64]) {
    results.add(measured_at(Duration::from_secs(3600), case, took_us));
}

fn measured_at(mut at: Duration, case: Case, took_us: &[u64]) -> Measurement {
    let zero = Instant::now();
    let mut recorder = Recorder::new(zero);
    for together in took_us.chunks(case.depth) {
        let times = together.iter().map(|us| Duration::from_micros(*us));
        for took in times.clone() {
            recorder.record(zero + at, zero + at + took);
        }
        at += times.max().unwrap_or_default();
    }
    Measurement { case, recorder }
}

/// A disk whose durable writes take `write_us`, except for 2% that take `tail_us`.
pub fn disk(kind: Kind, write_us: u64, tail_us: u64) -> Results {
    let mut times = vec![write_us; 9800];
    times.extend([tail_us; 200]);
    let one = Case::new;
    let durable = [
        one(Pattern::OverwriteFdatasync),
        one(Pattern::DirectDsync),
        one(Pattern::DirectDsync).logs(2),
        one(Pattern::Etcd),
        one(Pattern::Etcd).depth(64),
        one(Pattern::Etcd).with_background(),
        one(Pattern::Wal),
        one(Pattern::Wal).depth(64),
        one(Pattern::Wal).with_background(),
        one(Pattern::WalWriteSync),
    ];
    let mut measurements: Vec<Measurement> = durable
        .into_iter()
        .map(|case| measured(case, &times))
        .collect();
    measurements.push(measured(one(Pattern::BufferedUnsynced), &[3; 1000]));
    measurements.push(measured(
        one(Pattern::SequentialWrite),
        &vec![write_us / 3; 1000],
    ));
    measurements.extend(super::plan::queued().map(|case| measured(case, &[200; 1000])));
    Results {
        dir: PathBuf::from("/disk"),
        device: device(kind),
        rounds: measurements.clone(),
        measurements,
        ..Results::default()
    }
}

pub fn replace(results: &mut Results, case: Case, took_us: &[u64]) {
    results.measurements.retain(|known| known.case != case);
    results.rounds.retain(|known| known.case != case);
    results.add(measured(case, took_us));
}
