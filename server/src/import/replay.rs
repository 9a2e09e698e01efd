//! Applies log entries that etcd's database lacks, as etcd would at its next start. That covers
//! keys, leases, compactions and alarms. It gives up on changes of members and users, and wherever
//! etcd's releases would differ in the outcome.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use engine::auth::{Caller, Guard, PermissionKind};
use engine::ids::Revision;
use engine::keys::KeyRange;
use engine::limits::LEASE_TTL_MAX_S;
use engine::node::startup::restore::RestoreEnd;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, AlarmType};
use proto::mvccpb::KeyValue;

use super::etcd_entry::{Entries, Entry, Header, Request};
use super::touched::{Footprint, Touched, branches, range};
use crate::fatal::Exit;
use crate::snapshot::file::SnapshotFile;
use crate::snapshot::{etcd, records, scan};

/// What the entries make of a database.
pub struct Replayed {
    /// The pairs that they add to the bucket `key`.
    pub records: Vec<(Vec<u8>, Vec<u8>)>,
    pub end: RestoreEnd,
}

/// Applies `entries` to `file`, and keeps the progress in the directory `work`. The inner error
/// names an entry that only etcd can apply.
pub fn run(
    file: &SnapshotFile,
    entries: &Entries,
    ttl_min_s: i64,
    work: &Path,
) -> Result<Result<Replayed, String>, Exit> {
    let refused =
        |entry: &Entry, why| Ok(Err(format!("entry {} of etcd's log {why}", entry.index)));
    let (mut changes, mut footprint) = (Vec::new(), Footprint::default());
    for entry in entries.all.iter().filter(|it| it.has_effect()) {
        let Some((header, change)) = Change::read(entry) else {
            return refused(entry, "changes members, users or roles");
        };
        change.add_to(&mut footprint);
        changes.push((entry, header, change));
    }
    let (mut end, mut keys) = (records::read_end(file)?, Touched::new(footprint));
    if let Some((last, ..)) = changes.last() {
        let saved = work.join(format!("keys-{}-{}", last.term, last.index));
        end.revision = scan::run(file, &mut keys, Some(&saved))?
            .max(end.compacted)
            .max(1);
    }
    let guard = Guard::new(Arc::default());
    guard.published().publish(Arc::new(end.accounts.clone()));
    let mut store = Store {
        keys,
        leases: end.leases.drain(..).collect(),
        ttl_min_s,
        sub: 0,
        records: Vec::new(),
        end,
    };
    for (entry, header, change) in changes {
        if !store.is_permitted(&guard, header, &change) {
            return refused(entry, "comes from a user who may lack the permission");
        }
        if let Err(why) = store.apply(&change) {
            return refused(entry, why);
        }
    }
    Ok(Ok(store.finish()))
}

enum Change {
    Keys(Op),
    Compact(i64),
    Grant(pb::LeaseGrantRequest),
    Revoke(i64),
    Alarm(pb::AlarmRequest),
}

impl Change {
    fn read(entry: &Entry) -> Option<(Header, Self)> {
        let it = Request::decode(entry.data.clone())
            .ok()
            .filter(|_| entry.kind == 0)?;
        let op = (it.put.map(Op::RequestPut))
            .or(it.delete.map(Op::RequestDeleteRange))
            .or(it.txn.map(Op::RequestTxn));
        let change = (op.map(Self::Keys))
            .or(it.compaction.map(|it| Self::Compact(it.revision)))
            .or(it.grant.map(Self::Grant))
            .or(it.revoke.map(|it| Self::Revoke(it.id)))
            .or(it.alarm.map(Self::Alarm));
        Some((it.header.unwrap_or_default(), change?))
    }

    fn add_to(&self, footprint: &mut Footprint) {
        match self {
            Self::Keys(op) => footprint.add(op),
            Self::Revoke(lease) => footprint.leases.extend([lease]),
            Self::Compact(_) | Self::Grant(_) | Self::Alarm(_) => {}
        }
    }
}

struct Store {
    keys: Touched,
    /// Granted TTLs by ID.
    leases: BTreeMap<i64, i64>,
    ttl_min_s: i64,
    /// Records so far of the revision after `end.revision`.
    sub: i64,
    records: Vec<(Vec<u8>, Vec<u8>)>,
    end: RestoreEnd,
}

impl Store {
    /// By the rules of the strictest release.
    fn is_permitted(&self, guard: &Guard, header: Header, change: &Change) -> bool {
        let permit = guard.permit(Some(Caller {
            user: header.user.into(),
            revision: Some(header.auth_revision),
        }));
        let mut named = Footprint::default();
        change.add_to(&mut named);
        let mut attached = named
            .leases
            .iter()
            .flat_map(|it| self.keys.attached_to(*it));
        let may_write = |key| {
            permit
                .check(PermissionKind::Write, &KeyRange::One(key))
                .is_ok()
        };
        named
            .ranges
            .iter()
            .all(|(kind, keys)| permit.check(*kind, keys).is_ok())
            && (permit.check_admin().is_ok() || attached.all(may_write))
    }

    /// A request that etcd refuses changes nothing, and is no error.
    fn apply(&mut self, change: &Change) -> Result<(), &'static str> {
        let has_alarm = |kind: AlarmType| self.end.alarms.iter().any(|it| it.1 == kind as u8);
        let is_full = has_alarm(AlarmType::Nospace);
        match change {
            Change::Alarm(request) => {
                let alarm = (request.member_id, request.alarm() as u8);
                self.end.alarms.retain(|it| *it != alarm);
                if request.action() == AlarmAction::Activate && alarm.1 != 0 {
                    self.end.alarms.push(alarm);
                }
            }
            _ if has_alarm(AlarmType::Corrupt) => return Err("follows a CORRUPT alarm"),
            Change::Keys(op) if is_full && needs_space(op)? => {}
            Change::Keys(op) => self.execute(op),
            Change::Compact(revision) => {
                if *revision <= self.end.revision {
                    self.end.compacted = self.end.compacted.max(*revision);
                }
            }
            Change::Grant(lease) => {
                if !is_full && lease.id != 0 && lease.ttl <= LEASE_TTL_MAX_S {
                    self.leases
                        .entry(lease.id)
                        .or_insert(lease.ttl.max(self.ttl_min_s));
                }
            }
            Change::Revoke(lease) => {
                if self.leases.remove(lease).is_some() {
                    self.delete(self.keys.attached_to(*lease).collect());
                }
            }
        }
        self.end.revision += i64::from(std::mem::take(&mut self.sub) > 0);
        Ok(())
    }

    fn execute(&mut self, op: &Op) {
        let mut chosen = Vec::new();
        if !self.choose(op, &mut chosen) {
            return;
        }
        for op in chosen {
            match op {
                Op::RequestPut(put) => self.put(put),
                Op::RequestDeleteRange(it) => {
                    let found = self.keys.within(range(&it.key, &it.range_end));
                    self.delete(found.map(|it| it.key.clone()).collect());
                }
                Op::RequestRange(_) | Op::RequestTxn(_) => {}
            }
        }
    }

    /// Lists the operations to run, and returns whether all are valid. Even a nested transaction
    /// compares and checks the state from before the request.
    fn choose<'a>(&self, op: &'a Op, chosen: &mut Vec<&'a Op>) -> bool {
        chosen.push(op);
        match op {
            Op::RequestRange(it) => {
                it.revision == 0 || (self.end.compacted..=self.end.revision).contains(&it.revision)
            }
            Op::RequestPut(it) => {
                let needs_key = it.ignore_value || it.ignore_lease;
                (it.lease == 0 || self.leases.contains_key(&it.lease))
                    && (!needs_key || self.keys.get(&it.key).is_some())
            }
            Op::RequestDeleteRange(_) => true,
            Op::RequestTxn(txn) => {
                let branch = match txn.compare.iter().all(|it| self.holds(it)) {
                    true => &txn.success,
                    false => &txn.failure,
                };
                branch
                    .iter()
                    .flat_map(|it| &it.request)
                    .all(|op| self.choose(op, chosen))
            }
        }
    }

    fn holds(&self, compare: &pb::Compare) -> bool {
        let mut found = self
            .keys
            .within(range(&compare.key, &compare.range_end))
            .peekable();
        match found.peek() {
            Some(_) => found.all(|it| holds_for(compare, it)),
            None => {
                compare.target() != CompareTarget::Value && holds_for(compare, &KeyValue::default())
            }
        }
    }

    fn put(&mut self, put: &pb::PutRequest) {
        let revision = self.end.revision + 1;
        let mut version = self.keys.get(&put.key).cloned().unwrap_or(KeyValue {
            key: put.key.clone(),
            create_revision: revision,
            ..KeyValue::default()
        });
        (version.mod_revision, version.version) = (revision, version.version + 1);
        if !put.ignore_value {
            version.value = put.value.clone();
        }
        if !put.ignore_lease {
            version.lease = put.lease;
        }
        self.record(&version, false);
        self.keys.insert(version);
    }

    fn delete(&mut self, keys: Vec<Bytes>) {
        for key in keys {
            self.keys.remove(&key);
            let tombstone = KeyValue {
                key,
                ..KeyValue::default()
            };
            self.record(&tombstone, true);
        }
    }

    fn record(&mut self, version: &KeyValue, is_delete: bool) {
        let revision = Revision::new(self.end.revision + 1, self.sub);
        let (key, len) = etcd::revision_key(revision, is_delete);
        self.records
            .push((key[..len].to_vec(), version.encode_to_vec()));
        self.sub += 1;
    }

    /// Orders leases and alarms as the database would, which the fingerprint depends on.
    fn finish(self) -> Replayed {
        let (records, mut end) = (self.records, self.end);
        end.leases.extend(self.leases);
        end.leases.sort_by_key(|(id, _)| id.to_be_bytes());
        end.alarms
            .sort_by_key(|(member, kind)| etcd::alarm(*member, *kind));
        Replayed { records, end }
    }
}

/// Whether a NOSPACE alarm refuses `op`.
fn needs_space(op: &Op) -> Result<bool, &'static str> {
    let is_put = |op: &Op| matches!(op, Op::RequestPut(_));
    match op {
        Op::RequestTxn(txn) if branches(txn).any(is_put) => Ok(true),
        Op::RequestTxn(txn) if branches(txn).any(|it| needs_space(it) != Ok(false)) => {
            Err("has a nested put and follows a NOSPACE alarm")
        }
        _ => Ok(is_put(op)),
    }
}

/// An operand of another kind than the target counts as zero.
fn holds_for(compare: &pb::Compare, found: &KeyValue) -> bool {
    let mut given = KeyValue::default();
    match compare.target_union.clone() {
        Some(TargetUnion::Version(it)) => given.version = it,
        Some(TargetUnion::CreateRevision(it)) => given.create_revision = it,
        Some(TargetUnion::ModRevision(it)) => given.mod_revision = it,
        Some(TargetUnion::Value(it)) => given.value = it,
        Some(TargetUnion::Lease(it)) => given.lease = it,
        None => {}
    }
    let order = match compare.target.try_into() {
        Ok(CompareTarget::Version) => found.version.cmp(&given.version),
        Ok(CompareTarget::Create) => found.create_revision.cmp(&given.create_revision),
        Ok(CompareTarget::Mod) => found.mod_revision.cmp(&given.mod_revision),
        Ok(CompareTarget::Value) => found.value.cmp(&given.value),
        Ok(CompareTarget::Lease) => found.lease.cmp(&given.lease),
        Err(_) => std::cmp::Ordering::Equal,
    };
    match compare.result.try_into() {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
