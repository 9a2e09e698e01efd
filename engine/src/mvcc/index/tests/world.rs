//! An index and its model under the same random changes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use rand::prelude::*;

use super::model::Model;
use super::unsealed;
use crate::format::page::record_bytes;
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::mvcc::index::{Builder, ChangeSearch, Counter, Index, Saver};
use crate::mvcc::packed::Packed;
use crate::mvcc::{PageId, PageSlot, Value, Version};

pub struct World {
    /// What the sections of an index file would add up to, and the revision of the last.
    file: BTreeMap<Vec<u8>, BTreeMap<Revision, Version>>,
    saved: i64,
    rng: StdRng,
    pool: Vec<Vec<u8>>,
    index: Index,
    model: Model,
    next_slot: u32,
    /// All slots that the current sweep is expected to drop.
    to_drop: Vec<PageSlot>,
    dropped: Vec<PageSlot>,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let pool = (0..rng.random_range(1..[30, 300, 3000][seed as usize % 3]))
            .map(|_| random_key(&mut rng))
            .collect();
        let model = Model {
            rev: 1,
            ..Model::default()
        };
        let index = Index::new();
        Self {
            file: BTreeMap::new(),
            saved: 0,
            rng,
            pool,
            index,
            model,
            next_slot: 0,
            to_drop: vec![],
            dropped: vec![],
        }
    }

    pub fn key(&mut self) -> Vec<u8> {
        self.pool.choose(&mut self.rng).unwrap().clone()
    }

    /// A transaction of one or several puts and deletes.
    pub fn txn(&mut self) {
        let rev = self.model.rev + 1;
        let mut sub = 0;
        let deletes = self.rng.random_bool(0.4);
        for _ in 0..*[1, 1, 1, 2, 5, 40].choose(&mut self.rng).unwrap() {
            let key = self.key();
            let former = self.model.at(&key, rev).cloned();
            let delete = deletes && self.rng.random_bool(0.8);
            if delete && former.is_none() {
                continue;
            }
            let version = Version {
                revision: Revision::new(rev, sub),
                create_revision: match &former {
                    _ if delete => 0,
                    Some(former) => former.create_revision,
                    None => rev,
                },
                version: if delete {
                    0
                } else {
                    former.map_or(0, |f| f.version) + 1
                },
                lease: self.rng.random_range(0..3),
                value: match delete {
                    true => Value::Deleted,
                    false => Value::Staged(vec![b'v'; self.rng.random_range(0..20)].into()),
                },
            };
            sub += 1;
            self.index.stage(&key, version.clone());
            self.model.keys.entry(key).or_default().push(version);
            self.model.rev = rev;
        }
    }

    pub fn seal(&mut self, upto: i64, most: usize) {
        let unsealed = unsealed(&self.index, upto, most);
        let mut want: Vec<_> = self
            .model
            .keys
            .iter()
            .flat_map(|(key, versions)| versions.iter().map(|v| (key.clone(), v.clone())))
            .filter(|(_, v)| v.revision.main <= upto && matches!(v.value, Value::Staged(_)))
            .collect();
        want.sort_by_key(|(_, v)| v.revision);
        if self.model.compacted == 0 || self.index.is_swept() {
            assert!(
                unsealed
                    .iter()
                    .map(|(_, k, v)| (k.to_vec(), v.clone()))
                    .eq(want.into_iter().take(unsealed.len()))
            );
        }
        for (unsealed, key, version) in unsealed {
            let page = PageId {
                file: 1,
                block: self.next_slot,
            };
            let slot = PageSlot {
                page,
                slot: 0,
                len: version.value_len() as u32,
            };
            let place = Value::Sealed(slot);
            self.next_slot += 1;
            assert!(self.index.mark_sealed(unsealed, slot));
            self.index.prune_staged();
            assert!(!self.index.mark_sealed(unsealed, slot), "it is sealed");
            let versions = self.model.keys.get_mut(&key[..]);
            let same =
                versions.and_then(|vs| vs.iter_mut().find(|v| v.revision == version.revision));
            if let Some(same) = same {
                same.value = place;
            } else if let Value::Sealed(slot) = place {
                // The version is compacted, but the sweep has not reached it yet.
                self.to_drop.push(slot);
            }
        }
    }

    pub fn random_rev(&mut self) -> i64 {
        self.rng
            .random_range(self.model.compacted.max(1)..=self.model.rev)
    }

    pub fn compact(&mut self) {
        let rev = self.random_rev();
        if rev > self.model.compacted {
            self.index.compact_begin(rev);
            let dropped = self.model.compact(rev);
            self.to_drop.extend(dropped);
        }
    }

    pub fn sweep(&mut self, changes: usize) {
        if self.index.compact_step(changes, &mut self.dropped) {
            self.dropped.sort_unstable();
            self.to_drop.sort_unstable();
            assert_eq!(self.dropped, self.to_drop);
            self.dropped.clear();
            self.to_drop.clear();
        }
    }

    pub fn drop_above(&mut self) {
        let rev = self.random_rev().max(self.model.rev - 20).max(self.saved);
        // Sealing never goes beyond the settled revision, so what is dropped is staged.
        self.model.drop_above(rev);
        self.index.drop_above(rev);
    }

    /// Moves a value to another page.
    fn relocate(&mut self) {
        let key = self.key();
        let version = self
            .model
            .keys
            .get_mut(&key)
            .and_then(|it| it.choose_mut(&mut self.rng));
        if let Some(Version {
            revision,
            value: Value::Sealed(slot),
            ..
        }) = version
        {
            let former = *slot;
            slot.page.file += 1;
            assert_eq!(
                self.index.relocate(&key, Revision::new(1, 0), *slot),
                *slot,
                "no such version"
            );
            assert_eq!(self.index.relocate(&key, *revision, *slot), former);
        }
    }

    /// Writes a checkpoint in small steps, between which a busy index changes.
    fn save(&mut self, upto: i64, is_busy: bool) {
        self.seal(upto, usize::MAX);
        let mut saver = Saver::begin(&mut self.index, upto, self.rng.random_bool(0.9));
        let mut section = Vec::new();
        while saver.step(&self.index, self.rng.random_range(1..40), &mut |key, it| {
            section.push((key.to_vec(), it.clone()))
        }) {
            if is_busy {
                self.txn();
                self.relocate();
            }
        }
        assert!(section.is_sorted_by(|a, b| (&a.0, a.1.revision) < (&b.0, b.1.revision)));
        self.file.retain(|_, _| saver.is_delta());
        for (key, version) in section {
            assert!(version.revision.main <= upto);
            let versions = self.file.entry(key).or_default();
            versions.split_off(&version.revision);
            versions.insert(version.revision, version);
        }
        self.saved = upto;
    }

    /// Writes a checkpoint and starts from it.
    pub fn reload(&mut self) {
        self.save(self.model.rev, false);
        let (mut builder, mut kept) = (Builder::new(self.saved, self.model.compacted), Vec::new());
        for (key, versions) in &self.file {
            let versions: Vec<_> = versions.values().cloned().map(Packed::from).collect();
            builder
                .push(key, &versions, |slot| kept.push(*slot))
                .unwrap();
        }
        assert!(
            self.model
                .keys
                .values()
                .flatten()
                .filter_map(Version::slot)
                .eq(kept)
        );
        (self.index, self.dropped, self.to_drop) =
            (builder.finish().unwrap(), Vec::new(), Vec::new());
        self.check();
    }

    pub fn range(&mut self) -> KeyRange {
        let (a, b) = (self.key(), self.key());
        match self.rng.random_range(0..10) {
            0 => KeyRange::One(a.into()),
            1 => KeyRange::From(Bytes::new()),
            2 => KeyRange::From(a.into()),
            3 => KeyRange::Span(a.into(), b.into()),
            4 => KeyRange::Span(random_key(&mut self.rng).into(), b.into()),
            5 => KeyRange::Span(Bytes::new(), b.into()),
            _ => KeyRange::Span(a.clone().min(b.clone()).into(), a.max(b).into()),
        }
    }

    pub fn compare(&mut self) {
        let rev = match self.rng.random_range(0..3) {
            0 => self.model.rev,
            1 => (self.model.rev - 3).max(self.model.compacted),
            _ => self.random_rev(),
        };
        let range = self.range();
        let want = self.model.scan(&range, rev);
        assert_eq!(
            self.index.count(&range, rev),
            want.len() as u64,
            "{range:?} at {rev}"
        );
        let mut counter = Counter::new(range.clone(), rev);
        let stepped = loop {
            if let Some(count) = counter.step(&self.index, 7).unwrap() {
                break count;
            }
        };
        assert_eq!(stepped, want.len() as u64, "in steps, {range:?} at {rev}");
        assert!(self.index.count_at_most(&range) >= want.len() as u64);
        let mut found = Vec::new();
        self.index.scan_upto(&range, rev, u64::MAX, |key, version| {
            found.push((key.to_vec(), version.clone()));
            ControlFlow::Continue(())
        });
        assert!(
            found.iter().map(|(key, it)| (&key[..], it)).eq(want),
            "{range:?} at {rev}"
        );
        for _ in 0..10 {
            let key = self.key();
            assert_eq!(
                self.index.at(&key, rev).as_deref(),
                self.model.at(&key, rev)
            );
            let newest = self
                .model
                .keys
                .get(&key)
                .and_then(|versions| versions.last());
            if self.index.is_swept() {
                assert_eq!(self.index.newest(&key).as_deref(), newest);
            }
            let before = (rev > self.model.compacted).then(|| self.model.at(&key, rev - 1));
            assert_eq!(self.index.previous(&key, rev).as_deref(), before.flatten());
        }
    }

    pub fn compare_changes(&mut self) {
        let from = Revision::new(self.random_rev(), self.rng.random_range(0..3));
        let to = self.random_rev().max(from.main);
        let range = self.range();
        let want = self.model.changes();
        let want: Vec<_> = want
            .into_iter()
            .filter(|(at, key)| *at >= from && at.main <= to && range.contains(key))
            .map(|(at, key)| (at, key.to_vec()))
            .collect();
        let limit = self.rng.random_range(1..50);
        let mut found = Vec::new();
        let mut next = Some(from);
        while let Some(from) = next {
            let mut search = ChangeSearch::new(&range, from, to, limit);
            while !search.step(&self.index) {}
            found.extend(
                search
                    .changes(&self.index)
                    .map(|(key, it)| (it.revision, key.to_vec())),
            );
            next = search.rest();
        }
        if self.index.is_swept() {
            assert_eq!(found, want, "from {from:?} to {to}");
        } else {
            found.retain(|(at, _)| at.main > self.model.compacted);
            let mut want = want;
            want.retain(|(at, _)| at.main > self.model.compacted);
            assert_eq!(found, want, "from {from:?} to {to}");
        }
    }

    pub fn check(&mut self) {
        self.index.check().unwrap();
        let all = self.model.scan(&KeyRange::From(Bytes::new()), i64::MAX);
        let leased = all.iter().filter(|it| it.1.lease == 1).map(|it| it.0);
        assert_eq!(self.index.attached_keys(1), Vec::from_iter(leased));
        let current = all
            .iter()
            .map(|it| record_bytes(it.0.len(), it.1.value_len()));
        assert_eq!(
            self.index.stats().current_bytes,
            current.sum::<usize>() as u64
        );
        if self.index.is_swept() {
            let stats = self.index.stats();
            let model = &self.model.keys;
            assert_eq!(stats.keys, model.len() as u64);
            let alive = model.values().filter(|v| !v.last().unwrap().is_delete());
            assert_eq!(stats.live_keys, alive.count() as u64);
            assert_eq!(
                stats.versions,
                model.values().map(|v| v.len() as u64).sum::<u64>()
            );
        }
    }

    pub fn step(&mut self) {
        match self.rng.random_range(0..100) {
            0..55 => self.txn(),
            55..59 => self.relocate(),
            59 => {
                let upto = self.random_rev().max(self.saved);
                self.save(upto, true);
            }
            60..66 => {
                let (upto, most) = (self.random_rev(), self.rng.random_range(0..100));
                self.seal(upto, most);
            }
            66..68 => self.compact(),
            68..80 => {
                let changes = self.rng.random_range(0..300);
                self.sweep(changes);
            }
            80 if self.to_drop.is_empty() => self.drop_above(),
            81 => self.reload(),
            82..85 => self.check(),
            85..95 => self.compare(),
            _ => self.compare_changes(),
        }
    }
}

/// Generates keys with long common prefixes, keys that are prefixes of others, and zero bytes.
fn random_key(rng: &mut StdRng) -> Vec<u8> {
    let prefixes: [&[u8]; 5] = [
        b"",
        b"/registry/pods/default/web-5d7f8b9c4d-",
        b"/registry/leases/",
        b"\0",
        b"a",
    ];
    let mut key = prefixes.choose(rng).unwrap().to_vec();
    let alphabet: &[u8] = if rng.random_bool(0.3) {
        b"\0\x01\xff"
    } else {
        b"abcdefghij"
    };
    for _ in 0..rng.random_range(1..12) {
        key.push(*alphabet.choose(rng).unwrap());
    }
    key
}
