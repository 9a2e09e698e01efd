//! Histories are linearizable: every revision is one request applied atomically to the state before
//! it, every read returns the state at its revision, and revisions respect real time. A request
//! with an unknown outcome takes effect once or never.

use std::collections::{BTreeMap, BTreeSet};

use engine::event::{Event, KeyValue};

use crate::sim::exec::{self, Change, Exec};
use crate::sim::model::{Model, ReadResult, Reply};
use crate::sim::workload::Request;

/// A response must reflect everything acknowledged before its request began.
pub fn not_older(revision: Option<i64>, seen: i64) -> Result<(), String> {
    match revision {
        Some(revision) if revision < seen => Err(format!(
            "an answer of revision {revision} after one of {seen}"
        )),
        _ => Ok(()),
    }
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
    /// Finds the request behind each revision through `settled`, then checks the reads.
    pub(super) fn linearize(&mut self, settled: i64) -> Result<(), String> {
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
        self.pending.clear();
        Ok(())
    }

    fn check_read(&self, revision: i64, look: &ReadResult) -> Result<(), String> {
        let state = self.state_at(revision);
        match look {
            ReadResult::Range(request, reply) => exec::check_range(request, reply, &state)
                .map_err(|error| format!("{request:?}: {error}")),
            ReadResult::Txn(request, reply) => {
                let mut exec = Exec::new(state, revision);
                exec.txn(request, Some(reply))
                    .map_err(|error| format!("{request:?}: {error}"))?;
                match exec.changes.as_slice() {
                    [] => Ok(()),
                    _ => Err(format!("{request:?} was answered as if it changed nothing")),
                }
            }
            ReadResult::DeletedNothing(range) => match exec::within(&state, range).first() {
                None => Ok(()),
                Some(kv) => Err(format!("a delete of {range:?} did not find {:?}", kv.key)),
            },
        }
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
        let fits = |request: &Request| {
            let exec = self.run(request, revision, None).ok()?;
            let is_shown = self.matches(&exec.changes, &events, revision).is_ok();
            (is_shown && !exec.changes.is_empty()).then_some(exec)
        };
        if let Some(exec) = self.queue_change(&events).as_ref().and_then(fits) {
            self.take(exec, revision);
            return Ok(());
        }
        // All matching requests produce the same state.
        let mut done = None;
        let mut fitting = Vec::new();
        for (number, request) in &self.pending {
            if let Some(exec) = fits(request) {
                fitting.push(*number);
                done = Some(exec);
            }
        }
        let first = events.first().and_then(|it| self.state.get(&it.kv.key));
        let lease = first.and_then(|kv| self.leases.get_key_value(&kv.lease));
        let ending = lease.filter(|it| self.may_end(it.1, revision));
        let ended = ending.and_then(|(id, _)| Some((*id, fits(&Request::Revoke(*id))?)));
        if let Some((id, exec)) = ended {
            let is_revoke = |number| matches!(self.pending[number], Request::Revoke(_));
            if let Some(lease) = self.leases.get_mut(&id)
                && fitting.iter().all(is_revoke)
            {
                lease.ended_at.get_or_insert(revision);
            }
            self.take(exec, revision);
            return Ok(());
        }
        guesses.fitting.insert(revision, fitting);
        if let Some(exec) = done.filter(|_| guesses.find(revision, &mut BTreeSet::new())) {
            self.take(exec, revision);
            return Ok(());
        }
        let mut leases = self.leases.keys();
        if let Some(id) = leases.find(|id| fits(&Request::Revoke(**id)).is_some()) {
            return Err(format!(
                "lease {id} lost its keys before its TTL had passed"
            ));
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
        match exec.lacks_key {
            true => Err("it keeps the value of a key that does not exist".to_owned()),
            false => Ok(exec),
        }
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
        for kv in self.state.values() {
            if let Some(lease) = self.leases.get_mut(&kv.lease) {
                lease.held.get_or_insert((revision, revision)).1 = revision;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::keys::KeyRange;
    use engine::request::{DeleteRequest, Op, RangeReply, RangeRequest, TxnRequest};

    use super::*;
    use crate::sim::invariants::examples::{acknowledged, assert_violation, created, put};

    #[test]
    fn valid_history_passes() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        model.close(2).unwrap();
        assert_eq!(model.state_at(2).len(), 1);
        assert!(model.state_at(1).is_empty());
    }

    #[test]
    fn unrequested_revision_is_detected() {
        let mut model = Model::new();
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        assert_violation(model.close(2), "nobody asked");
    }

    #[test]
    fn wrong_value_is_detected() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        model.show(&[created("a", "2", 2, 0)]).unwrap();
        assert_violation(model.close(2), "revision 2");
    }

    #[test]
    fn unacknowledged_request_applies_at_most_once() {
        let mut model = Model::new();
        model.begin(&Request::Put(put("a", "1")));
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        model.close(2).unwrap();
        // A put that was sent once must not be applied twice.
        let mut again = created("a", "1", 3, 0);
        (again.kv.create_revision, again.kv.version) = (2, 2);
        model.show(&[again]).unwrap();
        assert_violation(model.close(3), "nobody asked");

        let mut model = Model::new();
        model.begin(&Request::Put(put("a", "1")));
        model.close(1).unwrap();
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        assert_violation(model.close(2), "nobody asked");
    }

    #[test]
    fn partial_txn_is_detected() {
        let mut model = Model::new();
        model.begin(&Request::Txn(TxnRequest {
            success: vec![Op::Put(put("a", "1")), Op::Put(put("b", "1"))],
            ..TxnRequest::default()
        }));
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        assert_violation(model.close(2), "nobody asked");
    }

    #[test]
    fn a_read_of_the_wrong_state_is_detected() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        let range = RangeRequest::all(KeyRange::From("\0".into()));
        let number = model.begin(&Request::Range(range.clone()));
        let reply = RangeReply {
            revision: 2,
            ..RangeReply::default()
        };
        model.read(number, range, reply);
        assert_violation(model.close(2), "count is 0, not 1");
    }

    #[test]
    fn a_count_of_another_revision_is_detected() {
        let count_at_2 = |count| {
            let mut model = Model::new();
            for (key, revision) in [("a", 2), ("b", 3)] {
                acknowledged(&mut model, key, "1", revision);
                model.show(&[created(key, "1", revision, 0)]).unwrap();
            }
            let mut range = RangeRequest::all(KeyRange::From("\0".into()));
            (range.revision, range.count_only) = (2, true);
            let number = model.begin(&Request::Range(range.clone()));
            let reply = RangeReply {
                revision: 3,
                count,
                ..RangeReply::default()
            };
            model.read(number, range, reply);
            model.close(3)
        };
        count_at_2(1).unwrap();
        assert_violation(count_at_2(2), "count is 2, not 1");
    }

    #[test]
    fn a_delete_that_missed_a_key_is_detected() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        let range = KeyRange::One("a".into());
        let number = model.begin(&Request::Delete(DeleteRequest {
            range: range.clone(),
            prev_kv: false,
            warrant: engine::request::origin::Warrant::default(),
        }));
        model.deleted_nothing(number, 2, range);
        assert_violation(model.close(2), "did not find");
    }

    #[test]
    fn a_stale_response_is_detected() {
        not_older(Some(5), 5).unwrap();
        assert_violation(not_older(Some(4), 5), "revision 4 after one of 5");
    }
}
