//! A shard's role in a checkpoint. Each shard writes its index at one settled revision, core 0
//! commits the manifest, and each shard then releases the data it covers (protocol.md, rule 10).

use std::rc::Rc;

use crate::env::Env;
use crate::error::{Class, Error};
use crate::format::checkpoint::IndexHead;
use crate::format::manifest::{GroupImage, LogPosition, ShardImage};
use crate::group::types::{LogId, Members};
use crate::group::{Group, codec};
use crate::mvcc::Saver;
use crate::mvcc::checkpoint::{IndexWriter, suits_delta};
use crate::mvcc::pages::PageError;
use crate::node::message::{LaneSurvey, LogNeed, Restate, ShardPart, SurveyLane, WriteCheckpoint};
use crate::node::shard::Shard;

impl<E: Env> Shard<E> {
    /// Writes this shard's index, or what has changed in it.
    ///
    /// # Errors
    /// The disk is full (the previous checkpoint stays current) or has failed (the node stops).
    pub(crate) async fn checkpoint(
        self: &Rc<Self>,
        write: &WriteCheckpoint,
    ) -> Result<ShardPart, Error> {
        let WriteCheckpoint {
            generation,
            settled,
            epoch,
            ..
        } = *write;
        self.upkeep.begun.set(generation);
        let last = self.upkeep.covered(settled, epoch);
        let group = self.group().ok_or(Error::Stopped)?;
        group.flush_commits();
        let members = group.members_at(last);
        let encode = |members: &Members| codec::put_checkpointed(self.id.group(), members);
        self.upkeep.reclaimer.set_saving(true);
        let written = self.write_index(write).await;
        self.upkeep.reclaimer.set_saving(false);
        let shard = written?;
        let position = |at: LogId| LogPosition {
            term: at.term,
            node: 0,
            index: at.index,
        };
        let group = GroupImage {
            last: last.map(position),
            membership: members.as_deref().map(encode).unwrap_or_default(),
        };
        let level = members.map_or(0, |members| members.level);
        Ok(ShardPart {
            shard,
            group,
            end: self.context.ask_lane(self.lane.id, SurveyLane).await?.end,
            level: self.upkeep.level_needed().max(level),
        })
    }

    async fn write_index(&self, write: &WriteCheckpoint) -> Result<ShardImage, Error> {
        let head = IndexHead {
            version: write.version,
            identity: self.identity,
            shard: self.id,
            generation: write.generation,
            settled: write.settled,
        };
        let versions = self.store.borrow().index.stats().versions;
        let last = write
            .last
            .as_ref()
            .map(|shards| &shards[usize::from(self.id.0)]);
        let last = last.filter(|last| suits_delta(last, versions));
        let mut saver = Saver::begin(
            &mut self.store.borrow_mut().index,
            head.settled,
            last.is_some(),
        );
        let before = last
            .filter(|_| saver.is_delta())
            .cloned()
            .unwrap_or_default();
        // The saver begins first, since a compaction meanwhile would rule out a delta.
        self.seal_all(head.settled)
            .await
            .map_err(|error| self.page_error(&error))?;
        let written = async {
            let mut writer = IndexWriter::begin(&self.disk, head, before).await?;
            let mut pacer = self.context.background.pacer();
            while writer.push_step(&mut saver, &self.store.borrow().index)? {
                writer
                    .write_out_within(self.staging.memory.queue_bytes() as usize / 4)
                    .await?;
                let is_late = self.context.space.log_bytes() >= write.urgent_log_bytes;
                pacer
                    .rest::<E>(is_late || self.upkeep.reclaimer.is_urgent(self))
                    .await;
            }
            let pages = self.store.borrow().pages.clone();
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
    pub(crate) async fn release(self: &Rc<Self>, generation: u64) -> Result<(), Error> {
        let group = self.group().ok_or(Error::Stopped)?;
        // Before the hard state is taken, which then has all that earlier frames say.
        let lane = self.context.ask_lane(self.lane.id, SurveyLane).await?;
        let purge = self.purge_point(&group, &lane);
        if let Some(covered) = self.upkeep.covered.get() {
            group.checkpointed(covered, purge);
        }
        let restate = Restate(group.log().hard_state());
        match self.context.ask_lane(self.lane.id, restate).await? {
            Ok(()) => {}
            // A full log: nothing is released this time.
            Err(error) if error.class() == Class::Retry => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let needed = group.log().oldest_needed(lane.next);
        self.needed.set(needed.map(|lsn| lsn.min(lane.next)));
        let pages = self.store.borrow().pages.clone();
        if let Err(error) = pages.remove_retired(generation).await {
            return Err(self.page_error(&error));
        }
        self.account();
        Ok(())
    }

    /// Returns the entry to purge through, now that a checkpoint is durable. A cluster retains
    /// covered entries for lagging members.
    fn purge_point(&self, group: &Group, lane: &LaneSurvey) -> Option<LogId> {
        let is_far = |lsn| self.context.is_alone() || lsn < lane.kept_from;
        let retained_enough = self.upkeep.to_purge(lane.next, is_far);
        // A recovered entry holds all segments of earlier runs, however empty, and each start adds
        // one. A quiet member would never log enough to release them. If the shard has moved, the
        // entry holds up every lane.
        let recovered = match lane.has_excess || group.log().has_moved() {
            true => group.log().last_recovered().min(self.upkeep.covered.get()),
            false => None,
        };
        retained_enough.max(recovered)
    }

    pub(crate) fn log_need(&self) -> LogNeed {
        let has_moved = self.group().is_some_and(|group| group.log().has_moved());
        LogNeed {
            oldest: self.needed.get(),
            needs_other_lanes: has_moved && self.needed.get().is_none(),
        }
    }

    /// A full disk is recoverable. Any other error stops the node.
    pub(super) fn page_error(&self, error: &PageError) -> Error {
        if error.class() == Class::Fatal {
            self.fail(error);
            return Error::from(error.clone());
        }
        Error::NoSpace
    }
}
