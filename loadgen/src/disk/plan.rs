//! The cases of a run and their shares of its time. The first round measures each deciding case,
//! the second continues the serial ones and those that limit the verdict, and `--survey` adds all
//! others.

use super::case::{Case, Pattern, Server};

/// Concurrent clients in the group commit cases.
pub const GROUPED: usize = 64;
/// The syncs wanted of each server's WAL, which leave a hundred beyond the p99.
pub const SYNCS_WANTED: u64 = 10_000;
/// The weight of the whole second round, on the scale of [`first_round`].
pub const SECOND_ROUND_WEIGHT: u32 = 36;
/// The two durable writes that the servers build on, as fio measures them.
pub const BASELINES: [Pattern; 2] = [Pattern::OverwriteFdatasync, Pattern::DirectDsync];

/// Sequential writes, sequential reads and random reads. Without io_uring their depth is 1.
pub fn queued() -> [Case; 3] {
    [
        Case::new(Pattern::SequentialWrite).block(128 << 10),
        Case::new(Pattern::SequentialRead).block(128 << 10),
        Case::new(Pattern::RandomRead),
    ]
    .map(|case| case.depth(8))
}

/// The cases that the verdict, the profile and the findings depend on, with their weights.
pub fn first_round(server: Server, logs: Option<usize>, has_io_uring: bool) -> Vec<(Case, u32)> {
    let one = Case::new;
    let mut cases = vec![
        (one(Pattern::OverwriteFdatasync), 5),
        (one(Pattern::DirectDsync), 5),
        (one(Pattern::SequentialWrite), 2),
        (one(Pattern::BufferedUnsynced), 1),
        (one(Pattern::DirectDsyncPwrite), 2),
        (one(Pattern::DirectDsync).logs(2), 2),
        (one(Pattern::Etcd), 8),
        (one(Pattern::Wal), 5),
        (one(Pattern::WalWriteSync), 5),
        // From here on, the server's way of writing is known.
        (one(Pattern::Etcd).with_background(), 8),
        (one(Pattern::Wal).with_background(), 8),
        (one(Pattern::Etcd).depth(GROUPED), 14),
        (one(Pattern::Wal).depth(GROUPED), 14),
    ];
    cases.extend(queued().map(|case| (if has_io_uring { case } else { case.depth(1) }, 6)));
    let logs = logs.filter(|logs| *logs > 2);
    cases.extend(logs.map(|logs| (one(Pattern::DirectDsync).logs(logs), 2)));
    cases.retain(|(case, _)| server.needs(case.pattern));
    cases
}

/// Every size at every depth and up to `logs` parallel logs, alone and beside a checkpoint.
pub fn survey(server: Server, logs: usize) -> Vec<Case> {
    let one = Case::new;
    let mut cases = vec![
        one(Pattern::OverwriteFdatasyncUring),
        one(Pattern::Etcd).depth(GROUPED),
        one(Pattern::Wal).depth(GROUPED).logs(2),
        one(Pattern::WalWriteSync).depth(GROUPED),
    ];
    cases.extend([8, GROUPED, 512].map(|clients| one(Pattern::Wal).depth(clients)));
    for pattern in [BASELINES, [Pattern::AppendFdatasync, Pattern::LinkedFsync]].concat() {
        for block in [512, 4096, 16 << 10, 128 << 10] {
            cases.extend([1, 2, 4, 8].map(|depth| one(pattern).block(block).depth(depth)));
        }
        cases.extend((2..=logs).map(|logs| one(pattern).logs(logs)));
    }
    let scan = one(Pattern::SequentialRead).block(128 << 10);
    for case in [one(Pattern::RandomRead), one(Pattern::RandomWrite), scan] {
        cases.extend([case, case.depth(8)]);
    }
    cases.retain(|case| server.needs(case.pattern));
    cases.extend(cases.clone().into_iter().map(Case::with_background));
    cases
}
