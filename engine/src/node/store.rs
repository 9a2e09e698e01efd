//! One shard's data: key index, value pages and lease attachments. Owned by the shard and read by
//! evaluation and background work.

use std::sync::Arc;

use bytes::Bytes;

use crate::env::Disk;
use crate::event::{Event, KeyValue, Previous};
use crate::format::effects::Change;
use crate::ids::{LeaseId, Revision, ShardId};
use crate::lease::Attachments;
use crate::mvcc::pages::Pages;
use crate::mvcc::{Index, PageId, Value, Version};
use crate::node::shared::writes::SharedWrites;

/// Values up to this length are copied out of the request when they are staged: a slice of it
/// would keep the whole network buffer alive until the value is sealed.
const COPY_BYTES: usize = 4096;

/// One shard's data.
pub struct Store<D: Disk> {
    /// Keys and versions.
    pub index: Index,
    /// Values that were sealed.
    pub pages: Pages<D>,
    attachments: Attachments,
    writes: Arc<SharedWrites>,
}

impl<D: Disk> Store<D> {
    /// A store over an index that recovery loaded.
    pub fn new(index: Index, pages: Pages<D>, writes: Arc<SharedWrites>) -> Self {
        Self {
            index,
            pages,
            attachments: Attachments::default(),
            writes,
        }
    }

    /// Attaches a key that recovery found with a lease.
    pub fn attach(&mut self, key: &[u8], lease: i64) {
        self.attachments
            .attach(Bytes::copy_from_slice(key), LeaseId(lease));
    }

    /// Returns a version's value. If its page is not in memory, adds the page to `missing` and
    /// returns empty bytes.
    pub fn value(&self, version: &Version, missing: &mut Vec<PageId>) -> Bytes {
        match &version.value {
            Value::Deleted => Bytes::new(),
            Value::Staged(value) => value.clone(),
            Value::Sealed(slot) if slot.len == 0 => Bytes::new(),
            Value::Sealed(slot) => self.pages.peek(slot).unwrap_or_else(|| {
                missing.push(slot.page);
                Bytes::new()
            }),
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

    /// Keys of a lease, in order.
    pub fn attached_keys(&self, lease: i64) -> Vec<Bytes> {
        self.attachments.keys(LeaseId(lease)).cloned().collect()
    }

    pub fn attached_leases(&self) -> Vec<i64> {
        self.attachments.leases().map(|lease| lease.0).collect()
    }

    /// Stages one change in the index and, if `event` is set, returns its watch event. The previous
    /// pair is [`Previous::Unknown`] if its page is not in memory.
    pub fn stage(&mut self, main: i64, change: &Change, event: Option<Wanted>) -> Option<Event> {
        let revision = Revision::new(main, i64::from(change.sub));
        let event = event.map(|wanted| self.event(revision, change, wanted));
        let lease = change.put.as_ref().map_or(0, |put| put.lease);
        if lease == 0 {
            if !self.attachments.is_empty() {
                self.attachments.detach(&change.key);
            }
        } else {
            self.attachments
                .attach(compact(&change.key), LeaseId(lease));
        }
        let version = match &change.put {
            Some(put) => Version {
                revision,
                create_revision: put.create_revision,
                version: put.version,
                lease: put.lease,
                value: Value::Staged(compact(&put.value)),
            },
            None => Version {
                revision,
                create_revision: 0,
                version: 0,
                lease: 0,
                value: Value::Deleted,
            },
        };
        self.index.stage(&change.key, version);
        event
    }

    /// Drops all changes above a revision, which are void.
    pub fn drop_above(&mut self, revision: i64) {
        for key in self.index.drop_above(revision) {
            match self.index.newest(&key).map_or(0, |version| version.lease) {
                0 => drop(self.attachments.detach(&key)),
                lease => self.attach(&key, lease),
            }
        }
    }

    fn event(&self, revision: Revision, change: &Change, wanted: Wanted) -> Event {
        // As in etcd, use the state before the whole revision, ignoring earlier writes to the key
        // in the same transaction.
        let newest = self.index.newest(&change.key);
        let before = match newest {
            Some(own) if own.revision.main == revision.main => {
                self.index.previous(&change.key, revision.main)
            }
            other => other,
        };
        let put = change.put.as_ref();
        let creates = put.is_some_and(|put| put.create_revision == revision.main);
        let prev = match (wanted, before) {
            _ if creates => Previous::Absent,
            (Wanted::Event, _) => Previous::Unknown,
            (Wanted::Previous, Some(version)) if !version.is_delete() => {
                let mut missing = Vec::new();
                let value = self.value(version, &mut missing);
                let kv = pair(change.key.clone(), version, value);
                if missing.is_empty() {
                    Previous::Known(kv.into())
                } else {
                    Previous::Unknown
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

/// The detail that a watch event must include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The new state.
    Event,
    /// The new and the previous state.
    Previous,
}

fn compact(bytes: &Bytes) -> Bytes {
    if bytes.len() <= COPY_BYTES {
        Bytes::copy_from_slice(bytes)
    } else {
        bytes.clone()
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
