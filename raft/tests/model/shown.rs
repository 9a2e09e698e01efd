//! The visible state after applying a prefix of each log, as defined in `docs/striped-log.md`.

use std::collections::BTreeSet;

use crate::rules::{Rule, Rules};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// The term of the leader that wrote the entry; also its epoch.
    pub term: u8,
    pub what: What,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum What {
    Fence,
    /// One of the `parts` parts of a revision. A leader assigns each revision once, so the term
    /// identifies the write.
    Part {
        revision: u8,
        parts: u8,
    },
    /// A change without a revision. It depends on revision `after` as written in term `of`.
    Meta {
        after: u8,
        of: u8,
    },
}

pub type Log = Vec<Entry>;

/// The content of a revision: the term of the write and the number of parts applied.
pub type Value = (u8, u8);

/// A node's visible state.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shown {
    /// One value per revision, starting at revision 1.
    pub values: Vec<Value>,
    pub epoch: u8,
    /// Entries applied from each log. A log stops at a fence until the other reaches one.
    pub applied: [usize; 2],
    /// A change without a revision depends on a write that never settled.
    pub is_baseless: bool,
}

struct Part {
    revision: u8,
    term: u8,
    have: u8,
    parts: u8,
}

/// The visible state of a node that has `logs`.
pub fn show(rules: Rules, logs: [&[Entry]; 2]) -> Shown {
    show_from(rules, Shown::default(), logs)
}

/// The visible state of a node that starts from `checkpoint`.
fn show_from(rules: Rules, checkpoint: Shown, logs: [&[Entry]; 2]) -> Shown {
    let mut shown = checkpoint;
    let floor = shown.values.len() as u8;
    // After a checkpoint, parts from earlier epochs are void.
    let first = match rules.keeps(Rule::CheckpointKeepsEpoch) {
        true => shown.epoch,
        false => 0,
    };
    let mut parts: Vec<Part> = Vec::new();
    let mut metas = Vec::new();
    loop {
        for (log, at) in logs.iter().zip(&mut shown.applied) {
            while let Some(entry) = log.get(*at).filter(|entry| entry.term <= shown.epoch) {
                match entry.what {
                    What::Part {
                        revision,
                        parts: of,
                    } if revision > floor && entry.term >= first => {
                        count(&mut parts, revision, entry.term, of);
                    }
                    What::Meta { after, of } => metas.push((after, of)),
                    What::Part { .. } | What::Fence => {}
                }
                *at += 1;
            }
        }
        settle(rules, &mut parts, &mut shown.values);
        let value = |after: u8| shown.values.get(usize::from(after) - 1);
        let is_other = |(after, of): &(u8, u8)| value(*after).is_some_and(|at| at.0 != *of);
        let is_void = |(after, _): &(u8, u8)| value(*after).is_none();
        shown.is_baseless |= metas.iter().any(is_other);
        // The next epoch starts only when both logs have reached a fence.
        let next = |log: usize| logs[log].get(shown.applied[log]).map(|entry| entry.term);
        let (Some(one), Some(other)) = (next(0), next(1)) else {
            return shown;
        };
        shown.is_baseless |= metas.iter().any(is_void);
        metas.clear();
        if rules.keeps(Rule::PartsOfOneEpoch) {
            parts.clear();
        }
        shown.epoch = one.min(other);
    }
}

fn count(parts: &mut Vec<Part>, revision: u8, term: u8, of: u8) {
    let is_it = |part: &&mut Part| part.revision == revision && part.term == term;
    match parts.iter_mut().find(is_it) {
        Some(part) => part.have += 1,
        None => parts.push(Part {
            revision,
            term,
            have: 1,
            parts: of,
        }),
    }
}

fn settle(rules: Rules, parts: &mut Vec<Part>, values: &mut Vec<Value>) {
    let is_there = |part: &Part| part.have == part.parts || !rules.keeps(Rule::WholeTransactions);
    while let Some(at) = parts
        .iter()
        .position(|part| usize::from(part.revision) == values.len() + 1 && is_there(part))
    {
        let part = parts.swap_remove(at);
        values.push((part.term, part.have));
    }
}

/// The checkpoint that a node would write after each pair of prefixes of these committed logs.
pub fn checkpoints(rules: Rules, logs: &[Log; 2]) -> impl Iterator<Item = Shown> {
    let ends = (0..=logs[0].len()).flat_map(|a| (0..=logs[1].len()).map(move |b| [a, b]));
    ends.map(move |ends| {
        let mut shown = show(rules, [&logs[0][..ends[0]], &logs[1][..ends[1]]]);
        let is_above = |entry: &Entry| {
            matches!(entry.what, What::Part { revision, .. }
                if usize::from(revision) > shown.values.len())
        };
        // A checkpoint replaces the applied entries before the first one above its revision.
        for (log, applied) in logs.iter().zip(&mut shown.applied) {
            let first = log[..*applied].iter().position(is_above);
            *applied = first.unwrap_or(*applied);
        }
        shown
    })
}

/// Merges two nodes' checkpoints, of which `base` is at the later revision.
fn merged(base: &Shown, other: &Shown) -> Shown {
    Shown {
        epoch: base.epoch.max(other.epoch),
        applied: [0, 1].map(|log| base.applied[log].max(other.applied[log])),
        ..base.clone()
    }
}

/// Whether all prefixes of these committed logs yield the same history, including after a restart
/// from a checkpoint or from two merged ones.
pub fn is_one_order(rules: Rules, logs: &[Log; 2]) -> bool {
    let full = show(rules, [&logs[0], &logs[1]]);
    let is_same = |checkpoint: Shown| {
        !checkpoint.is_baseless
            && full.values.starts_with(&checkpoint.values)
            && show_from(rules, checkpoint, [&logs[0], &logs[1]]).values == full.values
    };
    let written: BTreeSet<Shown> = checkpoints(rules, logs).collect();
    let mut all = BTreeSet::new();
    for base in &written {
        let is_earlier = |other: &&Shown| other.values.len() <= base.values.len();
        // Among them is `base` itself.
        all.extend(written.iter().filter(is_earlier).map(|it| merged(base, it)));
    }
    !full.is_baseless && all.into_iter().all(is_same)
}
