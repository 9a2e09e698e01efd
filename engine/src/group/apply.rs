//! Hands a group's committed entries to its shard, in order and in bounded steps.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::replica::Replica;
use super::types::Payload;
use crate::env::task::{sleep, spawn};
use crate::env::turn;
use crate::error::Error;
use crate::limits::WAL_FILL_BYTES;

/// Applying yields to other tasks after this many entries, or `apply_step_bytes`.
const APPLY_STEP: usize = 64;

pub(super) struct ApplyLoop {
    replica: Rc<Replica>,
    apply_step_bytes: usize,
    cache_bytes: usize,
    is_applying: Cell<bool>,
}

impl ApplyLoop {
    /// The sizes are as in [`Start`](super::Start).
    pub fn new(replica: &Rc<Replica>, apply_step_bytes: usize, cache_bytes: usize) -> Self {
        Self {
            replica: replica.clone(),
            apply_step_bytes,
            cache_bytes,
            is_applying: Cell::new(false),
        }
    }

    /// Applies committed entries for as long as the shard accepts them.
    pub fn apply(self: &Rc<Self>) {
        if !self.is_applying.replace(true) && self.apply_some() {
            let this = self.clone();
            spawn(async move {
                loop {
                    sleep(Duration::ZERO).await;
                    if let Some(unapplied) = this.to_load() {
                        Box::pin(this.replica.log.load(unapplied, WAL_FILL_BYTES)).await;
                    }
                    if !this.apply_some() {
                        return;
                    }
                }
            });
        }
    }

    /// The entries to apply, if the first is only on the disk.
    fn to_load(&self) -> Option<std::ops::Range<u64>> {
        let unapplied = self.replica.log.applied_len()..self.replica.committed_len();
        Some(unapplied)
            .filter(|it| !it.is_empty() && self.replica.log.entries().is_evicted(it.start))
    }

    fn cache_bytes_max(&self) -> usize {
        self.cache_bytes.min(self.replica.owner.memory_share() / 4)
    }

    /// Evicts applied entries for which there is no memory.
    pub fn shrink_cache(&self) {
        self.replica.log.shrink_cache(self.cache_bytes_max());
    }

    /// Applies a bounded number of entries. Returns `true` if more may be ready.
    fn apply_some(&self) -> bool {
        self.replica.log.advanced().notify();
        let mut left = self.apply_step_bytes;
        for done in 0..APPLY_STEP {
            let has_more = || self.replica.log.applied_len() < self.replica.committed_len();
            if self.to_load().is_some() || done > 0 && has_more() && turn::is_over() {
                return true;
            }
            match self.apply_next() {
                Ok(Some(bytes)) => match left.checked_sub(bytes) {
                    Some(rest) => left = rest,
                    None => return true,
                },
                Ok(None) => {
                    self.is_applying.set(false);
                    return false;
                }
                Err(error) => {
                    self.replica.owner.fail(error);
                    return false;
                }
            }
        }
        true
    }

    /// Applies the next committed entry and returns its batch size in bytes. Returns `None` if
    /// there is no such entry or the shard cannot accept it yet.
    fn apply_next(&self) -> Result<Option<usize>, Error> {
        let replica = &self.replica;
        let index = replica.log.applied_len();
        if index >= replica.committed_len() {
            return Ok(None);
        }
        let lost = || Error::Internal(format!("group {}: entry {index} is missing", replica.id));
        let entry = replica.log.cached(index).ok_or_else(lost)?;
        let bytes = entry.batch_bytes();
        match entry.payload {
            Payload::Batch(batch) => {
                if !replica.owner.apply(entry.id, batch)? {
                    return Ok(None);
                }
            }
            Payload::Members(_) | Payload::Blank => replica.owner.passed(entry.id),
        }
        replica.log.set_applied(entry.id, self.cache_bytes_max());
        Ok(Some(bytes))
    }
}
