//! The part of etcd's keys that some requests read or change, which `replay` holds in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use engine::auth::PermissionKind::{self, Read, Write};
use engine::auth::Ranges;
use engine::format::kv_wire::KvFields;
use engine::keys::KeyRange;
use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, compare::CompareTarget};
use proto::mvccpb::KeyValue;

use crate::snapshot::etcd;
use crate::snapshot::scan::{Fold, SavePair};

pub fn range(key: &Bytes, end: &Bytes) -> KeyRange {
    KeyRange::from_wire(key.clone(), end.clone())
}

/// What requests name, in any branch.
#[derive(Default)]
pub struct Footprint {
    pub ranges: Vec<(PermissionKind, KeyRange)>,
    /// Those whose values decide the outcome.
    pub values: Vec<KeyRange>,
    /// The lease of each put, 0 included, and of each revoke.
    pub leases: BTreeSet<i64>,
}

impl Footprint {
    pub fn add(&mut self, op: &Op) {
        match op {
            Op::RequestRange(it) => self.ranges.push((Read, range(&it.key, &it.range_end))),
            Op::RequestDeleteRange(it) => self.add_write(range(&it.key, &it.range_end), it.prev_kv),
            Op::RequestPut(it) => {
                let key = KeyRange::One(it.key.clone());
                self.values.extend(it.ignore_value.then(|| key.clone()));
                self.leases.insert(it.lease);
                self.add_write(key, it.prev_kv);
            }
            Op::RequestTxn(txn) => {
                for it in &txn.compare {
                    let keys = range(&it.key, &it.range_end);
                    self.values
                        .extend((it.target() == CompareTarget::Value).then(|| keys.clone()));
                    self.ranges.push((Read, keys));
                }
                branches(txn).for_each(|op| self.add(op));
            }
        }
    }

    fn add_write(&mut self, keys: KeyRange, also_reads: bool) {
        self.ranges.extend(also_reads.then(|| (Read, keys.clone())));
        self.ranges.push((Write, keys));
    }
}

/// The operations of both branches.
pub fn branches(txn: &pb::TxnRequest) -> impl Iterator<Item = &Op> {
    txn.success
        .iter()
        .chain(&txn.failure)
        .flat_map(|it| &it.request)
}

/// The current version of each live key in a footprint.
pub struct Touched {
    ranges: Ranges,
    values: Ranges,
    leases: BTreeSet<i64>,
    keys: BTreeMap<Bytes, KeyValue>,
    attached: BTreeSet<(i64, Bytes)>,
}

impl Touched {
    pub fn new(mut footprint: Footprint) -> Self {
        footprint.leases.remove(&0);
        let ranges = footprint.ranges.into_iter().map(|(_, keys)| keys);
        Self {
            ranges: ranges.filter(|it| !it.is_empty()).collect(),
            values: footprint
                .values
                .into_iter()
                .filter(|it| !it.is_empty())
                .collect(),
            leases: footprint.leases,
            keys: BTreeMap::new(),
            attached: BTreeSet::new(),
        }
    }

    pub fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        self.keys.get(key)
    }

    pub fn within(&self, keys: KeyRange) -> impl Iterator<Item = &KeyValue> {
        let from = self.keys.range(keys.start().clone()..).map(|(_, it)| it);
        from.take_while(move |it| keys.contains(&it.key))
    }

    /// The keys of a lease, in order.
    pub fn attached_to(&self, lease: i64) -> impl Iterator<Item = Bytes> {
        let from = self.attached.range((lease, Bytes::new())..);
        from.take_while(move |it| it.0 == lease)
            .map(|it| it.1.clone())
    }

    pub fn insert(&mut self, version: KeyValue) {
        self.remove(&version.key);
        if version.lease != 0 {
            self.attached.insert((version.lease, version.key.clone()));
        }
        self.keys.insert(version.key.clone(), version);
    }

    pub fn remove(&mut self, key: &[u8]) {
        if let Some(old) = self.keys.remove(key) {
            self.attached.remove(&(old.lease, old.key));
        }
    }
}

impl Fold for Touched {
    fn visit(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let ((_, is_delete), fields) = etcd::read_revision(key).zip(KvFields::read(value))?;
        let key = KeyRange::One(Bytes::copy_from_slice(fields.key));
        self.remove(fields.key);
        if !is_delete && (self.ranges.covers(&key) || self.leases.contains(&fields.lease)) {
            let mut version = KeyValue::decode(value).ok()?;
            if !self.values.covers(&key) {
                version.value = Bytes::new();
            }
            self.insert(version);
        }
        Some(())
    }

    fn save(&self, pair: SavePair<'_>) -> io::Result<()> {
        self.keys
            .values()
            .try_for_each(|it| pair(&[], &it.encode_to_vec()))
    }

    fn load(&mut self, _: Vec<u8>, value: Vec<u8>) -> Option<()> {
        KeyValue::decode(&value[..]).ok().map(|it| self.insert(it))
    }
}
