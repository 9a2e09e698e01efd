//! Items with stable 32-bit ids. They lie in chunks, so that growth never copies them all, and an
//! empty chunk gives its memory back.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use slab::Slab;

#[derive(Debug)]
pub(super) struct Arena<T, const CHUNK: usize> {
    chunks: Vec<Slab<T>>,
    /// The first of these is filled first, so that the last ones can drain.
    with_room: BTreeSet<usize>,
    len: usize,
}

impl<T, const CHUNK: usize> Default for Arena<T, CHUNK> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            with_room: BTreeSet::new(),
            len: 0,
        }
    }
}

impl<T, const CHUNK: usize> Arena<T, CHUNK> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn insert(&mut self, item: T) -> u32 {
        let number = self.with_room.first().copied().unwrap_or(self.chunks.len());
        if number == self.chunks.len() {
            // Most shards of a small store never fill their first chunk.
            self.chunks.push(Slab::with_capacity(number.min(1) * CHUNK));
            self.with_room.insert(number);
        }
        let chunk = &mut self.chunks[number];
        let id = number * CHUNK + chunk.insert(item);
        if chunk.len() == CHUNK {
            self.with_room.remove(&number);
        }
        self.len += 1;
        u32::try_from(id).expect("fewer than 2^32 keys on a shard")
    }

    /// The id may be reused at once.
    pub fn remove(&mut self, id: u32) -> T {
        let number = id as usize / CHUNK;
        let chunk = &mut self.chunks[number];
        let item = chunk.remove(id as usize % CHUNK);
        if chunk.is_empty() {
            *chunk = Slab::new();
        }
        self.with_room.insert(number);
        self.len -= 1;
        item
    }

    #[inline]
    pub fn get(&self, id: u32) -> Option<&T> {
        self.chunks[id as usize / CHUNK].get(id as usize % CHUNK)
    }

    pub fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        self.chunks[id as usize / CHUNK].get_mut(id as usize % CHUNK)
    }
}

impl<T, const CHUNK: usize> Index<u32> for Arena<T, CHUNK> {
    type Output = T;

    #[inline]
    fn index(&self, id: u32) -> &T {
        self.get(id).expect("the id is in use")
    }
}

impl<T, const CHUNK: usize> IndexMut<u32> for Arena<T, CHUNK> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        self.get_mut(id).expect("the id is in use")
    }
}
