//! A bounded page cache with clock (second-chance) eviction, used by `mvcc/pages`.
//!
//! Besides the total limit there is a smaller one for pages that were written but never read, so
//! that writes cannot fill the cache with old versions.
//!
//! A hit sets two flags and does not allocate. Eviction is safe for readers, because a value is a
//! slice that keeps its page's buffer alive.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use super::version::PageId;
use crate::format::page::Page;

pub(crate) struct PageCache {
    bytes_max: usize,
    bytes: usize,
    /// Limit on, and current size of, the pages that have never been read, in bytes.
    unread_max: usize,
    unread: Cell<usize>,
    /// Page ids in write order. Includes every unread page.
    written: VecDeque<PageId>,
    entries: Vec<Option<Entry>>,
    free: Vec<usize>,
    places: HashMap<PageId, usize, BuildHasherDefault<PageHasher>>,
    hand: usize,
    hits: Cell<u64>,
}

struct Entry {
    id: PageId,
    page: Page,
    used: Cell<bool>,
    /// Whether the page has ever been read.
    read: Cell<bool>,
    pins: u32,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.page.image().len()
    }
}

impl PageCache {
    /// Creates a cache of `bytes_max` bytes, which pinned pages may exceed. Pages that were written
    /// but never read may use up to `unread_max` bytes of it.
    pub(crate) fn new(bytes_max: usize, unread_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            unread_max,
            unread: Cell::new(0),
            written: VecDeque::new(),
            entries: Vec::new(),
            free: Vec::new(),
            places: HashMap::default(),
            hand: 0,
            hits: Cell::new(0),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits.get()
    }

    /// Looks up a page and marks it as used.
    pub(crate) fn get(&self, id: PageId) -> Option<&Page> {
        let entry = self.entries[*self.places.get(&id)?].as_ref();
        let entry = entry.expect("an indexed slot holds an entry");
        entry.used.set(true);
        self.note_read(entry);
        self.hits.set(self.hits.get().wrapping_add(1));
        Some(&entry.page)
    }

    /// Looks up a page without marking it.
    pub(crate) fn peek(&self, id: PageId) -> Option<&Page> {
        Some(&self.entries[*self.places.get(&id)?].as_ref()?.page)
    }

    /// Caches a newly written page, evicting others if needed.
    pub(crate) fn insert(&mut self, id: PageId, page: Page) {
        if !self.places.contains_key(&id) {
            self.unread.set(self.unread.get() + page.image().len());
            self.written.push_back(id);
            self.enter(id, page, false);
        }
        self.shrink_unread();
        self.shrink();
    }

    /// Caches a page and prevents its eviction until a matching [`PageCache::unpin`].
    pub(crate) fn pin(&mut self, id: PageId, page: Page) {
        let place = self.enter(id, page, true);
        let entry = self.entries[place]
            .as_mut()
            .expect("the entry was just inserted");
        entry.pins += 1;
        let entry = self.entries[place]
            .as_ref()
            .expect("the entry was just inserted");
        self.note_read(entry);
        self.shrink();
    }

    /// Releases one pin. Does nothing if the page's file has since been removed.
    pub(crate) fn unpin(&mut self, id: PageId) {
        let Some(&place) = self.places.get(&id) else {
            return;
        };
        let entry = self.entries[place]
            .as_mut()
            .expect("an indexed slot holds an entry");
        entry.pins = entry.pins.saturating_sub(1);
        self.shrink();
    }

    /// Evicts all pages of a file that is no longer referenced, even pinned ones.
    pub(crate) fn remove_file(&mut self, file: u32) {
        for place in 0..self.entries.len() {
            if self.entries[place]
                .as_ref()
                .is_some_and(|e| e.id.file == file)
            {
                self.evict(place);
            }
        }
    }

    fn note_read(&self, entry: &Entry) {
        if !entry.read.replace(true) {
            self.unread.set(self.unread.get() - entry.bytes());
        }
    }

    fn enter(&mut self, id: PageId, page: Page, read: bool) -> usize {
        if let Some(&place) = self.places.get(&id) {
            return place;
        }
        self.bytes += page.image().len();
        // Start with `used` clear, so that pages read only once do not evict hot ones.
        let entry = Some(Entry {
            id,
            page,
            used: Cell::new(false),
            read: Cell::new(read),
            pins: 0,
        });
        let place = match self.free.pop() {
            Some(place) => {
                self.entries[place] = entry;
                place
            }
            None => {
                self.entries.push(entry);
                self.entries.len() - 1
            }
        };
        self.places.insert(id, place);
        place
    }

    /// The page's index in `entries`, if it is cached and has never been read.
    fn unread_place(&self, id: PageId) -> Option<usize> {
        let place = *self.places.get(&id)?;
        let entry = self.entries[place].as_ref();
        entry.is_some_and(|e| !e.read.get()).then_some(place)
    }

    /// Evicts the oldest unread pages until they fit their limit.
    fn shrink_unread(&mut self) {
        while self.unread.get() > self.unread_max {
            let Some(id) = self.written.pop_front() else {
                return;
            };
            if let Some(place) = self.unread_place(id) {
                self.evict(place);
            }
        }
        // Ids of read or evicted pages linger in the queue. Purge them to keep it bounded.
        if self.written.len() > 2 * self.entries.len() + 64 {
            let mut written = std::mem::take(&mut self.written);
            written.retain(|id| self.unread_place(*id).is_some());
            self.written = written;
        }
    }

    fn shrink(&mut self) {
        // Two passes, since the first may only clear flags. Any excess after that is pinned.
        let mut turns = self.entries.len() * 2;
        while self.bytes > self.bytes_max && turns > 0 {
            turns -= 1;
            let place = self.hand % self.entries.len();
            self.hand = place + 1;
            match &mut self.entries[place] {
                Some(entry) if entry.pins > 0 => {}
                Some(entry) if entry.used.get() => entry.used.set(false),
                Some(_) => self.evict(place),
                None => {}
            }
        }
    }

    fn evict(&mut self, place: usize) {
        let Some(entry) = self.entries[place].take() else {
            return;
        };
        self.bytes -= entry.bytes();
        if !entry.read.get() {
            self.unread.set(self.unread.get() - entry.bytes());
        }
        self.places.remove(&entry.id);
        self.free.push(place);
    }
}

/// An unseeded hasher for page ids. Clients do not control them, and a seed would break
/// determinism.
#[derive(Default)]
pub(crate) struct PageHasher(u64);

impl Hasher for PageHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u32(u32::from(byte));
        }
    }

    fn write_u32(&mut self, number: u32) {
        // Multiplying by a large odd number mixes the low bits upward. The rotation moves the mixed
        // bits back down to those that select the bucket.
        let mixed = (self.0 ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed.rotate_left(26);
    }
}

#[cfg(test)]
mod tests;
