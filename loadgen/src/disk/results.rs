//! All measurements of one disk, with lookup helpers.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tuning::device::Device;
use tuning::{Choice, DurableWrites, Profile};

use super::case::{Case, Pattern, Server};
use super::exhaust::Exhaustion;
use super::measure::Measurement;
use super::priority::CpuContention;
use super::{doubt, stalls};
use crate::measured;
use crate::model::Inputs;

/// A case that could not be measured.
#[derive(Clone, Debug)]
pub struct Failure {
    pub case: Case,
    pub why: String,
    /// True if the cause is not a disk fault, e.g. the block size is unsupported or io_uring is
    /// disabled.
    pub is_unsupported: bool,
}

/// Errors that indicate a disk or file system fault. Any other only means that the pattern cannot
/// be measured on this system.
const DISK_ERRNOS: [i32; 10] = [
    libc::EIO,
    libc::EROFS,
    libc::ENODATA,
    libc::ETIMEDOUT,
    libc::EREMOTEIO,
    libc::ENOLINK,
    libc::EBADE,
    libc::EILSEQ,
    libc::EUCLEAN,
    libc::ENODEV,
];

impl Failure {
    /// Classifies an error from running `case`.
    pub fn new(case: Case, error: &io::Error) -> Failure {
        let is_small = case.block_bytes < 4096;
        let block = case.block_bytes;
        let why = match error.kind() {
            io::ErrorKind::InvalidInput if is_small => {
                format!("the disk does not support blocks of {block} bytes ({error})")
            }
            io::ErrorKind::InvalidInput => format!("the file system does not support it ({error})"),
            io::ErrorKind::StorageFull => "the volume is full".to_owned(),
            io::ErrorKind::Interrupted => "no operation completed in time".to_owned(),
            _ => error.to_string(),
        };
        let is_disks = error.raw_os_error().map_or_else(
            || {
                // A short transfer, corrupt data, or an OS error that the WAL writer passed on
                // without its errno.
                let system = io::Error::from_raw_os_error(libc::EIO).kind();
                let kinds = [io::ErrorKind::WriteZero, io::ErrorKind::InvalidData, system];
                kinds.contains(&error.kind())
            },
            |number| DISK_ERRNOS.contains(&number),
        );
        Failure {
            case,
            why,
            is_unsupported: !is_disks,
        }
    }
}

/// A later round below this fraction of the earlier rate shows that the disk has slowed down.
const SLOWED: f64 = 0.5;

#[derive(Debug, Default)]
pub struct Results {
    pub dir: PathBuf,
    pub device: Device,
    pub server: Server,
    /// One for each case, from all its rounds. Every figure in the report comes from these.
    pub measurements: Vec<Measurement>,
    /// The single rounds, in the order of time.
    pub rounds: Vec<Measurement>,
    /// The cases whose last round alone counts, with their rate before it.
    pub slowed: Vec<(Case, f64)>,
    pub failures: Vec<Failure>,
    /// Descriptions of what was skipped.
    pub left_out: Vec<String>,
    /// Whether planned cases were skipped for lack of time or space.
    pub is_late: bool,
    pub exhaustion: Vec<Exhaustion>,
    /// Whether `--exhaust` was given and did not finish.
    pub lacks_exhaustion: bool,
    pub has_passed_power_cut: bool,
    pub inputs: Inputs,
    /// The size that `--require` names.
    pub required_nodes: Option<u32>,
    pub is_partial: bool,
    /// Whether the threads had real-time priority.
    pub is_realtime: bool,
}

impl Results {
    pub fn add(&mut self, round: Measurement) {
        self.rounds.push(round.clone());
        let mut all = self.measurements.iter_mut();
        let Some(known) = all.find(|known| known.case == round.case) else {
            return self.measurements.push(round);
        };
        // One pause is no slowdown.
        let unpaused = round.recorder.length().saturating_sub(round.max());
        let expected = known.per_second() * unpaused.as_secs_f64();
        let has_slowed = (round.recorder.count as f64) < SLOWED * expected;
        if has_slowed && !doubt::judge(&round).is_saturated {
            self.slowed.push((round.case, known.per_second()));
            *known = round;
        } else {
            known.recorder.append(&round.recorder);
        }
    }

    pub fn get(&self, case: Case) -> Option<&Measurement> {
        self.measurements.iter().find(|one| one.case == case)
    }

    /// The first round of `pattern` at depth 1. What is decided by it stays so for the whole run.
    pub fn first(&self, pattern: Pattern) -> Option<&Measurement> {
        let case = Case::new(pattern);
        self.rounds.iter().find(|one| one.case == case)
    }

    /// The second slowest durable write without background load. The slowest is ignored because it
    /// may be a machine pause.
    pub fn second_longest(&self) -> Option<Duration> {
        let is_wanted = |one: &&Measurement| one.case.pattern.is_durable() && !one.case.background;
        let mut longest = Vec::new();
        for round in self.rounds.iter().filter(is_wanted) {
            let stalls = stalls::joined(&round.recorder.slow);
            longest.extend(stalls.iter().map(|stall| stall.took.min(round.max())));
            longest.extend(stalls.is_empty().then(|| round.max()));
        }
        longest.sort_unstable();
        longest.iter().rev().nth(1).copied()
    }

    pub fn cpu_contention(&self) -> CpuContention {
        let all = self.rounds.iter();
        let durable = all.filter(|m| m.case.pattern.is_durable());
        let one_by_one = durable.filter(|m| m.case.depth == 1 && m.case.logs == 1);
        let known: Vec<_> = one_by_one.filter_map(|m| m.recorder.waited).collect();
        let waited: f64 = known.iter().map(|(waited, _)| waited.as_secs_f64()).sum();
        let ran: f64 = known.iter().map(|(_, ran)| ran.as_secs_f64()).sum();
        CpuContention {
            is_realtime: self.is_realtime,
            waited: (ran > 0.0).then(|| waited / ran),
        }
    }

    /// The measurement of `pattern` at depth 1 without background load.
    pub fn alone(&self, pattern: Pattern) -> Option<&Measurement> {
        self.get(Case::new(pattern))
    }

    /// The built-in profile that the server would pick. It probes with `pwrite`, which a busy host
    /// delays far less than the same write through io_uring.
    pub fn server_profile(&self) -> Option<Choice> {
        let patterns = [
            Pattern::DirectDsyncPwrite,
            Pattern::DirectDsync,
            Pattern::OverwriteFdatasync,
        ];
        let probe = patterns.iter().find_map(|pattern| self.first(*pattern))?;
        Some(Profile::choose(probe.durable(), &self.device))
    }

    /// The pattern of Stoa's log that writes as the server would on this disk.
    pub fn server_log(&self) -> Pattern {
        let profile = self.server_profile().map(|choice| choice.profile);
        let mean = |pattern| self.first(pattern).map(Measurement::mean);
        let means = mean(Pattern::Wal).zip(mean(Pattern::WalWriteSync));
        match (profile.map(|profile| profile.wal.durable_writes), means) {
            (Some(DurableWrites::WriteSync), _) => Pattern::WalWriteSync,
            // The margin is the server's (`server/runtime/src/disk/durable.rs`).
            (Some(DurableWrites::Auto), Some((dsync, synced))) if synced + synced / 3 < dsync => {
                Pattern::WalWriteSync
            }
            _ => Pattern::Wal,
        }
    }

    /// A planned case as it is to be measured: Stoa's log in the server's way of writing, and its
    /// counterpart in the other way.
    pub fn as_server(&self, case: Case) -> Case {
        let pattern = match (case.pattern, self.server_log()) {
            (Pattern::Wal, chosen) => chosen,
            (Pattern::WalWriteSync, Pattern::WalWriteSync) => Pattern::Wal,
            (other, _) => other,
        };
        Case { pattern, ..case }
    }

    /// The p99.9 and the second highest latency in all rounds of `patterns`, with or without a
    /// background checkpoint. `None` if there are too few samples for that percentile.
    pub fn tail(&self, patterns: &[Pattern]) -> Option<(Duration, Duration)> {
        let cases = patterns.iter().map(|pattern| Case::new(*pattern));
        let cases = cases.flat_map(|case| [case, case.with_background()]);
        let rounds = |case| self.rounds.iter().filter(move |one| one.case == case);
        let pooled = measured::sum(cases.flat_map(rounds).map(|one| &one.recorder.histogram));
        let at = |quantile| Duration::from_nanos(pooled.value_at_quantile(quantile));
        let but_one = 1.0 - 1.5 / pooled.len() as f64;
        (pooled.len() >= measured::samples_min(0.999)).then(|| (at(0.999), at(but_one)))
    }
}

#[cfg(test)]
mod tests;
