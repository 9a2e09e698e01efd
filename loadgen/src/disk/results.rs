//! All measurements of one disk, with lookup helpers.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tuning::device::Device;
use tuning::{Choice, DurableWrites, Profile};

use super::case::{Case, Pattern};
use super::exhaust::Exhaustion;
use super::measure::Measurement;
use super::priority::CpuContention;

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

#[derive(Debug)]
pub struct Results {
    pub dir: PathBuf,
    pub device: Device,
    pub measurements: Vec<Measurement>,
    /// Repeated measurements from later in the run.
    pub again: Vec<Measurement>,
    pub failures: Vec<Failure>,
    /// Descriptions of what was skipped.
    pub left_out: Vec<String>,
    /// Whether planned cases were skipped for lack of time or space.
    pub is_late: bool,
    pub exhaustion: Vec<Exhaustion>,
    pub is_partial: bool,
    /// Whether the threads had real-time priority.
    pub is_realtime: bool,
}

impl Results {
    pub fn get(&self, case: Case) -> Option<&Measurement> {
        self.measurements
            .iter()
            .find(|measured| measured.case.is_same(&case))
    }

    /// All measurements of a case, including repeats, so that callers can use the worst.
    pub fn each(&self, case: Case) -> impl Iterator<Item = &Measurement> {
        let all = self.measurements.iter().chain(&self.again);
        all.filter(move |measured| measured.case.is_same(&case))
    }

    /// The second highest per-measurement maximum among durable writes without background load. The
    /// highest is ignored because it may be a machine pause.
    pub fn second_longest(&self) -> Option<Duration> {
        let all = self.measurements.iter().chain(&self.again);
        let alone = all.filter(|one| one.case.pattern.is_durable() && !one.case.background);
        let mut longest: Vec<Duration> = alone.map(Measurement::max).collect();
        longest.sort_unstable();
        longest.iter().rev().nth(1).copied()
    }

    pub fn cpu_contention(&self) -> CpuContention {
        let all = self.measurements.iter().chain(&self.again);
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
        let probe = patterns.iter().find_map(|pattern| self.alone(*pattern))?;
        Some(Profile::choose(probe.durable(), &self.device))
    }

    /// The pattern of Stoa's log that writes as the server would on this disk.
    pub fn server_log(&self) -> Pattern {
        let profile = self.server_profile().map(|choice| choice.profile);
        let mean = |pattern| self.alone(pattern).map(Measurement::mean);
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

    /// The worst p99.9 and maximum latency of `patterns`, with or without a background checkpoint.
    pub fn tail(&self, patterns: &[Pattern]) -> Option<(Duration, Duration)> {
        let cases = patterns.iter().map(|pattern| Case::new(*pattern));
        let cases = cases.flat_map(|case| [case, case.with_background()]);
        let measured: Vec<&Measurement> = cases.flat_map(|case| self.each(case)).collect();
        let tail = measured.iter().map(|one| one.quantile(0.999)).max()?;
        Some((tail, measured.iter().map(|one| one.max()).max()?))
    }
}

#[cfg(test)]
mod tests;
