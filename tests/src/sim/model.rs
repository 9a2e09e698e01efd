//! Records the responses and events that clients received. `invariants` checks that one history
//! explains them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::error::Error;
use engine::event::{Event, KeyValue};
use engine::ids::MemberId;
use engine::keys::KeyRange;
use engine::request::{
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

/// What was known when a request began, and where it ran. Requests are numbered from 1 as they
/// begin, so the number of the latest also serves as the time at which another ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    /// The highest revision that had been shown.
    pub(super) shown: i64,
    /// The highest revision that was known to be compacted at.
    pub(super) oldest: i64,
    /// By its response, it saw no later revision. `None` for a serializable read.
    pub(super) ran_on: Option<i64>,
}

/// A request that was refused for a lease or a key.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) number: u64,
    pub(super) ended: u64,
    pub(super) request: Request,
    pub(super) error: Error,
}

/// What is known of a lease.
#[derive(Clone, Debug, Default)]
pub(super) struct Lease {
    /// A response has shown that it was granted.
    pub(super) granted: bool,
    /// A revoke was sent, or the lease may have expired.
    pub(super) may_be_gone: bool,
    /// A response has shown that it has ended.
    pub(super) revoked: bool,
    /// The revision that deleted its keys, if nothing but its end explains that revision.
    pub(super) ended_at: Option<i64>,
    /// The highest revision in a response that granted or renewed it.
    pub(super) alive_at: i64,
    pub(super) ttl_s: i64,
    /// One for the grant and each renewal.
    pub(super) terms: Vec<Term>,
    /// The numbers of its grants and revokes, except those that were refused.
    pub(super) grants: BTreeSet<u64>,
    pub(super) revokes: BTreeSet<u64>,
    /// Of the requests that saw it, the earliest end and the latest beginning.
    pub(super) first_found: Option<u64>,
    pub(super) last_found: u64,
    /// The first and the last verified revision at which it had a key.
    pub(super) held: Option<(i64, i64)>,
    /// An earlier lease may have had its ID, and a refusal may be about either.
    pub(super) is_reused: bool,
}

impl Lease {
    /// Longer leases outlast every run.
    pub(super) fn may_expire(&self) -> bool {
        self.ttl_s < 1000
    }

    pub(super) fn was_found_before(&self, number: u64) -> bool {
        self.first_found.is_some_and(|ended| ended < number)
    }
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

/// A client's time as the holder of a lock, or as the winner of an election.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) name: &'static str,
    pub(super) lease: i64,
    pub(super) won_at: i64,
    /// The highest revision that had been shown when the client began to give it up.
    pub(super) released_at: Option<i64>,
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
    pub(super) shown_on: BTreeMap<MemberId, i64>,
    /// When a clock last jumped. Leases may expire early unless they were renewed since.
    pub(super) jumped_ns: u64,
    pub(super) acked: BTreeMap<i64, (Request, Reply)>,
    pub(super) pending: BTreeMap<u64, Request>,
    pub(super) calls: Vec<Call>,
    /// Not verified yet, in the order of their ends.
    pub(super) refusals: Vec<Refusal>,
    pub(super) looks: Vec<(i64, ReadResult)>,
    pub(super) watched: Vec<Watched>,
    /// The keys with which clients have asked for a lock or campaigned, and their leases.
    pub(super) queued: BTreeMap<Bytes, i64>,
    pub(super) holds: Vec<Hold>,
    pub(super) leases: BTreeMap<i64, Lease>,
    /// The highest revision in any answer or watch response.
    pub(super) promise: i64,
    compacted: i64,
    /// The highest requested compaction.
    pub(super) compacting: i64,
    /// The revisions of the compactions that were not refused, by request.
    pub(super) compactions: BTreeMap<u64, i64>,
    /// The highest compaction that any response or refusal implies.
    pub(super) oldest: i64,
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
        self.calls.push(Call {
            shown: self.promise,
            oldest: self.oldest,
            ran_on: None,
        });
        let number = self.requests();
        match request {
            Request::Grant { id, ttl_s } => {
                let lease = self.leases.entry(*id).or_default();
                if !lease.grants.is_empty() && (lease.may_be_gone || lease.may_expire()) {
                    *lease = Lease {
                        is_reused: true,
                        ..Lease::default()
                    };
                }
                (lease.ttl_s, lease.revoked) = (*ttl_s, false);
                lease.grants.insert(number);
            }
            Request::Revoke(id) => {
                if let Some(lease) = self.leases.get_mut(id) {
                    lease.may_be_gone = true;
                    lease.revokes.insert(number);
                }
            }
            _ => {}
        }
        self.pending.insert(number, request.clone());
        number
    }

    pub(super) fn call(&self, number: u64) -> Call {
        self.calls[number as usize - 1]
    }

    fn ran_on(&mut self, number: u64, revision: i64) {
        self.calls[number as usize - 1].ran_on = Some(revision);
    }

    /// Records that the request completed without effect.
    pub fn refused(&mut self, number: u64) {
        self.compactions.remove(&number);
        if let Some(Request::Grant { id, .. } | Request::Revoke(id)) = self.pending.remove(&number)
            && let Some(lease) = self.leases.get_mut(&id)
        {
            lease.grants.remove(&number);
            lease.revokes.remove(&number);
        }
    }

    pub fn changed(&mut self, number: u64, revision: i64, reply: Reply) -> Result<(), String> {
        let Some(request) = self.pending.remove(&number) else {
            return Err(format!("request {number} was answered twice"));
        };
        self.told(revision);
        self.ran_on(number, revision - 1);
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
        self.ran_on(number, revision);
        self.looked(revision, ReadResult::DeletedNothing(range));
    }

    /// Records a transaction's response, which may be read-only.
    pub fn ran(&mut self, number: u64, reply: TxnReply) -> Result<(), String> {
        if changes_something(&reply) {
            return self.changed(number, reply.revision, Reply::Txn(reply));
        }
        match self.pending.remove(&number) {
            Some(Request::Txn(request) | Request::ReadTxn(request)) => {
                self.ran_on(number, reply.revision);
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
        if !request.serializable {
            self.ran_on(number, reply.revision);
        }
        self.told(reply.revision);
        self.looked(at, ReadResult::Range(request, reply));
    }

    fn looked(&mut self, revision: i64, look: ReadResult) {
        self.told(revision);
        self.looks.push((revision, look));
    }

    pub fn granted(&mut self, number: u64, id: i64) -> Result<(), String> {
        self.pending.remove(&number);
        self.answers += 1;
        self.found_lease(number, id);
        match self.leases.get(&id) {
            Some(lease) if lease.was_found_before(number) && !lease.is_reused => {
                Err(format!("lease {id} was granted twice"))
            }
            _ => Ok(()),
        }
    }

    /// Records the response to a renewal. A TTL of 0 means that the lease was not found.
    pub fn renewed(&mut self, number: u64, id: i64, ttl_s: i64) {
        if ttl_s <= 0 {
            return self.refused_with(number, &Error::LeaseNotFound);
        }
        self.pending.remove(&number);
        self.found_lease(number, id);
    }

    /// Records a revoke that deleted the lease's keys, if any, at `revision`.
    pub fn revoked(&mut self, number: u64, id: i64, revision: i64) {
        self.pending.remove(&number);
        self.told(revision);
        self.ran_on(number, revision);
        self.found_lease(number, id);
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.revoked = true;
        }
    }

    /// Begins a compaction that keeps `share`/256 of the history that the observer has seen, so
    /// that it misses nothing. Returns the request's number and its revision.
    pub fn begin_compaction(&mut self, share: u64, physical: bool) -> (u64, i64) {
        let newest = self.shown_through;
        let at = newest - (newest - self.compacted) * share as i64 / 256;
        let number = self.begin(&Request::Compact { share, physical });
        self.compacting = self.compacting.max(at);
        self.compactions.insert(number, at);
        (number, at)
    }

    /// Maps a workload's placeholder to a revision that is readable, or nearly so. 0 stays.
    pub fn revision_to_read(&self, placeholder: i64) -> i64 {
        let (oldest, pick) = (self.compacting.max(1), placeholder / 8);
        match placeholder % 8 {
            _ if placeholder == 0 => 0,
            0 => (oldest - 1 - pick % 8).max(1),
            1 => self.promise + (1 << (pick % 8)),
            _ => oldest + pick % (self.promise - oldest + 1),
        }
    }

    pub(super) fn compacted(&mut self, number: u64, revision: i64) {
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
        self.calls.len() as u64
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
