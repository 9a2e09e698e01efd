//! Stores one group's log in a WAL lane shared with other groups. Unapplied entries and a bounded
//! cache of applied ones stay in memory. Older entries are read back from the lane.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::env::Env;
use crate::error::Class;
use crate::group::codec;
use crate::group::outgoing::{Outgoing, Put};
use crate::group::recovered::GroupLog;
use crate::group::types::{Entry, LogId, Payload, Vote};
use crate::ids::GroupId;
use crate::wal::{Done, FrameHead, FrameLocation, Lane, Lsn, WalError};

/// Size of a group's entry cache above which applied entries are evicted.
const CACHE_BYTES: usize = 4 << 20;

/// The log store of one group. Clones share it.
pub struct LogStore<E: Env> {
    group: GroupId,
    outgoing: Rc<Outgoing<E::Disk>>,
    log: Rc<RefCell<Log>>,
}

impl<E: Env> Clone for LogStore<E> {
    fn clone(&self) -> Self {
        Self {
            group: self.group,
            outgoing: self.outgoing.clone(),
            log: self.log.clone(),
        }
    }
}

#[derive(Default)]
struct Log {
    vote: Option<Vote>,
    purged: Option<LogId>,
    has_moved: bool,
    slots: VecDeque<Slot>,
    cached_bytes: usize,
    /// Eviction cursor: all earlier slots that can be read back have been evicted.
    evicted: usize,
}

struct Slot {
    id: LogId,
    entry: Option<Entry>,
    /// Location in the lane. `None` for queued and recovered entries, which stay in memory.
    place: Option<(FrameHead, FrameLocation)>,
    lsn: Option<Lsn>,
    /// Queued until the lane has space.
    waits: bool,
    bytes: usize,
}

impl<E: Env> LogStore<E> {
    /// Whether no frame is queued for space in the lane.
    pub fn has_room(&self) -> bool {
        self.outgoing.is_empty()
    }

    /// Creates a store that continues the recovered log `found` and writes to `lane`.
    pub fn new(group: GroupId, lane: Lane<E::Disk>, found: GroupLog) -> Self {
        let slot = |entry: Entry| Slot {
            id: entry.id,
            entry: Some(entry),
            place: None,
            lsn: None,
            waits: false,
            bytes: 0,
        };
        let log = Log {
            vote: found.vote,
            purged: found.purged,
            has_moved: found.lanes.iter().any(|id| id.0 != lane.end().lane),
            slots: found.entries.into_iter().map(slot).collect(),
            cached_bytes: 0,
            evicted: 0,
        };
        Self {
            group,
            outgoing: Rc::new(Outgoing::new(lane)),
            log: Rc::new(RefCell::new(log)),
        }
    }

    /// Rewrites the vote and the purge point so that older frames can be released, and waits until
    /// they are durable. They may safely overtake queued frames: on replay, the later vote wins and
    /// the purge point only advances.
    ///
    /// # Errors
    /// The lane has failed or is out of space; the caller must then release nothing. Waiting for
    /// space would not help, because freeing it depends on this call.
    pub async fn rewrite_hard_state(&self) -> Result<(), WalError> {
        let lane = self.lane();
        lane.while_busy(codec::VOTE_BYTES).await?;
        let (vote, purged) = {
            let log = self.log.borrow();
            (log.vote, log.purged)
        };
        if let Some(vote) = vote {
            let (head, payload) = codec::vote_frame(self.group, vote);
            lane.append(head, &[&payload], None)?;
        }
        if let Some(at) = purged {
            lane.while_busy(0).await?;
            lane.append(codec::head(self.group, codec::PURGED, at), &[], None)?;
        }
        lane.flush().await
    }

    /// The oldest LSN that this group still needs. `None` while it has entries from an earlier era,
    /// whose segments this lane does not track.
    pub fn oldest_needed(&self) -> Option<Lsn> {
        let log = self.log.borrow();
        let next = Some(self.lane().next());
        let front = log.slots.front();
        front.map_or(next, |slot| if slot.waits { next } else { slot.lsn })
    }

    /// Whether another lane held frames of this group at startup.
    pub fn has_moved(&self) -> bool {
        self.log.borrow().has_moved
    }

    /// The last entry that was recovered at startup, unless it is purged.
    pub fn last_recovered(&self) -> Option<LogId> {
        let log = self.log.borrow();
        let is_recovered = |slot: &&Slot| slot.lsn.is_none() && !slot.waits;
        let last = log.slots.iter().take_while(is_recovered).last();
        last.map(|slot| slot.id)
    }

    /// Appends a frame after all earlier ones of the group. Returns `None` if it had to be queued.
    fn put(
        &self,
        head: FrameHead,
        payload: Bytes,
        done: Option<Done>,
    ) -> Result<Option<(Lsn, FrameLocation)>, WalError> {
        match self.outgoing.put(head, payload, done)? {
            Put::Placed(lsn, place) => Ok(Some((lsn, place))),
            Put::Waits => Ok(None),
            Put::Drain => {
                let store = self.clone();
                E::spawn(async move {
                    while let Some((head, lsn, place)) = store.outgoing.next().await {
                        store.log.borrow_mut().placed(head, lsn, place);
                    }
                });
                Ok(None)
            }
        }
    }

    pub fn lane(&self) -> &Lane<E::Disk> {
        self.outgoing.lane()
    }

    /// Evicts applied entries (up to `index`), oldest first, until the cache fits its limit.
    pub fn applied(&self, index: u64) {
        let mut log = self.log.borrow_mut();
        while log.cached_bytes > CACHE_BYTES {
            let at = log.evicted;
            let Some(slot) = log.slots.get_mut(at) else {
                return;
            };
            // A queued entry is not in the lane yet, so it could not be read back.
            if slot.id.index > index || slot.waits {
                return;
            }
            // Recovered entries stay in memory and do not count toward `cached_bytes`.
            if slot.place.is_some() {
                let bytes = slot.bytes;
                slot.entry = None;
                log.cached_bytes -= bytes;
            }
            log.evicted += 1;
        }
    }

    /// Total size of the entries from `index` onward.
    pub fn bytes_from(&self, index: u64) -> usize {
        let log = self.log.borrow();
        let entries = log.slots.iter().rev();
        let entries = entries.take_while(|slot| slot.id.index >= index);
        entries.map(|slot| slot.bytes).sum()
    }

    /// Total size of the entries in memory, excluding recovered ones.
    pub fn cached_bytes(&self) -> usize {
        self.log.borrow().cached_bytes
    }

    /// Persists the vote. Resolves when it and all earlier frames are durable.
    ///
    /// # Errors
    /// The lane has failed.
    pub async fn vote(&self, vote: Vote) -> Result<(), WalError> {
        // Record it before it is durable, so that a concurrent `rewrite_hard_state` cannot write
        // the previous vote after this one.
        self.log.borrow_mut().vote = Some(vote);
        let (head, payload) = codec::vote_frame(self.group, vote);
        let (sender, durable) = oneshot::channel();
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        self.put(head, Bytes::copy_from_slice(&payload), Some(done))?;
        durable.await.unwrap_or(Err(WalError::Stopped))
    }

    /// Checks that the lane can accept `payload`, now or once it has space.
    ///
    /// # Errors
    /// The payload is too large for a segment, or the lane has failed.
    pub fn fits(&self, payload: &Payload) -> Result<(), WalError> {
        let len = match payload {
            Payload::Blank => 0,
            Payload::Batch(batch) => batch.len(),
            Payload::Members(members) => codec::put_members(members).len(),
        };
        match self.lane().has_room(len) {
            Err(error) if error.class() != Class::Retry => Err(error),
            _ => Ok(()),
        }
    }

    /// Appends an entry, which follows the last one. `done` is called when it is durable.
    ///
    /// # Errors
    /// The lane has failed.
    pub fn append(&self, entry: Entry, done: Done) -> Result<(), WalError> {
        let (head, payload) = codec::entry_frame(self.group, &entry);
        let bytes = payload.len() + 64;
        let placed = self.put(head, payload, Some(done))?;
        let mut log = self.log.borrow_mut();
        log.cached_bytes += bytes;
        log.slots.push_back(Slot {
            id: entry.id,
            entry: Some(entry),
            place: placed.map(|(_, place)| (head, place)),
            lsn: placed.map(|(lsn, _)| lsn),
            waits: placed.is_none(),
            bytes,
        });
        Ok(())
    }

    /// Drops all entries after `last`, or every entry if it is `None`.
    ///
    /// # Errors
    /// The lane has failed.
    pub fn truncate_after(&self, last: Option<LogId>) -> Result<(), WalError> {
        let head = codec::truncation(self.group, last);
        self.put(head, Bytes::new(), None)?;
        let mut log = self.log.borrow_mut();
        let goes = |slot: &mut Slot| last.is_none_or(|last| slot.id.index > last.index);
        while let Some(slot) = log.slots.pop_back_if(goes) {
            log.forget(&slot);
        }
        log.evicted = log.evicted.min(log.slots.len());
        Ok(())
    }

    /// Drops the entries up to and including `upto`. A durable checkpoint must cover them.
    ///
    /// # Errors
    /// The lane has failed.
    pub fn purge(&self, upto: LogId) -> Result<(), WalError> {
        self.put(
            codec::head(self.group, codec::PURGED, upto),
            Bytes::new(),
            None,
        )?;
        let mut log = self.log.borrow_mut();
        log.purged = log.purged.max(Some(upto));
        let purged = |slot: &mut Slot| slot.id.index <= upto.index;
        while let Some(slot) = log.slots.pop_front_if(purged) {
            log.forget(&slot);
            log.evicted = log.evicted.saturating_sub(1);
        }
        Ok(())
    }

    /// Discards the whole log and restarts it after `last`.
    ///
    /// # Errors
    /// The lane has failed.
    pub fn reset_after(&self, last: LogId) -> Result<(), WalError> {
        self.truncate_after(None)?;
        self.purge(last)
    }

    /// The entry at `index`, if it is in memory. Unapplied entries always are.
    pub fn cached(&self, index: u64) -> Option<Entry> {
        let log = self.log.borrow();
        let at = log.positions(&(index..index + 1)).next()?;
        log.slots.get(at)?.entry.clone()
    }

    /// Reads the entries in `range`. The result is contiguous, but may lack a prefix that was
    /// purged before or during the call.
    ///
    /// # Errors
    /// The lane cannot be read.
    pub async fn read(&self, range: Range<u64>) -> Result<Vec<Entry>, WalError> {
        let mut entries = Vec::new();
        for found in self.look_up(&range) {
            match found {
                Found::Entry(entry) => entries.push(entry),
                Found::Lane(head, place) => match self.lane().read(place).await {
                    // This entry and all earlier ones were purged and their segments recycled.
                    Err(WalError::Released(_)) => entries.clear(),
                    payload => entries.extend(codec::read_entry(&head, payload?)),
                },
            }
        }
        Ok(entries)
    }

    /// For each index in `range`, the cached entry or its location in the lane.
    fn look_up(&self, range: &Range<u64>) -> Vec<Found> {
        let log = self.log.borrow();
        let found = |slot: &Slot| match (&slot.entry, slot.place) {
            (Some(entry), _) => Some(Found::Entry(entry.clone())),
            (None, Some((head, place))) => Some(Found::Lane(head, place)),
            (None, None) => None,
        };
        let positions = log.positions(range);
        log.slots.range(positions).filter_map(found).collect()
    }
}

enum Found {
    Entry(Entry),
    Lane(FrameHead, FrameLocation),
}

impl Log {
    /// Updates the cache size for a removed slot.
    fn forget(&mut self, slot: &Slot) {
        if slot.entry.is_some() {
            self.cached_bytes -= slot.bytes;
        }
    }

    /// Maps a range of log indexes to positions in `slots`, clamped to those present.
    fn positions(&self, range: &Range<u64>) -> Range<usize> {
        let first = self.slots.front().map_or(0, |slot| slot.id.index);
        let at = |index: u64| (index.saturating_sub(first) as usize).min(self.slots.len());
        at(range.start).min(at(range.end))..at(range.end)
    }

    /// Records where a queued frame was written, unless its entry has since been truncated.
    fn placed(&mut self, head: FrameHead, lsn: Lsn, place: FrameLocation) {
        let first = self.slots.front().map_or(0, |slot| slot.id.index);
        let at = head.index.checked_sub(first).map(|at| at as usize);
        if let Some(slot) = at.and_then(|at| self.slots.get_mut(at))
            && slot.waits
            && (slot.id.term, slot.id.index) == (head.term, head.index)
            && codec::is_entry(head.kind)
        {
            slot.place = Some((head, place));
            slot.lsn = Some(lsn);
            slot.waits = false;
        }
    }
}
