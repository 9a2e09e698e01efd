//! What a member shows after applying committed entries: with any lag in each log, and from its own
//! checkpoint, another's or a merge of two. Mirrors `Shard::committed` and `enter_epoch`.

use std::cell::RefCell;
use std::collections::HashMap;

use super::{Order, Safeguard, Violation};

pub type Log = Vec<Entry>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The writer. A reign allocates each revision once, so this tells writes apart.
    pub reign: u8,
    pub epoch: u8,
    pub record: Record,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    Fence,
    /// A revision, its number of parts, and whether it deletes the keys of the lease.
    Part(u8, u8, bool),
    /// Changes without a revision, and their stamps.
    Compact(u8),
    Removal(u8),
}

/// A revision, or as much of it as has been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    pub reign: u8,
    revision: u8,
    parts: u8,
    missing: u8,
    pub ends_lease: bool,
}

/// A member's visible state, or a checkpoint of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    pub epoch: u8,
    /// How many entries of each log are applied, or covered.
    pub applied: [usize; 2],
    /// The settled revisions, from 1.
    pub writes: Vec<Write>,
    /// Its count of the keys at the settled revision. Each part creates one.
    count: u8,
    changes: Changes,
}

/// The state without a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Changes {
    compacted: u8,
    is_lease_removed: bool,
}

type Verdicts = HashMap<(Option<Safeguard>, Log), Result<Shown, Violation>>;

thread_local! {
    /// Many states have the same committed logs.
    static CHECKED: RefCell<Verdicts> = RefCell::default();
}

impl Shown {
    pub fn settled(&self) -> u8 {
        self.writes.len() as u8
    }

    fn check(&self, whole: &Self) -> Result<(), Violation> {
        let violation = if self.writes.iter().any(|it| it.missing > 0) {
            Violation::HalfATransaction
        } else if self.changes.compacted > self.settled() {
            Violation::ChangeTooEarly
        } else if self.changes.is_lease_removed != self.writes.iter().any(|it| it.ends_lease) {
            Violation::LeaseAndKeysDiffer
        } else if !whole.writes.starts_with(&self.writes)
            || self.changes.compacted > whole.changes.compacted
        {
            Violation::MembersDiffer
        } else if self.count != self.writes.iter().map(|it| it.parts).sum::<u8>() {
            Violation::WrongCount
        } else {
            return Ok(());
        };
        Err(violation)
    }
}

/// What a member shows that has applied `logs` as far as it can.
pub fn replay(order: Order, logs: [&[Entry]; 2]) -> Shown {
    replay_from(order, Shown::default(), logs)
}

/// Checks all that members can show of these committed logs, and returns the whole.
pub fn check_members(order: Order, logs: [&[Entry]; 2]) -> Result<Shown, Violation> {
    let border = Entry {
        reign: u8::MAX,
        epoch: 0,
        record: Record::Fence,
    };
    CHECKED.with_borrow_mut(|checked| {
        let known = checked.entry((order.without, logs.join(&border)));
        known.or_insert_with(|| check_anew(order, logs)).clone()
    })
}

fn check_anew(order: Order, logs: [&[Entry]; 2]) -> Result<Shown, Violation> {
    let (whole, mut written) = (replay(order, logs), Vec::new());
    for first in 0..=logs[0].len() {
        for second in 0..=logs[1].len() {
            let shown = replay(order, [&logs[0][..first], &logs[1][..second]]);
            shown.check(&whole)?;
            add(&mut written, checkpoint(order, shown, logs));
        }
    }
    let mut all = written.clone();
    for base in &written {
        for other in written.iter().filter(|it| it.settled() <= base.settled()) {
            add(&mut all, merge(order, base, other));
        }
    }
    for start in all {
        start.check(&whole)?;
        let end = replay_from(order, start, logs);
        if (&end.writes, end.changes) != (&whole.writes, whole.changes) {
            return Err(Violation::RestartDiffers);
        }
    }
    Ok(whole)
}

fn add(set: &mut Vec<Shown>, shown: Shown) {
    if !set.contains(&shown) {
        set.push(shown);
    }
}

fn replay_from(order: Order, mut shown: Shown, logs: [&[Entry]; 2]) -> Shown {
    let (floor, floor_epoch) = (shown.settled(), shown.epoch);
    let (mut staged, mut waiting) = (Vec::<Write>::new(), Vec::new());
    // The index counts keys as they are staged.
    let mut indexed = shown.count;
    loop {
        for (log, at) in logs.iter().zip(&mut shown.applied) {
            // A shard pauses at the first entry of a later epoch.
            while *at < log.len() && log[*at].epoch <= shown.epoch {
                let (reign, epoch, record) = (log[*at].reign, log[*at].epoch, log[*at].record);
                *at += 1;
                match record {
                    Record::Part(revision, parts, ends_lease) => {
                        let is_it = |it: &&mut Write| (it.revision, it.reign) == (revision, reign);
                        if let Some(write) = staged.iter_mut().find(is_it) {
                            write.missing -= 1;
                            indexed += 1;
                        } else if revision > floor && epoch >= floor_epoch {
                            indexed += 1;
                            let missing = parts - 1;
                            staged.push(Write {
                                reign,
                                revision,
                                parts,
                                missing,
                                ends_lease,
                            });
                        }
                    }
                    Record::Compact(_) | Record::Removal(_) => waiting.push(record),
                    Record::Fence => {}
                }
            }
        }
        settle(order, &mut shown, &staged, &waiting);
        shown.count = indexed - unsettled_keys(order, &shown, &staged);
        let next = |log: usize| logs[log].get(shown.applied[log]);
        let (Some(first), Some(second)) = (next(0), next(1)) else {
            return shown;
        };
        shown.epoch = first.epoch.min(second.epoch);
        if order.keeps(Safeguard::DropVoidParts) {
            staged.clear();
            if order.keeps(Safeguard::CountsForgetVoidParts) {
                indexed = shown.count;
            }
        }
        if order.keeps(Safeguard::DropVoidRemovals) {
            waiting.clear();
        }
    }
}

/// What a count takes back from the index's.
fn unsettled_keys(order: Order, shown: &Shown, staged: &[Write]) -> u8 {
    let unsettled = staged.iter().filter(|it| !shown.writes.contains(it));
    let undone = unsettled.filter(|it| it.missing == 0 || order.keeps(Safeguard::CountsUndoParts));
    undone.map(|it| it.parts - it.missing).sum()
}

fn settle(order: Order, shown: &mut Shown, staged: &[Write], waiting: &[Record]) {
    while let Some(write) = staged.iter().find(|it| {
        it.revision == shown.settled() + 1 && (it.missing == 0 || !order.keeps(Safeguard::AllParts))
    }) {
        shown.writes.push(*write);
    }
    let settled = shown.settled();
    let is_due = |after| after <= settled || !order.keeps(Safeguard::ChangesWait);
    for record in waiting {
        match *record {
            Record::Compact(after) if is_due(after) => shown.changes.compacted = after,
            Record::Removal(after) if is_due(after) => shown.changes.is_lease_removed = true,
            _ => {}
        }
    }
}

/// Mirrors `Upkeep::covered`. What earlier epochs left above the settled revision is void, and is
/// covered too.
fn checkpoint(order: Order, mut shown: Shown, logs: [&[Entry]; 2]) -> Shown {
    let (settled, epoch) = (shown.settled(), shown.epoch);
    let is_above = |entry: &Entry| match entry.record {
        Record::Part(revision, ..) | Record::Compact(revision) | Record::Removal(revision) => {
            revision > settled && entry.epoch == epoch
        }
        Record::Fence => false,
    };
    if order.keeps(Safeguard::CoverOnlySettled) {
        for (log, at) in logs.iter().zip(&mut shown.applied) {
            *at = log[..*at].iter().position(is_above).unwrap_or(*at);
        }
    }
    if !order.keeps(Safeguard::CheckpointKeepsEpoch) {
        shown.epoch = 0;
    }
    shown
}

/// Mirrors the engine's `merge`. `base` is at the later revision.
fn merge(order: Order, base: &Shown, other: &Shown) -> Shown {
    let mut merged = base.clone();
    merged.applied = [0, 1].map(|log| base.applied[log].max(other.applied[log]));
    if order.keeps(Safeguard::MergeEpochs) {
        merged.epoch = base.epoch.max(other.epoch);
    }
    if other.applied[0] > base.applied[0] && order.keeps(Safeguard::MergeChanges) {
        merged.changes = other.changes;
    }
    merged
}
