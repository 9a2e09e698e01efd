//! A shard's role in a checkpoint. Each shard writes its index at one settled revision, core 0
//! commits the manifest, and each shard then releases the data it covers (protocol.md, rule 10).

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use crate::error::{Class, Error};
use crate::format::checkpoint::{INDEX_VERSION, IndexHead};
use crate::format::manifest::{GroupImage, LogEnd, ShardImage};
use crate::group::types::{LogId, Members};
use crate::group::{Group, codec};
use crate::ids::Epoch;
use crate::mvcc::Saver;
use crate::mvcc::checkpoint::{IndexWriter, suits_delta};
use crate::node::cores::context::remote::Remote;
use crate::node::shard::data::ShardData;
use crate::node::shard::lane::writer::{LaneSurvey, LaneWriter, Retention};
use crate::node::shard::sealing::seal_all;
use crate::node::shard::upkeep::coverage::Coverage;
use crate::node::shard::upkeep::reclaim::Reclaimer;
use crate::wal::{Identity, Lsn};

/// The checkpoint of which each shard writes a part.
#[derive(Clone, Debug)]
pub struct WriteCheckpoint {
    pub generation: u64,
    /// The settled revision to checkpoint.
    pub settled: i64,
    /// The epoch that the manifest will name.
    pub epoch: Epoch,
    /// The length of the log from which it is urgent.
    pub urgent_log_bytes: u64,
    /// The shards of the last checkpoint, if deltas may follow it.
    pub last: Option<Arc<[ShardImage]>>,
}

/// A shard's part of a checkpoint, for the manifest.
#[derive(Clone, Debug)]
pub struct ShardPart {
    /// The shard's index file.
    pub shard: ShardImage,
    /// The group's log position.
    pub group: GroupImage,
    /// The end of the lane, which shards share.
    pub end: LogEnd,
    /// Level required to read the log after the checkpoint, or 0 for any.
    pub level: u16,
}

/// What a shard still needs of the WAL.
#[derive(Clone, Debug)]
pub struct LogNeed {
    /// The oldest frame in its lane. `None` retains all.
    pub oldest: Option<Lsn>,
    /// Whether it needs frames, its vote perhaps, from a lane that it has left.
    pub needs_other_lanes: bool,
}

pub(crate) struct Checkpointer {
    data: Rc<ShardData>,
    group: Group,
    coverage: Rc<Coverage>,
    reclaimer: Rc<Reclaimer>,
    /// The cluster and member ids for the index files.
    identity: Identity,
    /// The oldest frame in the lane that the group needs. `None` retains all frames.
    needed: Cell<Option<Lsn>>,
}

impl Checkpointer {
    pub fn new(
        data: &Rc<ShardData>,
        group: &Group,
        coverage: &Rc<Coverage>,
        reclaimer: &Rc<Reclaimer>,
        identity: Identity,
    ) -> Self {
        Self {
            data: data.clone(),
            group: group.clone(),
            coverage: coverage.clone(),
            reclaimer: reclaimer.clone(),
            identity,
            needed: Cell::new(None),
        }
    }

    /// Writes this shard's index, or what has changed in it.
    ///
    /// # Errors
    /// The disk is full (the previous checkpoint stays current) or has failed (the node stops).
    pub async fn write(&self, write: &WriteCheckpoint) -> Result<ShardPart, Error> {
        let WriteCheckpoint {
            generation,
            settled,
            epoch,
            ..
        } = *write;
        self.data.begun.set(generation);
        let last = self.coverage.advance(settled, epoch);
        self.group.inbound.flush_commits();
        let members = self.group.members_at(last);
        let encode = |members: &Members| codec::put_checkpointed(self.data.id.group(), members);
        self.reclaimer.set_saving(true);
        let written = self.write_index(write).await;
        self.reclaimer.set_saving(false);
        let shard = written?;
        let group = GroupImage {
            last: last.map(codec::stored),
            membership: members.as_deref().map(encode).unwrap_or_default(),
        };
        let level = members.map_or(0, |members| members.level);
        Ok(ShardPart {
            shard,
            group,
            end: self.lane().with(LaneWriter::survey).await?.end,
            level: self.coverage.level_needed().max(level),
        })
    }

    async fn write_index(&self, write: &WriteCheckpoint) -> Result<ShardImage, Error> {
        let head = IndexHead {
            version: INDEX_VERSION,
            identity: self.identity,
            shard: self.data.id,
            generation: write.generation,
            settled: write.settled,
        };
        let versions = self.data.store.borrow().index.stats().versions;
        let last = write
            .last
            .as_ref()
            .map(|shards| &shards[usize::from(self.data.id.0)]);
        let last = last.filter(|last| suits_delta(last, versions));
        let mut saver = Saver::begin(
            &mut self.data.store.borrow_mut().index,
            head.settled,
            last.is_some(),
        );
        let before = last
            .filter(|_| saver.is_delta())
            .cloned()
            .unwrap_or_default();
        // The saver begins first, since a compaction meanwhile would rule out a delta.
        seal_all(&self.data, head.settled)
            .await
            .map_err(|error| self.data.page_error(&error))?;
        let written = async {
            let mut writer = IndexWriter::begin(&self.data.disk, head, before).await?;

            while writer.push_step(&mut saver, &self.data.store.borrow().index)? {
                writer
                    .write_out_within(self.data.memory.queue_bytes() as usize / 4)
                    .await?;
                let is_late = self.data.context.space.log_bytes() >= write.urgent_log_bytes;
                self.data
                    .context
                    .pace(is_late || self.reclaimer.is_urgent())
                    .await;
            }
            let pages = self.data.pages();
            writer
                .finish(&pages.files_of(head.generation), pages.next_file())
                .await
        };
        written.await.map_err(|error| match error.class() {
            Class::Fatal => Error::from(error),
            _ => Error::NoSpace,
        })
    }

    /// Purges the log up to the durable checkpoint `generation` and releases unreferenced segments
    /// and page files.
    ///
    /// # Errors
    /// The group or the disk failed.
    pub async fn release(&self, generation: u64) -> Result<LogNeed, Error> {
        // Before the hard state is taken, which then has all that earlier frames say.
        let lane = self.lane().with(LaneWriter::survey).await?;
        let purge = self.purge_point(&lane);
        if let Some(covered) = self.coverage.covered() {
            self.group.checkpointed(covered, purge);
        }
        let state = self.group.log().hard_state();
        let restated = self
            .lane()
            .call(async move |lane| Ok(lane.restate(&state).await));
        match restated.await? {
            Ok(()) => {}
            // A full log: nothing is released this time.
            Err(error) if error.class() == Class::Retry => return Ok(self.log_need()),
            Err(error) => return Err(error.into()),
        }
        let needed = self.group.log().oldest_needed(lane.next);
        self.needed.set(needed.map(|lsn| lsn.min(lane.next)));
        let pages = self.data.pages();
        if let Err(error) = pages.remove_retired(generation).await {
            return Err(self.data.page_error(&error));
        }
        self.data.account();
        Ok(self.log_need())
    }

    /// Returns the entry to purge through, as far as the checkpoint covers it.
    fn purge_point(&self, lane: &LaneSurvey) -> Option<LogId> {
        let log = self.group.log();
        match lane.retention {
            Retention::Nothing => self.coverage.covered(),
            Retention::Since(lsn) => log.last_before(lsn),
            // The recovered entries of a shard that has moved hold up every lane.
            Retention::Everything if log.has_moved() => log.last_before(Lsn(0)),
            Retention::Everything => None,
        }
    }

    fn log_need(&self) -> LogNeed {
        let has_moved = self.group.log().has_moved();
        LogNeed {
            oldest: self.needed.get(),
            needs_other_lanes: has_moved && self.needed.get().is_none(),
        }
    }

    fn lane(&self) -> Remote<'_, LaneWriter> {
        LaneWriter::remote(&self.data.context, self.data.lane.id)
    }
}
