//! Verifies that acknowledged writes can be read back and that watchers received every event
//! exactly once, in order.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use crate::client::{Channel, Status, calls};
use crate::threads::lock;

const REPORTED_FAULTS_MAX: usize = 20;

const READ_AT_ONCE: usize = 100;

#[derive(Clone, Debug, Default)]
struct Known {
    /// Revision and value of the latest acknowledged write. A `None` value is a delete.
    acknowledged: Option<(i64, Option<Bytes>)>,
    /// Writes that failed and may or may not have been applied.
    unknown: Vec<Option<Bytes>>,
}

/// The JSON key `check`.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Checked {
    pub compared: u64,
    pub faults: u64,
    pub first_faults: Vec<String>,
}

impl Checked {
    pub fn add(&mut self, other: &Checked) {
        self.compared += other.compared;
        self.faults += other.faults;
        self.first_faults.extend_from_slice(&other.first_faults);
        self.first_faults.truncate(REPORTED_FAULTS_MAX);
    }
}

/// Shared by all threads.
#[derive(Default)]
pub(super) struct Check {
    on: bool,
    keys: Mutex<HashMap<Bytes, Known>>,
    found: Mutex<Checked>,
    /// Number of acknowledged changes per revision. Watchers must receive an event for each.
    revisions: Mutex<BTreeMap<i64, u32>>,
}

impl Check {
    pub fn new(on: bool) -> Check {
        Check {
            on,
            ..Check::default()
        }
    }

    pub fn is_on(&self) -> bool {
        self.on
    }

    pub fn fault(&self, text: String) {
        lock(&self.found).add(&Checked {
            compared: 0,
            faults: 1,
            first_faults: vec![text],
        });
    }

    pub fn found(&self) -> Checked {
        lock(&self.found).clone()
    }

    pub fn acknowledged(&self, key: &Bytes, value: Option<&Bytes>, revision: i64) {
        if !self.on {
            return;
        }
        *lock(&self.revisions).entry(revision).or_default() += 1;
        let mut keys = lock(&self.keys);
        let known = keys.entry(key.clone()).or_default();
        if let Some((before, _)) = &known.acknowledged
            && *before >= revision
        {
            if *before == revision {
                self.fault(format!(
                    "two changes of {key:?} have the revision {revision}"
                ));
            }
            return;
        }
        known.acknowledged = Some((revision, value.cloned()));
    }

    /// Records a write to `key` whose outcome is unknown.
    pub fn unknown(&self, key: &Bytes, value: Option<&Bytes>) {
        if self.on {
            let mut keys = lock(&self.keys);
            let known = keys.entry(key.clone()).or_default();
            known.unknown.push(value.cloned());
        }
    }

    /// Checks that the revisions one client sees never decrease.
    pub fn in_order(&self, before: &Cell<i64>, revision: i64) {
        if self.on && revision < before.replace(revision) {
            self.fault(format!(
                "revision {revision} was returned after a newer one"
            ));
        }
    }

    pub async fn read_back(&self, channel: &Channel) -> Result<(), Status> {
        let all: Vec<(Bytes, Known)> = lock(&self.keys).clone().into_iter().collect();
        for some in all.chunks(READ_AT_ONCE) {
            let read = |key: &Bytes| calls::op(Request::RequestRange(calls::read(key.clone())));
            let txn = pb::TxnRequest {
                success: some.iter().map(|(key, _)| read(key)).collect(),
                ..Default::default()
            };
            let answer = channel.txn(&txn).await?;
            for ((key, known), response) in some.iter().zip(answer.responses) {
                let Some(pb::response_op::Response::ResponseRange(range)) = response.response
                else {
                    self.fault(format!("a read of {key:?} got a response of another type"));
                    continue;
                };
                self.compare(key, known, range.kvs.first());
            }
        }
        Ok(())
    }

    fn compare(&self, key: &Bytes, known: &Known, stored: Option<&proto::mvccpb::KeyValue>) {
        lock(&self.found).compared += 1;
        let may = |value: Option<&Bytes>| known.unknown.iter().any(|u| u.as_ref() == value);
        let fault = match (&known.acknowledged, stored) {
            (Some((at, _)), Some(kv)) if kv.mod_revision < *at => {
                let is = kv.mod_revision;
                format!("was changed at revision {at} but has the older revision {is}")
            }
            (Some((at, value)), Some(kv)) if kv.mod_revision == *at => {
                if value.as_ref() == Some(&kv.value) {
                    return;
                }
                "differs from the acknowledged value".to_owned()
            }
            (_, Some(kv)) if !may(Some(&kv.value)) => {
                let is = kv.mod_revision;
                format!("has revision {is}, which was never acknowledged")
            }
            (Some((at, Some(_))), None) if !may(None) => {
                format!("was put at revision {at} and is missing")
            }
            _ => return,
        };
        self.fault(format!("{key:?} {fault}"));
    }

    /// Checks a watch on all keys that started at revision `from`. `received` holds the revision of
    /// each event in arrival order.
    pub fn watched(&self, received: &[i64], from: i64) {
        if !received.is_sorted() {
            self.fault("a watch received revisions out of order".to_owned());
        }
        let mut counts: BTreeMap<i64, u32> = BTreeMap::new();
        for revision in received {
            *counts.entry(*revision).or_default() += 1;
        }
        for (revision, changes) in lock(&self.revisions).range(from..) {
            lock(&self.found).compared += 1;
            let times = counts.get(revision).copied().unwrap_or(0);
            if times < *changes {
                self.fault(format!(
                    "revision {revision} was acknowledged with {changes} changes, but a watch \
                     received {times}"
                ));
            }
        }
        // A revision changes a key at most once, so extra events are duplicates.
        let twice = counts
            .iter()
            .filter(|(revision, times)| {
                let known = lock(&self.revisions).get(*revision).copied();
                known.is_some_and(|changes| **times > changes)
            })
            .count();
        if twice > 0 {
            self.fault(format!("a watch received {twice} revisions more than once"));
        }
    }

    pub fn newest(&self) -> i64 {
        let revisions = lock(&self.revisions);
        revisions
            .last_key_value()
            .map_or(0, |(revision, _)| *revision)
    }
}
