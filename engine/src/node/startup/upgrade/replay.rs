//! Determines which records of a format 1 log took effect (protocol.md, rule 7). Its only member
//! commits every entry that is on its disk, but a revision exists only if all its parts are there,
//! from one epoch that is not older than that of the revision before.

use std::collections::BTreeMap;

use crate::format::effects::{BatchReader, Broken, Change, Meta, Record};
use crate::group::recovered::GroupLog;
use crate::group::types::Payload;
use crate::node::startup::BootError;

/// What happened after the checkpoint.
pub(super) struct Replayed {
    /// The store's revision.
    pub settled: i64,
    /// Each shard's changes with their revisions, in order.
    pub changes: Vec<Vec<(i64, Change)>>,
    pub metas: Vec<Meta>,
}

/// The parts found of one revision in one epoch.
#[derive(Default)]
struct Transaction {
    expected: usize,
    /// The shard and the changes of each part, by part number.
    parts: BTreeMap<u32, (usize, Vec<Change>)>,
}

#[derive(Default)]
struct Records {
    /// By revision and epoch.
    transactions: BTreeMap<(i64, u64), Transaction>,
    /// Each with its epoch and the revision that it follows.
    metas: Vec<(u64, i64, Meta)>,
}

impl Records {
    fn add(&mut self, shard: usize, mut batch: BatchReader) -> Result<(), Broken> {
        let epoch = batch.epoch();
        while let Some(record) = batch.next_record()? {
            match record {
                Record::Changes {
                    revision,
                    part,
                    parts,
                    changes,
                } => {
                    let found = self.transactions.entry((revision, epoch)).or_default();
                    found.expected = parts as usize;
                    found.parts.insert(part, (shard, changes));
                }
                Record::Meta { after, meta } if !matches!(meta, Meta::Auth(_)) => {
                    self.metas.push((epoch, after, meta));
                }
                Record::Fence { .. } => {}
                _ => {
                    let what = "a record of format 1";
                    return Err(Broken { at: 0, what });
                }
            }
        }
        Ok(())
    }
}

/// Replays `logs` after a checkpoint at revision `settled`, which was written in `epoch`.
pub(super) fn replay(
    logs: &[GroupLog],
    (mut settled, mut epoch): (i64, u64),
) -> Result<Replayed, BootError> {
    let mut records = Records::default();
    for (group, log) in logs.iter().enumerate() {
        for entry in &log.entries {
            if let Payload::Batch(batch) = &entry.payload {
                let added =
                    BatchReader::new(batch.to_bytes()).and_then(|it| records.add(group, it));
                let at = entry.id;
                added.map_err(|e| BootError::Broken(format!("group {group} entry {at}: {e}")))?;
            }
        }
    }
    let mut changes = vec![Vec::new(); logs.len()];
    let mut epochs = BTreeMap::new();
    for ((revision, written_in), found) in records.transactions {
        if revision == settled + 1 && written_in >= epoch && found.parts.len() == found.expected {
            (settled, epoch) = (revision, written_in);
            epochs.insert(revision, epoch);
            for (shard, part) in found.parts.into_values() {
                changes[shard].extend(part.into_iter().map(|change| (revision, change)));
            }
        }
    }
    // A meta is void if the revision that it follows is, even if a later epoch reused the number.
    let took_effect = |(epoch, after, meta): (u64, i64, Meta)| {
        (after <= settled && epochs.get(&after).is_none_or(|at| *at <= epoch)).then_some(meta)
    };
    Ok(Replayed {
        settled,
        changes,
        metas: records.metas.into_iter().filter_map(took_effect).collect(),
    })
}

/// Whether any entry holds a client's write.
pub(super) fn has_writes(logs: &[GroupLog]) -> bool {
    let mut entries = logs.iter().flat_map(|log| &log.entries);
    entries.any(|entry| match &entry.payload {
        Payload::Batch(batch) => BatchReader::new(batch.to_bytes()).is_ok_and(|it| !it.is_fence()),
        _ => false,
    })
}
