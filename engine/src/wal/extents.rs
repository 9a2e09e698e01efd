//! The parts of the logs that were read back last. The frames of many shards lie mixed in a lane,
//! and a member that returns needs them all at about the same time, so the cores share these reads.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use crate::env::task::{sleep, spawn_as};
use crate::env::{DiskFile, turn};
use crate::ids::LaneId;
use crate::memory::Ledger;

pub(super) const EXTENT_BYTES: usize = 1 << 20;

/// For the rest of a frame that begins in the extent.
const OVERLAP_BYTES: usize = 64 << 10;

/// How much of the logs is kept where memory is short, and where it is ample.
const KEPT_BYTES: [usize; 2] = [16 << 20, 64 << 20];
const KEPT_FOR: Duration = Duration::from_secs(2);

/// No core can wake a task of another, so those that wait for its read look again.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A lane, a segment of it, and the number of an extent in that.
type Name = (LaneId, u64, usize);

/// One per node.
#[derive(Debug, Default)]
pub struct Extents {
    oldest_first: Mutex<VecDeque<(Name, Arc<OnceLock<Bytes>>)>>,
    memory: Arc<Ledger>,
}

impl Extents {
    pub fn new(memory: Arc<Ledger>) -> Self {
        Self {
            oldest_first: Mutex::default(),
            memory,
        }
    }

    /// How much of the logs is kept at most, with the memory that is free now. The page cache pays
    /// for each byte, so this takes less than a queue may.
    pub(crate) fn capacity_bytes(&self) -> usize {
        let (share, [least, most]) = (self.memory.spare_share(), KEPT_BYTES);
        (share / 4).clamp(least, most).min(share)
    }

    /// The bytes lack the frames that were written since they were read, and all if that failed.
    pub(super) async fn read(self: &Arc<Self>, file: &DiskFile, name: Name) -> Bytes {
        let extent = self.find_or_begin(file, name);
        loop {
            match extent.get() {
                Some(bytes) => return bytes.clone(),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn find_or_begin(self: &Arc<Self>, file: &DiskFile, name: Name) -> Arc<OnceLock<Bytes>> {
        let mut all = self.lock();
        if let Some((_, extent)) = all.iter().find(|it| it.0 == name) {
            return extent.clone();
        }
        let extent = Arc::new(OnceLock::new());
        all.push_back((name, extent.clone()));
        let excess = (all.len()).saturating_sub(self.capacity_bytes() / EXTENT_BYTES);
        all.drain(..excess);
        drop(all);
        // In a task, since its first reader may leave.
        let (this, file, filled) = (self.clone(), file.clone(), extent.clone());
        spawn_as(turn::activity(), async move {
            let read = file
                .read((name.2 * EXTENT_BYTES) as u64, EXTENT_BYTES + OVERLAP_BYTES)
                .await;
            filled.get_or_init(|| read.unwrap_or_default());
            drop((filled, file));
            sleep(KEPT_FOR).await;
            this.lock().retain(|it| it.0 != name);
        });
        extent
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Name, Arc<OnceLock<Bytes>>)>> {
        self.oldest_first
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
