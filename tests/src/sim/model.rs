//! Records the responses and events that clients received, and checks that one history explains
//! them: every revision is one request applied atomically to the previous state. Clients record
//! while the node runs; `audit` verifies after each recovery.

mod check;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::event::{Event, KeyValue};
use engine::keys::KeyRange;
use engine::node::request::{
    DeleteReply, OpReply, PutReply, RangeReply, RangeRequest, TxnReply, TxnRequest,
};

use crate::sim::exec::{self, Change, Exec, State};
use crate::sim::workload::Request;

/// A response to a client.
#[derive(Clone, Debug)]
pub enum Reply {
    Put(PutReply),
    Delete(DeleteReply),
    Txn(TxnReply),
}

/// A response that depends on one revision's state and changed nothing.
#[derive(Clone, Debug)]
enum ReadResult {
    Range(RangeRequest, RangeReply),
    Txn(TxnRequest, TxnReply),
    DeletedNothing(KeyRange),
}

/// What is known of a lease.
#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    /// The grant was acknowledged.
    granted: bool,
    /// A revoke was sent, or the lease may have expired.
    may_be_gone: bool,
    /// The revoke was acknowledged.
    revoked: bool,
    ttl_s: i64,
}

/// What one watcher saw.
#[derive(Debug)]
pub struct Watched {
    pub range: KeyRange,
    pub start: i64,
    pub prev_kv: bool,
    pub events: Vec<Event>,
    /// The highest revision seen in any of its responses.
    pub through: i64,
}

#[derive(Default)]
pub struct Model {
    /// Versions of every key: revision, and the state since; `None` for a delete.
    versions: BTreeMap<Bytes, Vec<(i64, Option<KeyValue>)>>,
    /// All revisions through this one are verified.
    verified: i64,
    state: State,
    shown: BTreeMap<i64, Vec<Event>>,
    shown_through: i64,
    acked: BTreeMap<i64, (Request, Reply)>,
    pending: BTreeMap<u64, Request>,
    next: u64,
    looks: Vec<(i64, ReadResult)>,
    watched: Vec<Watched>,
    leases: BTreeMap<i64, Lease>,
    /// The highest revision in any answer or watch response.
    promise: i64,
    compacted: i64,
    /// The highest requested compaction.
    compacting: i64,
    answers: u64,
}

/// A bipartite matching of revisions to the unacknowledged requests that could have produced them.
#[derive(Default)]
struct Matching {
    /// The candidate requests for each revision.
    fitting: BTreeMap<i64, Vec<u64>>,
    /// The revision that each request is matched to.
    taken: BTreeMap<u64, i64>,
}

impl Matching {
    /// Finds an augmenting path for `revision`: an already matched request can be used if its
    /// revision has another candidate. `seen` holds the visited requests.
    fn find(&mut self, revision: i64, seen: &mut BTreeSet<u64>) -> bool {
        for request in self.fitting[&revision].clone() {
            if !seen.insert(request) {
                continue;
            }
            let other = self.taken.get(&request).copied();
            if other.is_none_or(|other| self.find(other, seen)) {
                self.taken.insert(request, revision);
                return true;
            }
        }
        false
    }
}

impl Model {
    /// A store at revision 1, without any answers yet.
    pub fn new() -> Self {
        Self {
            verified: 1,
            shown_through: 1,
            promise: 1,
            ..Self::default()
        }
    }

    /// Records a request as pending, with an unknown outcome, and returns its number.
    pub fn begin(&mut self, request: &Request) -> u64 {
        match request {
            Request::Grant { id, ttl_s } => {
                let lease = Lease {
                    ttl_s: *ttl_s,
                    ..Lease::default()
                };
                self.leases.insert(*id, lease);
            }
            Request::Revoke(id) => self.lease_may_go(*id),
            _ => {}
        }
        self.next += 1;
        self.pending.insert(self.next, request.clone());
        self.next
    }

    /// Records that the request completed without effect.
    pub fn refused(&mut self, number: u64) {
        self.pending.remove(&number);
    }

    pub fn changed(&mut self, number: u64, revision: i64, reply: Reply) -> Result<(), String> {
        let Some(request) = self.pending.remove(&number) else {
            return Err(format!("request {number} was answered twice"));
        };
        self.told(revision);
        if revision <= self.verified {
            return Err(format!(
                "{request:?} was given revision {revision}, long settled"
            ));
        }
        match self.acked.insert(revision, (request, reply)) {
            Some((other, _)) => Err(format!("revision {revision} was given twice, to {other:?}")),
            None => Ok(()),
        }
    }

    /// Records a delete that matched no key.
    pub fn deleted_nothing(&mut self, number: u64, revision: i64, range: KeyRange) {
        self.pending.remove(&number);
        self.looked(revision, ReadResult::DeletedNothing(range));
    }

    /// Records a transaction's response, which may be read-only.
    pub fn ran(&mut self, number: u64, reply: TxnReply) -> Result<(), String> {
        if changes_something(&reply) {
            return self.changed(number, reply.revision, Reply::Txn(reply));
        }
        match self.pending.remove(&number) {
            Some(Request::Txn(request) | Request::ReadTxn(request)) => {
                self.looked(reply.revision, ReadResult::Txn(request, reply));
                Ok(())
            }
            other => Err(format!("{other:?} was answered as a transaction")),
        }
    }

    pub fn read(&mut self, number: u64, request: RangeRequest, reply: RangeReply) {
        self.pending.remove(&number);
        let at = if request.revision > 0 {
            request.revision
        } else {
            reply.revision
        };
        self.told(reply.revision);
        self.looked(at, ReadResult::Range(request, reply));
    }

    fn looked(&mut self, revision: i64, look: ReadResult) {
        self.told(revision);
        self.looks.push((revision, look));
    }

    pub fn granted(&mut self, number: u64, id: i64) {
        self.pending.remove(&number);
        self.answers += 1;
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.granted = true;
        }
    }

    /// Records a revoke that deleted the lease's keys, if any, at `revision`.
    pub fn revoked(&mut self, number: u64, id: i64, revision: i64) {
        self.pending.remove(&number);
        self.told(revision);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.revoked = true;
        }
    }

    /// Allows the lease to disappear from now on.
    pub fn lease_may_go(&mut self, id: i64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.may_be_gone = true;
        }
    }

    pub fn compacting(&mut self, revision: i64) {
        self.compacting = self.compacting.max(revision);
    }

    pub fn compacted(&mut self, number: u64, revision: i64) {
        self.pending.remove(&number);
        self.answers += 1;
        self.compacted = self.compacted.max(revision);
    }

    /// Records events from the observer, which watches all keys, and checks their order.
    pub fn show(&mut self, events: &[Event]) -> Result<(), String> {
        for event in events {
            let at = event.revision.main;
            if at < self.shown_through || at > self.shown_through + 1 {
                let through = self.shown_through;
                return Err(format!(
                    "an event of {at} was shown after those of {through}"
                ));
            }
            let of_revision = self.shown.entry(at).or_default();
            if event.revision.sub != of_revision.len() as i64 {
                return Err(format!("event {:?} was shown out of turn", event.revision));
            }
            of_revision.push(event.clone());
            self.shown_through = at;
            self.told(at);
        }
        Ok(())
    }

    /// Stores a watcher's events for the next audit.
    pub fn watched(&mut self, watched: Watched) {
        self.watched.push(watched);
    }

    fn told(&mut self, revision: i64) {
        self.answers += 1;
        self.promise = self.promise.max(revision);
    }

    /// The highest revision in any answer or watch response: reads begun now must see it.
    pub fn promise(&self) -> i64 {
        self.promise
    }

    /// The last revision that the observer has seen.
    pub fn shown_through(&self) -> i64 {
        self.shown_through
    }

    /// The highest acknowledged and the highest requested compaction.
    pub fn compaction(&self) -> (i64, i64) {
        (self.compacted, self.compacting)
    }

    /// Leases that may still exist.
    pub fn leases(&self) -> Vec<i64> {
        let alive = self.leases.iter().filter(|(_, lease)| !lease.revoked);
        alive.map(|(id, _)| *id).collect()
    }

    pub fn answers(&self) -> u64 {
        self.answers
    }

    /// The state at a verified revision.
    pub fn state_at(&self, revision: i64) -> State {
        let mut state = State::new();
        for (key, versions) in &self.versions {
            let after = versions.partition_point(|(at, _)| *at <= revision);
            if let Some(kv) = after.checked_sub(1).and_then(|at| versions[at].1.clone()) {
                state.insert(key.clone(), kv);
            }
        }
        state
    }

    /// The events of revisions from `first` through `last` in `range`.
    pub fn events(&self, range: &KeyRange, first: i64, last: i64) -> Vec<&Event> {
        self.shown
            .range(first.min(last + 1)..last + 1)
            .flat_map(|(_, events)| events)
            .filter(|event| range.contains(&event.kv.key))
            .collect()
    }

    /// Verifies every revision through `settled`, the settled revision of a quiescent node, which
    /// the observer must have reached. Requests still pending after this must never take effect.
    pub fn close(&mut self, settled: i64) -> Result<(), String> {
        if settled < self.promise {
            let promise = self.promise;
            return Err(format!(
                "revision {promise} was told or shown; {settled} is settled"
            ));
        }
        if self.shown_through != settled {
            let through = self.shown_through;
            return Err(format!(
                "{settled} is settled; a watcher was shown through {through}"
            ));
        }
        let mut guesses = Matching::default();
        for revision in self.verified + 1..=settled {
            self.explain(revision, &mut guesses)
                .map_err(|error| format!("revision {revision}: {error}"))?;
            self.verified = revision;
        }
        if let Some((revision, (request, _))) = self.acked.first_key_value() {
            return Err(format!("revision {revision} is lost: {request:?}"));
        }
        for (revision, look) in std::mem::take(&mut self.looks) {
            self.check_read(revision, &look)
                .map_err(|error| format!("at revision {revision}: {error}"))?;
        }
        for watched in std::mem::take(&mut self.watched) {
            self.check_watched(&watched)?;
        }
        self.pending.clear();
        Ok(())
    }

    fn explain(&mut self, revision: i64, guesses: &mut Matching) -> Result<(), String> {
        let events = self.shown.get(&revision).cloned().unwrap_or_default();
        if let Some((request, reply)) = self.acked.remove(&revision) {
            let exec = self.run(&request, revision, Some(&reply));
            let exec = exec.map_err(|error| format!("{request:?}: {error}"))?;
            let ran = self.matches(&exec.changes, &events, revision);
            ran.map_err(|error| format!("{request:?}: {error}"))?;
            self.take(exec, revision);
            return Ok(());
        }
        for (id, lease) in &self.leases {
            if !lease.may_be_gone && lease.ttl_s > 1000 {
                continue;
            }
            let Ok(exec) = self.run(&Request::Revoke(*id), revision, None) else {
                continue;
            };
            if !exec.changes.is_empty() && self.matches(&exec.changes, &events, revision).is_ok() {
                self.take(exec, revision);
                return Ok(());
            }
        }
        // All matching requests produce the same state.
        let mut done = None;
        let mut fitting = Vec::new();
        for (number, request) in &self.pending {
            let Ok(exec) = self.run(request, revision, None) else {
                continue;
            };
            if !exec.changes.is_empty() && self.matches(&exec.changes, &events, revision).is_ok() {
                fitting.push(*number);
                done = Some(exec);
            }
        }
        guesses.fitting.insert(revision, fitting);
        if let Some(exec) = done.filter(|_| guesses.find(revision, &mut BTreeSet::new())) {
            self.take(exec, revision);
            return Ok(());
        }
        let keys: Vec<_> = events
            .iter()
            .map(|event| (&event.kv.key, event.delete))
            .collect();
        Err(format!("nobody asked for what it did: {keys:?}"))
    }

    fn run(&self, request: &Request, revision: i64, reply: Option<&Reply>) -> Result<Exec, String> {
        let mut exec = Exec::new(self.state.clone(), revision);
        match (request, reply) {
            (Request::Put(put), reply) => {
                let want = exec.put(put);
                if let Some(Reply::Put(got)) = reply
                    && got.prev != want.prev
                {
                    return Err(format!("prev is {:?}, not {:?}", got.prev, want.prev));
                }
            }
            (Request::Delete(delete), reply) => {
                let want = exec.delete(delete);
                if let Some(Reply::Delete(got)) = reply {
                    exec::check_delete(got, &want)?;
                }
            }
            (Request::Txn(txn), Some(Reply::Txn(got))) => exec.txn(txn, Some(got))?,
            (Request::Txn(txn), _) => exec.txn(txn, None)?,
            (Request::Revoke(id), _) => exec.revoke(*id),
            _ => return Err("it changes no key".to_owned()),
        }
        Ok(exec)
    }

    /// Checks that a revision's events equal `changes`.
    fn matches(&self, changes: &[Change], events: &[Event], revision: i64) -> Result<(), String> {
        if changes.len() != events.len() {
            return Err(format!(
                "{} changes, {} events",
                changes.len(),
                events.len()
            ));
        }
        for ((key, after), event) in changes.iter().zip(events) {
            let want = after.clone().unwrap_or(KeyValue {
                key: key.clone(),
                mod_revision: revision,
                ..KeyValue::default()
            });
            if event.kv != want || event.delete != after.is_none() {
                return Err(format!("shown {event:?}, should be {want:?}"));
            }
        }
        Ok(())
    }

    fn take(&mut self, exec: Exec, revision: i64) {
        for (key, _) in exec.changes {
            let after = exec.state.get(&key).cloned();
            let versions = self.versions.entry(key).or_default();
            versions.retain(|(at, _)| *at != revision);
            versions.push((revision, after));
        }
        self.state = exec.state;
    }
}

fn changes_something(reply: &TxnReply) -> bool {
    reply.responses.iter().any(|reply| match reply {
        OpReply::Put(_) => true,
        OpReply::Delete(delete) => delete.deleted > 0,
        OpReply::Txn(txn) => changes_something(txn),
        OpReply::Range(_) => false,
    })
}

#[cfg(test)]
mod tests;
