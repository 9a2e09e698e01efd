//! Records the responses and events that clients received. `invariants` checks that one history
//! explains them.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::event::{Event, KeyValue};
use engine::keys::KeyRange;
use engine::node::request::{
    DeleteReply, OpReply, PutReply, RangeReply, RangeRequest, TxnReply, TxnRequest,
};

use crate::sim::exec::State;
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
pub(super) enum ReadResult {
    Range(RangeRequest, RangeReply),
    Txn(TxnRequest, TxnReply),
    DeletedNothing(KeyRange),
}

/// What is known of a lease.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    /// The grant was acknowledged.
    pub(super) granted: bool,
    /// A revoke was sent, or the lease may have expired.
    pub(super) may_be_gone: bool,
    /// The revoke was acknowledged.
    pub(super) revoked: bool,
    /// The revision that deleted its keys, if nothing but its end explains that revision.
    pub(super) ended_at: Option<i64>,
    /// The highest revision in a response that granted or renewed it.
    pub(super) alive_at: i64,
    pub(super) ttl_s: i64,
    /// One for the grant and each renewal.
    pub(super) terms: Vec<Term>,
}

/// What an acknowledged grant or renewal promises. Times are virtual.
#[derive(Clone, Copy, Debug)]
pub(super) struct Term {
    /// The response's revision.
    pub(super) revision: i64,
    pub(super) sent_ns: u64,
    /// No later revision may expire the lease before this.
    pub(super) until_ns: u64,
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
    pub(super) versions: BTreeMap<Bytes, Vec<(i64, Option<KeyValue>)>>,
    /// All revisions through this one are verified.
    pub(super) verified: i64,
    pub(super) state: State,
    pub(super) shown: BTreeMap<i64, Vec<Event>>,
    pub(super) shown_through: i64,
    /// The virtual time, in nanoseconds, at which the observer had seen through a revision.
    pub(super) shown_at: BTreeMap<i64, u64>,
    /// The highest revision that each member has shown to a reader or a watcher.
    pub(super) shown_on: BTreeMap<u64, i64>,
    /// When a clock last jumped. Leases may expire early unless they were renewed since.
    pub(super) jumped_ns: u64,
    pub(super) acked: BTreeMap<i64, (Request, Reply)>,
    pub(super) pending: BTreeMap<u64, Request>,
    next: u64,
    pub(super) looks: Vec<(i64, ReadResult)>,
    pub(super) watched: Vec<Watched>,
    pub(super) leases: BTreeMap<i64, Lease>,
    /// The highest revision in any answer or watch response.
    pub(super) promise: i64,
    compacted: i64,
    /// The highest requested compaction.
    pub(super) compacting: i64,
    answers: u64,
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

    /// Stores a watcher's events for the next audit.
    pub fn watched(&mut self, watched: Watched) {
        self.watched.push(watched);
    }

    pub(super) fn told(&mut self, revision: i64) {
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

    /// Number of requests that reached a node.
    pub fn requests(&self) -> u64 {
        self.next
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
}

fn changes_something(reply: &TxnReply) -> bool {
    reply.responses.iter().any(|reply| match reply {
        OpReply::Put(_) => true,
        OpReply::Delete(delete) => delete.deleted > 0,
        OpReply::Txn(txn) => changes_something(txn),
        OpReply::Range(_) => false,
    })
}
