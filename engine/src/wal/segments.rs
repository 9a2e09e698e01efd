//! Maintains a running lane's spare segments: zero-fills new files, recycles released ones and
//! removes the surplus. [`Lane::run`] runs this alongside the writer.

use std::sync::Arc;

use super::batch::{Segment, State};
use super::error::IoContext;
use super::lane::pace::pauses;
use super::lane::stall::Task;
use super::segment_files::{fill, mode};
use super::{Lane, Room, WalError, names};
use crate::env::{DiskFile, none_if_missing};

enum Job {
    /// Recycle the segment under this number, or remove it if `None`.
    Retire(Segment, Option<u64>),
    Fill(u64),
}

impl State {
    /// The second segment's first LSN, if that segment is begun and the oldest is fully released.
    pub(super) fn releasable(&self) -> Option<u64> {
        let next = self.segments.get(1)?;
        let limit = self.released.min(self.durable + 1);
        (next.begun && next.first_lsn <= limit).then_some(next.first_lsn)
    }

    /// Pops the oldest segment if it is releasable.
    pub(super) fn take_released(&mut self) -> Option<Segment> {
        let first_kept = self.releasable()?;
        while self.marks.get(1).is_some_and(|mark| mark.0 <= first_kept) {
            self.marks.pop_front();
        }
        self.segments.pop_front()
    }
}

impl Lane {
    /// Maintains the segments until an error occurs, and returns it. Lack of space only starves
    /// the lane.
    pub(super) async fn keep_segments(&self) -> WalError {
        loop {
            let job = self.0.upkeep.until(|| self.next_job()).await;
            let result = match job {
                Job::Retire(segment, to) => {
                    let retired = self.retire(segment, to).await;
                    self.0.state.borrow_mut().retiring = false;
                    self.0.progress.notify();
                    retired
                }
                Job::Fill(number) => self.fill_spare(number).await,
            };
            match result {
                Ok(()) => {}
                Err(error) if error.is_no_space() => {
                    self.bypass().close();
                    self.0.state.borrow_mut().starved = true;
                    self.publish_room();
                    self.0.work.notify();
                    self.0.progress.notify();
                }
                Err(error) => return error,
            }
        }
    }

    fn next_job(&self) -> Option<Job> {
        let mut state = self.0.state.borrow_mut();
        if let Some(old) = state.take_released() {
            state.retiring = true;
            let fits = old.bytes == state.options.segment_bytes;
            let to = state.wanted(true).filter(|_| fits);
            return Some(Job::Retire(old, to));
        }
        if state.starved && !state.retry {
            return None;
        }
        if state.defers_spares && !state.starved && !state.awaits_segment() {
            return None;
        }
        let number = state.wanted(false)?;
        state.retry = false;
        Some(Job::Fill(number))
    }

    async fn retire(&self, old: Segment, to: Option<u64>) -> Result<(), WalError> {
        let (disk, dir) = (&self.0.disk, &self.0.dir);
        let from = names::segment(dir, old.number);
        drop(old);
        // The lane has forgotten the segment, and no later one may go before it. So each step waits
        // for space.
        let sync = async || {
            let synced = disk.sync_dir(dir).await;
            synced.io_context("sync the directory", dir)
        };
        // A segment that somebody has deleted counts as removed, and a new file takes its place.
        let Some(number) = to else {
            let remove =
                async || none_if_missing(disk.remove(&from).await).io_context("remove", &from);
            self.until_space(Task::Segments, remove).await?;
            self.until_space(Task::Segments, sync).await?;
            self.count(|counts| counts.removed += 1);
            return Ok(());
        };
        let path = names::segment(dir, number);
        let rename =
            async || none_if_missing(disk.rename(&from, &path).await).io_context("rename", &from);
        let renamed = self.until_space(Task::Segments, rename).await?;
        self.until_space(Task::Segments, sync).await?;
        if renamed.is_none() {
            return Ok(());
        }
        let mode = mode(self.0.state.borrow().options);
        let open = async || disk.open(&path, mode).await.io_context("open", &path);
        let file = self.until_space(Task::Segments, open).await?;
        self.count(|counts| counts.recycled += 1);
        self.prepared(number, file);
        Ok(())
    }

    async fn fill_spare(&self, number: u64) -> Result<(), WalError> {
        let (mut options, is_urgent, files) = {
            let state = self.0.state.borrow();
            let files = state.segments.len() + state.ready.len();
            (state.options, state.is_urgent || state.is_stranded(), files)
        };
        // A log outgrows its usual files when checkpoints wait for the disk. Zeros would double
        // what the log takes of that disk, so checkpoints would take longer and the log grow on.
        options.writes_zeros &= files < options.keep_segments.max(2 * options.spare_segments);
        let left_free = match is_urgent {
            true => 0,
            false => (self.0.left_free.borrow())(),
        };
        let pause = pauses(self);
        let filled = fill(&self.0.disk, &self.0.dir, number, options, left_free, pause).await;
        if is_urgent {
            self.0.state.borrow_mut().is_urgent = false;
        }
        let file = filled?;
        self.count(|counts| counts.filled += u64::from(options.writes_zeros));
        self.prepared(number, file);
        Ok(())
    }

    fn prepared(&self, number: u64, file: DiskFile) {
        self.0.state.borrow_mut().prepared(number, file);
        self.publish_room();
        self.0.work.notify();
        self.0.progress.notify();
    }

    /// Whether the last attempt to prepare a segment found no space, or the lane cannot write for
    /// lack of it.
    pub fn is_starved(&self) -> bool {
        self.0.state.borrow().starved || self.is_stuck()
    }

    /// Whether frames are queued for a segment that found no space.
    pub fn is_stranded(&self) -> bool {
        self.0.state.borrow().is_stranded()
    }

    /// Keeps `room` up to date from now on.
    pub fn report_to(&self, room: Arc<Room>) {
        self.0.room.replace(room);
        self.publish_room();
    }

    pub(super) fn publish_room(&self) {
        let left = self.is_starved().then(|| self.left_bytes());
        self.0.room.borrow().set(left, self.is_stalled());
    }

    /// Remaining capacity of the existing segments. Each write may lose up to a block to padding.
    pub fn left_bytes(&self) -> u64 {
        match self.is_stuck() {
            true => 0,
            false => self.0.state.borrow().left_bytes(),
        }
    }
}
