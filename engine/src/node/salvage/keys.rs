//! Finds the latest version of each key and a sound copy of it, one shard at a time. The index and
//! the log say which versions exist. The log and the pages have their values.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::listed::Listed;
use super::page_files::PageFile;
use super::records::{self, Located, Source};
use super::sources::Sources;
use crate::format::checkpoint::FileImage;
use crate::format::kv_wire::KvFields;
use crate::ids::{Revision, ShardId};
use crate::mvcc::checkpoint::IndexReader;
use crate::mvcc::index::KeyMap;
use crate::mvcc::pages;
use crate::node::startup::BootError;

/// The keys of all shards.
#[derive(Default)]
pub(super) struct Found {
    pub revision: i64,
    /// The highest revision of which any file has a trace.
    pub newest_seen: i64,
    /// In no order.
    pub records: Vec<Located>,
    /// The keys that `revision` deleted. Like a compaction, the snapshot keeps those deletes.
    pub deletes: Vec<(Revision, Bytes)>,
    pub leases: BTreeSet<i64>,
    /// Keys of which no value is sound.
    pub missing: Listed<Bytes>,
    /// Keys of which only an earlier value is sound.
    pub outdated: Listed<Bytes>,
    /// One line for each page file that is damaged or missing.
    pub damage: Vec<String>,
}

/// What is known of a key, whatever the order in which its versions are found.
#[derive(Clone, Copy, Default)]
struct KeyState {
    latest: Revision,
    /// Versions up to this revision were deleted.
    deleted_through: i64,
    /// The latest version whose value can be read, and its lease.
    sound: Option<(Located, i64)>,
}

impl KeyState {
    /// `created` is the version's create revision, or `None` for a delete.
    fn with_version(self, revision: Revision, created: Option<i64>) -> Self {
        let deleted = created.map_or(revision.main, |it| it.saturating_sub(1));
        Self {
            latest: self.latest.max(revision),
            deleted_through: self.deleted_through.max(deleted),
            ..self
        }
    }

    fn with_copy(self, fields: &KvFields<'_>, revision: Revision, source: Source) -> Self {
        let mut state = self.with_version(revision, Some(fields.create_revision));
        if state.sound.is_none_or(|(it, _)| it.revision() < revision) {
            state.sound = Some((Located::new(revision, fields, source), fields.lease));
        }
        state
    }
}

impl Found {
    pub fn has_all_values(&self) -> bool {
        self.missing.count == 0 && self.outdated.count == 0
    }

    fn add(&mut self, key: &[u8], state: KeyState) {
        let copy = || Bytes::copy_from_slice(key);
        if state.latest.main > self.revision {
            self.revision = state.latest.main;
            self.deletes.clear();
        }
        if state.latest.main <= state.deleted_through {
            if state.latest.main == self.revision {
                self.deletes.push((state.latest, copy()));
            }
            return;
        }
        let sound = state.sound;
        let sound = sound.filter(|(it, _)| it.revision().main > state.deleted_through);
        let Some((located, lease)) = sound else {
            return self.missing.push(copy);
        };
        if located.revision() < state.latest {
            self.outdated.push(copy);
        }
        self.records.push(located);
        self.leases.extend((lease != 0).then_some(lease));
    }
}

/// Gathers the keys at revision `at`, or else the newest that is sound of each.
pub(super) async fn gather(sources: &Sources<'_>, at: Option<i64>) -> Result<Found, BootError> {
    let logged = sources
        .revisions
        .last_logged
        .max(sources.checkpoint.revision());
    let mut found = Found {
        revision: at.unwrap_or(logged),
        newest_seen: logged,
        ..Found::default()
    };
    for shard in 0..sources.log.groups.len() {
        let mut keys = ShardKeys {
            sources,
            shard: ShardId(shard as u16),
            states: KeyMap::default(),
            indexed: 0,
        };
        let files = keys.read_index().await?;
        keys.read_pages(at.unwrap_or(i64::MAX), &files, &mut found)
            .await?;
        keys.read_log(at.unwrap_or(logged)).await?;
        keys.states.for_each(|key, state| found.add(key, state));
    }
    Ok(found)
}

struct ShardKeys<'a> {
    sources: &'a Sources<'a>,
    shard: ShardId,
    states: KeyMap<KeyState>,
    /// The revision of the index, or 0. An earlier version of a key that it lacks is garbage.
    indexed: i64,
}

impl ShardKeys<'_> {
    /// Returns the page files that the index needs.
    async fn read_index(&mut self) -> Result<Vec<FileImage>, BootError> {
        let Sources {
            disk, checkpoint, ..
        } = self.sources;
        let image = checkpoint.indexes.get(usize::from(self.shard.0));
        let Some((image, last)) = image.and_then(|it| Some((it, it.sections.last()?))) else {
            return Ok(Vec::new());
        };
        self.indexed = last.settled;
        let mut reader = IndexReader::open(disk, checkpoint.identity, self.shard, image).await?;
        while let Some((key, versions)) = reader.next().await? {
            if let Some(version) = versions.last().map(|it| it.unpack()) {
                let created = (!version.is_delete()).then_some(version.create_revision);
                let state = KeyState::default().with_version(version.revision, created);
                self.states.insert(key, state);
            }
        }
        Ok(reader.files().to_vec())
    }

    /// Pages hold only settled versions, also those that were written after the checkpoint.
    async fn read_pages(
        &mut self,
        at: i64,
        needed: &[FileImage],
        found: &mut Found,
    ) -> Result<(), BootError> {
        let (disk, identity) = (self.sources.disk, self.sources.checkpoint.identity);
        let (shard, mut numbers) = (self.shard, pages::numbers(disk, self.shard).await?);
        numbers.extend(needed.iter().map(|it| it.number));
        for file in numbers {
            let mut pages = match PageFile::open(disk, identity, shard, file).await {
                Ok(pages) => pages,
                Err(fault) if fault.is_damage() => {
                    found.damage.push(fault.to_string());
                    continue;
                }
                Err(fault) => return Err(fault.into()),
            };
            let visited = pages.for_each(|block, page| {
                let source = Source::Page { shard, file, block };
                for (revision, fields) in records::in_page(page) {
                    found.newest_seen = found.newest_seen.max(revision.main);
                    if revision.main <= at {
                        self.update(fields.key, revision, |it| {
                            it.with_copy(&fields, revision, source)
                        });
                    }
                }
            });
            let fault = visited.await;
            // A file's end may be preallocated, or torn by a crash.
            let sealed = needed.iter().find(|it| it.number == file);
            let sealed = sealed.map_or(0, |it| it.blocks);
            if let Some((_, fault)) = fault.filter(|(block, _)| *block < sealed) {
                found.damage.push(fault.to_string());
            } else if pages.blocks < sealed {
                let path = pages::path(shard, file);
                found.damage.push(format!("{path}: the file is truncated"));
            }
        }
        Ok(())
    }

    async fn read_log(&mut self, at: i64) -> Result<(), BootError> {
        let Sources {
            log,
            revisions,
            checkpoint,
            ..
        } = self.sources;
        let (shard, all) = (self.shard, log.all(self.shard.0.into()));
        // Behind a gap, a void version from before the checkpoint could pass for the real one.
        let manifest = checkpoint
            .manifest
            .as_ref()
            .filter(|_| !log.gaps.is_empty());
        let doubts = |epoch| manifest.is_some_and(|it| epoch < it.epoch);
        let visited = records::in_log(log, shard, all, |change| {
            let revision = change.revision;
            if revision.main > at || revisions.is_void(change.epoch, revision.main) {
                return;
            }
            let is_doubtful = revision.main <= self.indexed && doubts(change.epoch);
            self.update(change.fields.key, revision, |state| match change.source {
                _ if is_doubtful => state,
                Some(source) => state.with_copy(&change.fields, revision, source),
                None => state.with_version(revision, change.created),
            });
        });
        visited.await
    }

    fn update(
        &mut self,
        key: &[u8],
        revision: Revision,
        change: impl FnOnce(KeyState) -> KeyState,
    ) {
        let state = self.states.get(key);
        let is_garbage =
            revision.main <= self.indexed && state.is_none_or(|it| it.latest < revision);
        if !is_garbage && !key.is_empty() {
            self.states.insert(key, change(state.unwrap_or_default()));
        }
    }
}
