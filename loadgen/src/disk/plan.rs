//! Selects cases for the time budget, from only the essentials in a few seconds to everything in a
//! minute. Time is split by weight, and the report lists what was skipped.

use std::time::Duration;

use super::case::{Case, Pattern};

/// Minimum budget for adding more block sizes, depths and parallel logs.
const MORE: Duration = Duration::from_secs(20);
/// Minimum budget for every size at every depth, with and without a background checkpoint.
const FULL: Duration = Duration::from_secs(45);
/// Fraction of the budget spent measuring. The rest is for preparing files.
pub const MEASURED: f64 = 0.85;
/// Fraction of the measuring time spent on repeated cases.
const REPEAT_SHARE: f64 = 0.25;
/// Minimum time per case. Less would give too few samples on a slow disk.
const SHORTEST: Duration = Duration::from_millis(100);

const SYNCS: [Pattern; 4] = [
    Pattern::OverwriteFdatasync,
    Pattern::DirectDsync,
    Pattern::AppendFdatasync,
    Pattern::LinkedFsync,
];
const BLOCKS: [usize; 4] = [512, 4096, 16 << 10, 128 << 10];
const DEPTHS: [usize; 4] = [1, 2, 4, 8];

/// Concurrent clients in the group commit cases.
pub const GROUPED: usize = 64;

/// The cases to run, in order, and those skipped for lack of time.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cases, the essential ones first.
    pub cases: Vec<Case>,
    /// Number of leading cases that the verdict depends on. These are skipped last.
    pub essential: usize,
    pub left_out: Vec<String>,
    /// Key cases, repeated during the run and at its end because a disk may slow down.
    pub again: Vec<Case>,
    /// Number of times the cases in `again` are repeated.
    pub looks: u32,
    unit: Duration,
    again_unit: Duration,
}

impl Plan {
    /// Plans for a budget of `time` and up to `logs` parallel logs.
    pub fn new(time: Duration, logs: usize) -> Plan {
        let mut cases = essential();
        let essential = cases.len();
        let mut left_out = Vec::new();
        if time >= MORE {
            cases.extend(more(logs));
        } else {
            left_out.push(format!(
                "block sizes other than 4 KiB, parallel logs, reads and most depths (give {}s or \
                 more)",
                MORE.as_secs()
            ));
        }
        if time >= FULL {
            cases.extend(full());
            // Repeat everything with a background checkpoint. These go last as they do not affect
            // the class.
            let quiet = cases.clone().into_iter();
            cases.extend(quiet.map(|case| case.weight(1).with_background()));
        } else {
            left_out.push(format!(
                "every size at every depth, and most beside a checkpoint (give {}s or more)",
                FULL.as_secs()
            ));
        }
        let mut distinct: Vec<Case> = Vec::new();
        for case in cases {
            if !distinct.iter().any(|known| known.is_same(&case)) {
                distinct.push(case);
            }
        }
        let weights = |cases: &[Case]| cases.iter().map(|case| case.weight).sum::<u32>().max(1);
        let (again, looks) = (again(), if time >= MORE { 3 } else { 1 });
        let measured = time.mul_f64(MEASURED);
        Plan {
            essential,
            left_out,
            unit: measured.mul_f64(1.0 - REPEAT_SHARE) / weights(&distinct),
            cases: distinct,
            again_unit: measured.mul_f64(REPEAT_SHARE) / (looks * weights(&again)),
            again,
            looks,
        }
    }

    /// The planned time of one repetition of all cases in [`Plan::again`].
    pub fn repeat_time(&self) -> Duration {
        self.again.iter().map(|case| self.time_again(case)).sum()
    }

    /// Duration of one repetition of a case in [`Plan::again`].
    pub fn time_again(&self, case: &Case) -> Duration {
        (self.again_unit * case.weight).max(SHORTEST)
    }

    pub fn time(&self, case: &Case) -> Duration {
        (self.unit * case.weight).max(SHORTEST)
    }
}

/// The cases that the verdict, the profile and the findings depend on.
fn essential() -> Vec<Case> {
    let one = Case::new;
    vec![
        one(Pattern::OverwriteFdatasync).weight(6),
        one(Pattern::DirectDsync).weight(6),
        one(Pattern::DirectDsyncPwrite).weight(3),
        one(Pattern::Etcd).weight(6),
        one(Pattern::Etcd).depth(GROUPED).weight(4),
        one(Pattern::Wal).weight(5),
        one(Pattern::WalWriteSync).weight(5),
        // From here on, the server's way of writing is known.
        one(Pattern::Wal).depth(GROUPED).weight(4),
        one(Pattern::Etcd).weight(8).with_background(),
        one(Pattern::Wal).weight(8).with_background(),
        one(Pattern::BufferedUnsynced).weight(1),
        one(Pattern::SequentialWrite).weight(2),
        one(Pattern::SequentialWrite)
            .block(128 << 10)
            .depth(8)
            .weight(2),
        one(Pattern::AppendFdatasync).weight(3),
        one(Pattern::LinkedFsync).weight(2),
        one(Pattern::OverwriteFdatasync).depth(4).weight(3),
        one(Pattern::DirectDsync).depth(4).weight(3),
        one(Pattern::DirectDsync).logs(2).weight(2),
    ]
}

fn again() -> Vec<Case> {
    let one = Case::new;
    vec![
        one(Pattern::OverwriteFdatasync).weight(2),
        one(Pattern::Etcd).weight(3),
        one(Pattern::Wal).weight(3),
        one(Pattern::Etcd).depth(GROUPED),
        one(Pattern::Wal).depth(GROUPED),
    ]
}

fn more(logs: usize) -> Vec<Case> {
    let one = Case::new;
    let mut cases = Vec::new();
    for pattern in SYNCS {
        cases.extend(DEPTHS.map(|depth| one(pattern).depth(depth).weight(2)));
        cases.extend(BLOCKS.map(|block| one(pattern).block(block).weight(2)));
        cases.push(one(pattern).weight(3).with_background());
    }
    cases.push(one(Pattern::OverwriteFdatasyncUring).weight(2));
    for pattern in SYNCS {
        cases.extend((2..=logs).map(|logs| one(pattern).logs(logs)));
    }
    for clients in [8, 512] {
        cases.push(one(Pattern::Wal).depth(clients).weight(2));
    }
    cases.push(one(Pattern::Wal).depth(GROUPED).logs(2).weight(2));
    cases.push(one(Pattern::WalWriteSync).depth(GROUPED).weight(2));
    cases.push(one(Pattern::Wal).depth(GROUPED).weight(3).with_background());
    cases.push(
        one(Pattern::Etcd)
            .depth(GROUPED)
            .weight(3)
            .with_background(),
    );
    for pattern in [Pattern::RandomRead, Pattern::RandomWrite] {
        cases.extend([1, 8].map(|depth| one(pattern).depth(depth)));
    }
    let large = one(Pattern::SequentialRead).block(128 << 10);
    cases.extend([1, 8].map(|depth| large.depth(depth)));
    cases
}

fn full() -> Vec<Case> {
    let mut cases = Vec::new();
    for pattern in SYNCS {
        for block in BLOCKS {
            cases.extend(DEPTHS.map(|depth| Case::new(pattern).block(block).depth(depth)));
        }
    }
    cases
}

#[cfg(test)]
mod tests;
