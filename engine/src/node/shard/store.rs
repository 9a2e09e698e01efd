//! One shard's data: key index and value pages. Owned by the shard and read by
//! evaluation and background work.

use std::sync::Arc;

use bytes::Bytes;

use crate::event::{Event, KeyValue, Previous};
use crate::format::effects::Change;
use crate::ids::{LeaseId, Revision, ShardId};
use crate::limits::STEP_BYTES;
use crate::mvcc::pages::{Access, Pages};
use crate::mvcc::{Index, PageId, Value, Version};
use crate::node::cores::shared::writes::{DeletedEntries, SharedWrites};

/// Values up to this length are copied out of a [sparse](Buffer::Sparse) buffer when staged.
const COPY_BYTES: usize = 1024;

/// One shard's data.
pub struct Store {
    /// Keys and versions.
    pub index: Index,
    /// Values that were sealed.
    pub pages: Pages,
    writes: Arc<SharedWrites>,
}

impl Store {
    /// A store over an index that recovery loaded.
    pub fn new(index: Index, pages: Pages, writes: Arc<SharedWrites>) -> Self {
        Self {
            index,
            pages,
            writes,
        }
    }

    /// Returns a version's value, or else the page that has to be loaded for it.
    pub fn value(&self, version: &Version, access: Access) -> Result<Bytes, PageId> {
        match &version.value {
            Value::Staged(value) => Ok(value.clone()),
            Value::Sealed(slot) if slot.len > 0 => self.pages.peek(slot, access).ok_or(slot.page),
            Value::Sealed(_) | Value::Deleted => Ok(Bytes::new()),
        }
    }

    /// Average size of sealed and staged values.
    pub fn mean_value_bytes(&self) -> u64 {
        let stats = self.index.stats();
        let bytes = self.pages.stats().live_bytes + stats.staged_bytes;
        bytes / stats.versions.max(1)
    }

    /// Whether a put on this store, which is that of `shard`, may use `lease`. 0 stands for none.
    pub fn admit_lease(&self, lease: i64, shard: ShardId) -> bool {
        lease == 0 || self.writes.leases.admit(LeaseId(lease), shard)
    }

    /// The changes of one part of a large delete, which has not settled.
    pub(crate) fn deletes(&self, entries: &DeletedEntries) -> Vec<Change> {
        let delete = |&(id, sub): &(u32, u32)| Change {
            sub,
            key: self
                .index
                .key_by_id(id)
                .expect("no compaction has passed it"),
            put: None,
        };
        entries.iter().map(delete).collect()
    }

    /// The keys of a lease, unless they are `many` or long.
    pub(crate) fn few_lease_keys(&self, lease: i64, many: usize) -> Option<Vec<Bytes>> {
        let lengths = || self.index.attached_key_lengths(lease).take(many);
        let are_few = lengths().count() < many && lengths().sum::<usize>() < STEP_BYTES;
        are_few.then(|| self.index.attached_keys(lease))
    }

    /// The keys of the first `ids`, up to one that is gone.
    pub(crate) fn keys_of(&self, ids: &[u32]) -> Vec<Bytes> {
        let (keys, mut bytes) = (ids.iter().map_while(|id| self.index.key_by_id(*id)), 0);
        let fits = |key: &Bytes| {
            bytes += key.len();
            bytes == key.len() || bytes <= STEP_BYTES
        };
        keys.take_while(fits).collect()
    }

    /// Stages one change, whose value lies in such a `buffer`, and returns the id of its key.
    pub fn stage(&mut self, main: i64, change: &Change, buffer: Buffer) -> u32 {
        let revision = Revision::new(main, i64::from(change.sub));
        let version = match &change.put {
            Some(put) => Version {
                revision,
                create_revision: put.create_revision,
                version: put.version,
                lease: put.lease,
                value: Value::Staged(buffer.keep(&put.value)),
            },
            None => Version::tombstone(revision),
        };
        self.index.stage(&change.key, version)
    }

    /// The watch event of the change that was just staged for the key `id`. The previous pair is
    /// [`Previous::Unknown`] if its page is not in memory.
    pub fn event(&self, main: i64, change: &Change, id: u32, wanted: Wanted) -> Event {
        let revision = Revision::new(main, i64::from(change.sub));
        // As in etcd, use the state before the whole revision, ignoring earlier writes to the key
        // in the same transaction.
        let before = (wanted == Wanted::Previous)
            .then(|| self.index.replaced(id, main))
            .flatten();
        let put = change.put.as_ref();
        let creates = put.is_some_and(|put| put.create_revision == revision.main);
        let prev = match (wanted, &before) {
            _ if creates => Previous::Absent,
            (Wanted::Event, _) => Previous::Unknown,
            (Wanted::Previous, Some(version)) if !version.is_delete() => {
                match self.value(version, Access::Once) {
                    Ok(value) => Previous::Known(pair(change.key.clone(), version, value).into()),
                    Err(_) => Previous::Unknown,
                }
            }
            (Wanted::Previous, _) => Previous::Absent,
        };
        let mut kv = KeyValue {
            key: change.key.clone(),
            mod_revision: revision.main,
            ..KeyValue::default()
        };
        if let Some(put) = &change.put {
            kv.value = put.value.clone();
            kv.create_revision = put.create_revision;
            kv.version = put.version;
            kv.lease = put.lease;
        }
        Event {
            revision,
            kv,
            delete: change.put.is_none(),
            prev,
        }
    }
}

/// The sorted keys of a lease.
#[derive(Debug)]
pub struct LeaseSample {
    pub keys: Vec<Bytes>,
    /// If not, the first and the last are among them.
    pub is_whole: bool,
}

/// The detail that a watch event must include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The new state.
    Event,
    /// The new and the previous state.
    Previous,
}

/// What a value shares its memory with, which it would keep until it is sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Buffer {
    /// Anything, such as the rest of a request.
    Sparse,
    /// Mostly other values that are staged with it.
    Dense,
}

impl Buffer {
    fn keep(self, value: &Bytes) -> Bytes {
        match self == Self::Sparse && value.len() <= COPY_BYTES {
            true => Bytes::copy_from_slice(value),
            false => value.clone(),
        }
    }
}

/// A stored version as a pair.
pub fn pair(key: Bytes, version: &Version, value: Bytes) -> KeyValue {
    KeyValue {
        key,
        value,
        create_revision: version.create_revision,
        mod_revision: version.revision.main,
        version: version.version,
        lease: version.lease,
    }
}
