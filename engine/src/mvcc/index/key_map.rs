//! A sorted map for commands that must remember something of each key in a snapshot. It has the
//! index's tree, so keys of any shape take the memory that they took in the member.

use std::ops::ControlFlow;

use super::tree::Tree;
use crate::ids::Revision;
use crate::mvcc::version::Version;

/// Values lie in chunks of this many, so that growth never copies them all.
const CHUNK: usize = 4096;

#[derive(Debug)]
pub struct KeyMap<V> {
    tree: Tree,
    /// By the id of the key's entry.
    values: Vec<Vec<V>>,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self {
            tree: Tree::default(),
            values: Vec::new(),
        }
    }
}

impl<V: Copy> KeyMap<V> {
    pub fn len(&self) -> usize {
        self.tree.counts().keys as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, key: &[u8]) -> Option<V> {
        self.tree.find(key).map(|(id, _)| self.value(id))
    }

    /// Returns the former value.
    pub fn insert(&mut self, key: &[u8], value: V) -> Option<V> {
        let (id, is_new) = self.tree.update(key, 0, |id, entry| {
            let is_new = entry.versions().is_empty();
            if is_new {
                // The tree drops a key that has no version.
                entry.push(Version::tombstone(Revision::default()).into());
            }
            (id as usize, is_new)
        });
        while self.values.len() <= id / CHUNK {
            self.values.push(vec![value; CHUNK]);
        }
        let former = std::mem::replace(&mut self.values[id / CHUNK][id % CHUNK], value);
        (!is_new).then_some(former)
    }

    /// Returns the former value.
    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        let (id, _) = self.tree.find(key)?;
        self.tree.update(key, 0, |_, it| it.remove(0..1, drop));
        Some(self.value(id))
    }

    /// Visits all pairs in key order.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], V)) {
        let visit = |id, key: &[u8], _: &_| {
            visit(key, self.value(id));
            ControlFlow::Continue(())
        };
        self.tree.walk((&[], None), |_| true, visit);
    }

    fn value(&self, id: u32) -> V {
        self.values[id as usize / CHUNK][id as usize % CHUNK]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn map_matches_a_sorted_one_as_it_grows_and_shrinks() {
        let (mut map, mut model) = (KeyMap::default(), BTreeMap::new());
        for step in 0..60_000_u32 {
            let [a, b, kind, _] = crc32c::crc32c(&step.pow(2).to_le_bytes()).to_le_bytes();
            let key = [vec![b'/'; usize::from(a % 3) * 100], vec![a % 64, b]].concat();
            let key = &key[..key.len() - usize::from(b < 4) * 2];
            if (kind < 32) == (step < 30_000) {
                assert_eq!(map.remove(key), model.remove(key));
            } else {
                assert_eq!(map.insert(key, step), model.insert(key.to_vec(), step));
            }
            assert_eq!(map.len(), model.len());
            if step.is_multiple_of(10_000) {
                let mut pairs = Vec::new();
                map.for_each(|key, value| pairs.push((key.to_vec(), value)));
                assert!(pairs.into_iter().eq(model.clone()));
            }
        }
    }
}
