//! A slab that gives back the memory of its removed values. A plain one keeps all the room that it
//! has ever had, and cannot shrink below its last value.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use slab::Slab;

const PAGE_VALUES: usize = 128;

#[derive(Debug)]
pub(crate) struct PagedSlab<T> {
    /// An empty one has no memory, except for the first.
    pages: Vec<Slab<T>>,
    /// The pages that are not full. The lowest is filled first, so that the others can drain.
    open: BTreeSet<usize>,
    len: usize,
}

impl<T> Default for PagedSlab<T> {
    fn default() -> Self {
        Self {
            pages: Vec::new(),
            open: BTreeSet::new(),
            len: 0,
        }
    }
}

impl<T> PagedSlab<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// The key that the next [`Self::insert`] returns.
    pub fn vacant_key(&self) -> usize {
        match self.open.first() {
            Some(&page) => page * PAGE_VALUES + self.pages[page].vacant_key(),
            None => self.pages.len() * PAGE_VALUES,
        }
    }

    pub fn insert(&mut self, value: T) -> usize {
        let (key, page) = (self.vacant_key(), self.vacant_key() / PAGE_VALUES);
        if page == self.pages.len() {
            self.pages.push(Slab::new());
            self.open.insert(page);
        }
        let at = self.pages[page].insert(value);
        assert_eq!(at, key % PAGE_VALUES, "a page has a fixed size");
        if self.pages[page].len() == PAGE_VALUES {
            self.open.remove(&page);
        }
        self.len += 1;
        key
    }

    pub fn remove(&mut self, key: usize) -> T {
        let page = key / PAGE_VALUES;
        let value = self.pages[page].remove(key % PAGE_VALUES);
        if page > 0 && self.pages[page].is_empty() {
            self.pages[page] = Slab::new();
        }
        self.open.insert(page);
        self.len -= 1;
        value
    }

    pub fn get(&self, key: usize) -> Option<&T> {
        self.pages.get(key / PAGE_VALUES)?.get(key % PAGE_VALUES)
    }

    /// In the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        let pages = self.pages.iter().enumerate();
        pages.flat_map(|(page, all)| all.iter().map(move |it| (page * PAGE_VALUES + it.0, it.1)))
    }
}

impl<T> Index<usize> for PagedSlab<T> {
    type Output = T;

    fn index(&self, key: usize) -> &T {
        &self.pages[key / PAGE_VALUES][key % PAGE_VALUES]
    }
}

impl<T> IndexMut<usize> for PagedSlab<T> {
    fn index_mut(&mut self, key: usize) -> &mut T {
        &mut self.pages[key / PAGE_VALUES][key % PAGE_VALUES]
    }
}

/// Whether a collection of `len` values is worth shrinking from its `capacity`. The gap makes that
/// take constant time for each removal.
pub(crate) fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > PAGE_VALUES.max(4 * len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_value_keeps_only_its_own_page_and_new_values_go_to_the_first() {
        let mut slab = PagedSlab::default();
        let keys = Vec::from_iter((0..100 * PAGE_VALUES).map(|value| slab.insert(value)));
        let last = keys.len() - 1;
        for (value, key) in keys[..last].iter().enumerate() {
            assert_eq!(slab.remove(*key), value);
        }
        let room: usize = slab.pages.iter().map(Slab::capacity).sum();
        assert_eq!(room, 2 * PAGE_VALUES);
        let new = slab.insert(7);
        assert!(new < PAGE_VALUES && slab.get(keys[PAGE_VALUES]).is_none());
        assert!(slab.iter().eq([(new, &7), (keys[last], &last)]));
    }
}
