//! Lists chosen versions in the order of their pages, so that a scan reads each page once and needs
//! no cache.

use super::history::Change;
use super::merged::Merged;
use super::packed::Packed;
use super::{Index, Key, PageId, Version};

/// Versions are first gathered and then taken, while the index may change in between.
#[derive(Debug)]
pub struct ByPage {
    /// The last key visited.
    after: Option<Key>,
    gathered: Merged<(Option<PageId>, Change)>,
}

impl Default for ByPage {
    fn default() -> Self {
        Self {
            after: None,
            gathered: Merged::new(false),
        }
    }
}

impl ByPage {
    /// Visits the next `count` keys and adds the versions that `wants` accepts. It is also given
    /// the revision of the key's next one. Returns whether more keys remain.
    pub fn gather(
        &mut self,
        index: &Index,
        count: usize,
        wants: impl Fn(&Version, Option<i64>) -> bool,
    ) -> bool {
        let mut part = Vec::new();
        self.after = index.seek_entries(self.after.as_deref(), count, |id, _, entry| {
            let versions = entry.versions();
            for (at, version) in versions.iter().enumerate() {
                let version = version.unpack();
                if wants(&version, versions.get(at + 1).map(Packed::main)) {
                    let page = version.slot().map(|slot| slot.page);
                    part.push((page, Change::of(version.revision, id)));
                }
            }
        });
        self.gathered.add(part);
        self.after.is_some()
    }

    /// Takes up to `count` versions as they are now, leaving out those that a compaction has
    /// dropped. Returns `None` at the end.
    pub fn take(&mut self, index: &Index, count: usize) -> Option<Vec<(Key, Version)>> {
        let mut changes = self.gathered.by_ref().take(count).peekable();
        changes.peek()?;
        let found = changes.filter_map(|(_, change)| index.change(change));
        Some(found.map(|(key, it)| (key, it.into_owned())).collect())
    }
}
