//! The member's witness while it runs (formats.md, "Witness"). Every core adds what is durable to a
//! draft. Core 0 writes the draft about once a second, and each core as it stops.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::env::Disk;
use crate::format::fault::Fault;
use crate::format::manifest::{LogEnd, LogPosition};
use crate::format::runs::Runs;
use crate::format::superblock::{self, Superblock};
use crate::format::witness::{self, Witness};
use crate::ids::{LaneId, ShardId};
use crate::level;

#[derive(Debug, Default)]
pub struct SharedWitness {
    draft: Mutex<Draft>,
    /// Locked during a write. `None` until the start has read the store.
    files: futures::lock::Mutex<Option<Files>>,
    /// The draft has changed since core 0 was last told to write it.
    is_due: AtomicBool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Draft {
    /// Its `runs` are those that are durable, so that no peer remembers any other.
    pub witness: Witness,
    /// A random number that tells this process from any other.
    pub process: u64,
    /// The cluster's level allows a witness.
    pub is_wanted: bool,
    /// The member has all the data that others rely on it for, so its runs count.
    pub is_whole: bool,
}

/// What is on the disk.
#[derive(Debug)]
struct Files {
    superblock: Superblock,
    /// `None` unless the superblock asks for a witness.
    witness: Option<Witness>,
}

impl SharedWitness {
    /// Starts from the store's `superblock`, and from its witness `found`, which must be durable.
    pub(crate) fn open(&self, superblock: Superblock, found: Option<Witness>, draft: Draft) {
        assert_eq!(superblock.has_witness, found.is_some());
        let mut files = self
            .files
            .try_lock()
            .expect("nothing writes before the start");
        *files = Some(Files {
            superblock,
            witness: found,
        });
        *self.draft() = draft;
    }

    pub(crate) fn draft(&self) -> MutexGuard<'_, Draft> {
        self.draft.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the durable `end` of a lane. Returns whether that is news.
    pub(crate) fn note_lane(&self, end: LogEnd) -> bool {
        let lanes = &mut self.draft().witness.lanes;
        match lanes.binary_search_by_key(&end.lane, |it| it.lane) {
            Ok(at) => {
                assert!(lanes[at].lsn <= end.lsn, "a lane only grows");
                std::mem::replace(&mut lanes[at], end) != end
            }
            Err(at) => {
                lanes.insert(at, end);
                true
            }
        }
    }

    /// Records a log's `last` entry that is committed and durable. Returns whether that is news.
    pub(crate) fn note_committed(&self, shard: ShardId, last: LogPosition) -> bool {
        let mut draft = self.draft();
        let before = draft.witness.committed[usize::from(shard.0)].replace(last);
        assert!(
            before.is_none_or(|it| it.index <= last.index),
            "no commit is undone"
        );
        before != Some(last)
    }

    /// Returns whether core 0 has yet to be told that the draft has changed.
    pub(crate) fn make_due(&self) -> bool {
        !self.is_due.swap(true, SeqCst)
    }

    /// Durably takes `lanes` out of the witness, so that their files may go.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub(crate) async fn forget_lanes(&self, disk: &Disk, lanes: &[LaneId]) -> Result<(), Fault> {
        let stays = |end: &LogEnd| !lanes.contains(&LaneId(end.lane));
        self.draft().witness.lanes.retain(stays);
        self.write(disk).await
    }

    /// The level that a release needs to keep this store's witness up to date, or 0 if it has none.
    pub(crate) async fn level(&self) -> u16 {
        let files = self.files.lock().await;
        match files.as_ref().is_some_and(|it| it.superblock.has_witness) {
            true => level::WITNESSES,
            false => 0,
        }
    }

    /// Makes the draft durable, or removes the witness if the cluster's level allows none.
    ///
    /// # Errors
    /// The disk is full, in which case the call may be repeated, or it failed.
    pub(crate) async fn write(&self, disk: &Disk) -> Result<(), Fault> {
        let mut files = self.files.lock().await;
        let files = files.as_mut().expect("the start has read the store");
        self.is_due.store(false, SeqCst);
        let draft = self.draft().clone();
        // A store that had no space for its ID has no witness until its next start.
        let written = match draft.is_wanted && files.superblock.store.0 != 0 {
            true => files.record(disk, draft.clone()).await,
            false => files.remove(disk).await,
        };
        let mut next = self.draft();
        // A member that has become whole meanwhile has dropped the runs of its former self.
        if next.is_whole == draft.is_whole {
            next.witness.runs = files.witness.as_ref().and_then(|it| it.runs.clone());
        }
        written
    }

    /// Reads the superblock and the witness back, and replaces them if either is damaged. Returns
    /// the damage, and whether it is mended.
    pub(crate) async fn scrub(&self, disk: &Disk) -> Option<(Fault, bool)> {
        let files = self.files.lock().await;
        let files = files.as_ref()?;
        let damage = files.verify(disk).await.err()?;
        Some((damage, files.replace(disk).await.is_ok()))
    }
}

impl Files {
    async fn record(&mut self, disk: &Disk, draft: Draft) -> Result<(), Fault> {
        let (last, mut next) = (self.witness.as_ref(), draft.witness);
        if draft.is_whole {
            let birth = next.committed[0].map_or(0, |last| last.index + 1);
            let runs = next.runs.get_or_insert_with(|| Runs::born_at(birth));
            runs.advance(draft.process, last.is_some_and(|it| it.lanes != next.lanes));
        }
        next.sequence = last.map_or(0, |it| it.sequence);
        if last == Some(&next) {
            return Ok(());
        }
        next.sequence += 1;
        let owner = self.superblock.identity();
        if self.superblock.has_witness {
            match next.overwrite(disk, owner).await {
                // Somebody has deleted the file.
                Err(fault) if fault.is_damage() => next.create(disk, owner).await?,
                written => written?,
            }
        } else {
            next.create(disk, owner).await?;
            self.set_has_witness(disk, true).await?;
        }
        self.witness = Some(next);
        Ok(())
    }

    async fn remove(&mut self, disk: &Disk) -> Result<(), Fault> {
        if !self.superblock.has_witness {
            return Ok(());
        }
        self.set_has_witness(disk, false).await?;
        self.witness = None;
        witness::remove(disk).await
    }

    async fn set_has_witness(&mut self, disk: &Disk, has_witness: bool) -> Result<(), Fault> {
        let block = Superblock {
            has_witness,
            ..self.superblock.clone()
        };
        superblock::replace(disk, &block).await?;
        self.superblock = block;
        Ok(())
    }

    async fn verify(&self, disk: &Disk) -> Result<(), Fault> {
        let outdated = |name| Fault::corrupt(name, 0, "the file is missing or outdated");
        if superblock::load(disk).await?.as_ref() != Some(&self.superblock) {
            return Err(outdated(superblock::NAME));
        }
        if let Some(written) = &self.witness
            && Witness::load(disk, self.superblock.identity())
                .await?
                .sequence
                < written.sequence
        {
            return Err(outdated(witness::NAME));
        }
        Ok(())
    }

    async fn replace(&self, disk: &Disk) -> Result<(), Fault> {
        if let Some(witness) = &self.witness {
            witness.create(disk, self.superblock.identity()).await?;
        }
        superblock::replace(disk, &self.superblock).await
    }
}
