//! Computes HashKV from a backup's records, by the rules in `engine/src/mvcc/hash.rs`.

use crc32c::{crc32c, crc32c_append, crc32c_combine};
use engine::format::kv_wire::KvFields;
use engine::mvcc::hash::{HashFold, HashRecord};
use engine::mvcc::index::KeyMap;
use proto::mvccpb::Event;
use server::fatal::Exit;
use server::snapshot::etcd;
use server::snapshot::file::SnapshotFile;

use super::replay;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashed {
    pub revision: i64,
    pub hash: u32,
    /// etcdutl bumps the revision with a record that has no key. etcd keeps that like a live key
    /// and hashes it, while Stoa drops it.
    pub etcd_hash: u32,
}

/// Verifies `file`, and hashes it at its last revision as if it were compacted at `compacted`,
/// which must not be below its own compaction revision.
pub fn of(file: &SnapshotFile, compacted: i64) -> Result<Hashed, Exit> {
    with_events(file, &[], compacted)
}

/// Like [`of`], as if `events` followed the file's records.
pub fn with_events(file: &SnapshotFile, events: &[Event], compacted: i64) -> Result<Hashed, Exit> {
    file.verify()?;
    // The versions that the compaction left: those still current by key, and the others.
    let (mut current, mut replaced) = (KeyMap::default(), Vec::new());
    let (mut later, mut keys_added, mut last) = (Later::default(), 0, compacted.max(1));
    let mut bump = None;
    let mut visit = |key: &[u8], value: &[u8]| {
        let read = etcd::read_revision(key).zip(KvFields::read(value));
        let ((revision, is_delete), fields) = read.ok_or_else(|| file.bad_record(key))?;
        last = last.max(revision.main);
        let record = HashRecord {
            revision,
            crc: crc32c_append(crc32c(key), value),
            len: (key.len() + value.len()) as u32,
        };
        if fields.key.is_empty() {
            bump = Some(record);
            return Ok(());
        }
        if revision.main > compacted {
            replaced.extend(current.remove(fields.key));
            later.add(key, value);
            keys_added += i64::from(fields.version == 1) - i64::from(is_delete);
        } else if is_delete {
            current.remove(fields.key);
        } else {
            current.insert(fields.key, record);
        }
        Ok(())
    };
    file.records(&mut visit)?;
    replay::as_records(events, &mut visit)?;
    let has_keys = (current.len() + replaced.len()) as i64 + keys_added != 0;
    let mut kept = Vec::with_capacity(current.len());
    current.for_each(|_, record| kept.push(record));
    drop(current);
    let etcd_hash = bump.map(|bump| later.after([&kept[..], &[bump]].concat()));
    let hash = later.after(if has_keys { kept } else { replaced });
    Ok(Hashed {
        revision: last,
        hash,
        etcd_hash: etcd_hash.unwrap_or(hash),
    })
}

/// The records above the compaction revision. They are all hashed, in the order in which they come.
#[derive(Default)]
struct Later {
    crc: u32,
    len: usize,
}

impl Later {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.crc = crc32c_append(crc32c_append(self.crc, key), value);
        self.len += key.len() + value.len();
    }

    /// The hash of the `earlier` records and these.
    fn after(&self, mut earlier: Vec<HashRecord>) -> u32 {
        earlier.sort_unstable();
        let mut fold = HashFold::new(vec![earlier]);
        loop {
            if let Some(hash) = fold.step(1 << 20) {
                return crc32c_combine(hash, self.crc, self.len);
            }
        }
    }
}
