//! A log's entries in memory: where each is stored, which are cached, and the memberships among
//! them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::codec;
use super::recovered::GroupLog;
use super::types::{Entry, LogId, Members, Membership, Payload};
use crate::wal::{FrameHead, FrameLocation, Lsn};

/// What an entry takes in the cache besides its payload.
const SLOT_BYTES: usize = 64;

pub(super) struct Entries {
    purged: Option<LogId>,
    slots: VecDeque<Slot>,
    /// Number of entries that are durable.
    durable: u64,
    /// The index of the last batch that was appended.
    last_batch: Option<u64>,
    cached_bytes: usize,
    /// Eviction cursor: all earlier slots that can be read back have been evicted.
    evicted: usize,
    /// The membership before `memberships`, if one was ever logged.
    first_members: Option<Arc<Members>>,
    /// The later membership entries, by index.
    memberships: Vec<(u64, Arc<Members>)>,
}

struct Slot {
    id: LogId,
    entry: Option<Entry>,
    /// Where its frame is. Only batches are read back.
    place: Option<FrameLocation>,
    /// `None` for queued and recovered entries.
    lsn: Option<Lsn>,
    /// Its place is not known yet: it waits for space, or the lane is on another core.
    waits: bool,
    /// Its share of `cached_bytes`.
    bytes: usize,
}

impl Slot {
    /// Drops a durable batch from memory, and returns the bytes that this frees.
    fn evict(&mut self) -> usize {
        let evicted = self
            .entry
            .take_if(|it| self.place.is_some() && it.batch_bytes() > 0);
        evicted.map_or(0, |_| self.bytes)
    }
}

pub(super) enum Found {
    Cached(Entry),
    InLane(LogId, FrameLocation),
}

impl Entries {
    /// `members` is the membership as of the entry `covered`.
    pub fn new(found: GroupLog, covered: Option<LogId>, members: Option<Arc<Members>>) -> Self {
        let (purged, recovered, mut cached_bytes) = (found.purged, found.entries, 0);
        let later = recovered.iter().filter(|entry| Some(entry.id) > covered);
        let later = later.filter_map(|entry| Some((entry.id.index, entry.members()?.clone())));
        let slot = |entry: Entry| {
            let place = found.places.get(&entry.id.index).copied();
            let place = place.filter(|_| entry.batch_bytes() > 0);
            let len = place.map_or(entry.batch_bytes(), |it| it.len as usize);
            let is_whole = len == entry.batch_bytes();
            cached_bytes += usize::from(is_whole) * (len + SLOT_BYTES);
            Slot {
                id: entry.id,
                entry: is_whole.then_some(entry),
                place,
                lsn: None,
                waits: false,
                bytes: len + SLOT_BYTES,
            }
        };
        Self {
            purged,
            durable: LogId::len(recovered.back().map(|entry| entry.id).or(purged)),
            memberships: later.collect(),
            slots: recovered.into_iter().map(slot).collect(),
            last_batch: None,
            cached_bytes,
            evicted: 0,
            first_members: members,
        }
    }

    pub fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.id).or(self.purged)
    }

    pub fn purged(&self) -> Option<LogId> {
        self.purged
    }

    pub fn durable_len(&self) -> u64 {
        self.durable
    }

    /// Whether the last batch that was appended is in `range`.
    pub fn has_last_batch_in(&self, range: Range<u64>) -> bool {
        self.last_batch.is_some_and(|at| range.contains(&at))
    }

    pub fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// The id of the entry at `index`, unless that is purged or beyond the end.
    pub fn id_at(&self, index: u64) -> Option<LogId> {
        self.slot(index).map(|slot| slot.id)
    }

    pub fn cached(&self, index: u64) -> Option<Entry> {
        self.slot(index)?.entry.clone()
    }

    pub fn is_evicted(&self, index: u64) -> bool {
        self.slot(index).is_some_and(|slot| slot.entry.is_none())
    }

    /// Where the frame of the entry at `index` is, if that is known.
    pub fn place(&self, index: u64) -> Option<FrameLocation> {
        self.slot(index)?.place
    }

    /// The entries in `range`, with blanks in the place of batches.
    pub fn outline(&self, range: &Range<u64>) -> Vec<Entry> {
        let outline = |&Slot { id, .. }: &Slot| {
            let members = self.memberships.iter().find(|it| it.0 == id.index);
            let payload = members.map_or(Payload::Blank, |it| Payload::Members(it.1.clone()));
            Entry { id, payload }
        };
        self.slots_in(range).map(outline).collect()
    }

    fn slots_in(&self, range: &Range<u64>) -> impl Iterator<Item = &Slot> {
        let at = |index| self.position(index).unwrap_or(0).min(self.slots.len());
        (self.slots).range(at(range.start.min(range.end))..at(range.end))
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(self.position(index)?)
    }

    fn position(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.slots.front()?.id.index)?).ok()
    }

    /// The membership as of the first `len` entries.
    pub fn members_at(&self, len: u64) -> Option<&Arc<Members>> {
        let found = self.memberships.iter().rfind(|(index, _)| *index < len);
        found.map(|it| &it.1).or(self.first_members.as_ref())
    }

    /// The memberships from the one in force after `len` entries on.
    pub fn members_from(&self, len: u64) -> impl Iterator<Item = &Arc<Members>> {
        let later = self.memberships.iter().filter(move |it| it.0 >= len);
        self.members_at(len)
            .into_iter()
            .chain(later.map(|it| &it.1))
    }

    /// The membership, given that `committed` entries are. openraft logs a membership only once the
    /// one before it is committed.
    pub fn membership(&self, committed: u64) -> Option<Membership> {
        let logged = self.members_at(u64::MAX)?.clone();
        let implied = self.memberships.last().map_or(0, |(index, _)| *index);
        let committed = self.members_at(committed.max(implied)).cloned();
        let committed = committed.unwrap_or_else(|| logged.clone());
        Some(Membership::new(committed, logged))
    }

    /// Whether the newest membership entry is in `range`.
    pub fn has_newest_members_in(&self, range: Range<u64>) -> bool {
        let newest = self.memberships.last();
        newest.is_some_and(|(index, _)| range.contains(index))
    }

    pub fn oldest_needed(&self, next: Lsn) -> Option<Lsn> {
        let front = self.slots.front().filter(|slot| !slot.waits);
        front.map_or(Some(next), |slot| slot.lsn)
    }

    /// The last entry that was recovered at startup, or logged since then below `lsn`.
    pub fn last_before(&self, lsn: Lsn) -> Option<LogId> {
        let is_before = |slot: &&Slot| slot.lsn < Some(lsn) && !slot.waits;
        let last = self.slots.iter().take_while(is_before).last();
        last.map(|slot| slot.id)
    }

    /// The sizes of the entries from `index` onward, the last one first.
    pub fn sizes_from(&self, index: u64) -> impl Iterator<Item = usize> {
        let slots = self.slots.iter().rev();
        let slots = slots.take_while(move |slot| slot.id.index >= index);
        slots.map(|slot| slot.bytes)
    }

    /// Adds an entry with a payload of `bytes`. Without a `place`, its frame waits for space.
    pub fn push(&mut self, entry: Entry, bytes: usize, place: Option<(Lsn, FrameLocation)>) {
        if entry.batch_bytes() > 0 {
            self.last_batch = Some(entry.id.index);
        }
        let members = entry.members().cloned();
        self.memberships
            .extend(members.map(|members| (entry.id.index, members)));
        self.cached_bytes += bytes + SLOT_BYTES;
        self.slots.push_back(Slot {
            id: entry.id,
            entry: Some(entry),
            place: place.map(|(_, place)| place),
            lsn: place.map(|(lsn, _)| lsn),
            waits: place.is_none(),
            bytes: bytes + SLOT_BYTES,
        });
    }

    /// Records where a queued frame was written, unless its entry has since been truncated.
    pub fn placed(&mut self, head: FrameHead, lsn: Lsn, place: FrameLocation) {
        let at = self.position(head.index);
        if let Some(slot) = at.and_then(|at| self.slots.get_mut(at))
            && slot.waits
            && slot.id.term == head.term
            && codec::is_entry(head.kind)
        {
            slot.place = Some(place);
            slot.lsn = Some(lsn);
            slot.waits = false;
        }
    }

    /// Records that the log is durable through `id`, unless that entry has since been truncated.
    pub fn flushed(&mut self, id: LogId) {
        if self.id_at(id.index) == Some(id) {
            self.durable = self.durable.max(id.index + 1);
        }
    }

    pub fn truncate_after(&mut self, last: Option<LogId>) {
        let len = LogId::len(last);
        while let Some(slot) = self.slots.pop_back_if(|slot| slot.id.index >= len) {
            self.forget(&slot);
        }
        self.evicted = self.evicted.min(self.slots.len());
        self.durable = self.durable.min(len);
        self.memberships.retain(|(index, _)| *index < len);
    }

    pub fn purge(&mut self, last: LogId) {
        let len = last.index + 1;
        self.purged = self.purged.max(Some(last));
        while let Some(slot) = self.slots.pop_front_if(|slot| slot.id.index < len) {
            self.forget(&slot);
            self.evicted = self.evicted.saturating_sub(1);
        }
        self.durable = self.durable.max(len);
        self.first_members = self.members_at(len).cloned();
        self.memberships.retain(|(index, _)| *index >= len);
    }

    /// Updates the cache size for a removed slot.
    fn forget(&mut self, slot: &Slot) {
        if slot.entry.is_some() {
            self.cached_bytes -= slot.bytes;
        }
    }

    /// Evicts entries up to `index`, oldest first, until the cache fits `bytes_max`.
    pub fn evict_through(&mut self, index: u64, bytes_max: usize) {
        while self.cached_bytes > bytes_max {
            let Some(slot) = self.slots.get_mut(self.evicted) else {
                return;
            };
            // Only a durable frame can be read back.
            if slot.id.index > index || slot.id.index >= self.durable || slot.waits {
                return;
            }
            self.cached_bytes -= slot.evict();
            self.evicted += 1;
        }
    }

    /// Evicts the newest durable entries above `index`, back to the last that was evicted.
    pub fn evict_after(&mut self, index: u64) {
        let newest = self.slots.iter_mut().rev();
        let newest = newest.take_while(|it| it.id.index > index && it.entry.is_some());
        let durable = newest.filter(|it| it.id.index < self.durable);
        self.cached_bytes -= durable.map(Slot::evict).sum::<usize>();
    }

    /// Caches an unapplied entry that was read back.
    pub fn restore(&mut self, entry: Entry) {
        let at = self.position(entry.id.index).expect("it was just read");
        let slot = &mut self.slots[at];
        assert!(
            slot.id == entry.id && at >= self.evicted,
            "it is not applied"
        );
        if slot.entry.replace(entry).is_none() {
            self.cached_bytes += slot.bytes;
        }
    }

    /// The entries in `range`, or their locations, until they have `bytes`.
    pub fn look_up(&self, range: &Range<u64>, mut bytes: usize) -> Vec<Found> {
        let mut found = Vec::new();
        for slot in self.slots_in(range) {
            let size = slot.entry.as_ref().map_or(slot.bytes, Entry::batch_bytes);
            if size > bytes && !found.is_empty() {
                break;
            }
            bytes = bytes.saturating_sub(size);
            found.extend(match (&slot.entry, slot.place) {
                (Some(entry), _) => Some(Found::Cached(entry.clone())),
                (None, place) => place.map(|place| Found::InLane(slot.id, place)),
            });
        }
        found
    }
}
