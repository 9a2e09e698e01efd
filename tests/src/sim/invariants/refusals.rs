//! A write that is refused for a lease or a key was refused in one state that really existed. A
//! refusal names no revision, so its neighbours place it: no earlier than what was shown before it
//! began, and no later than the state on which any call ran that began after it.

use std::collections::BTreeMap;

use engine::error::Error;

use crate::sim::exec::Exec;
use crate::sim::model::{Model, Refusal};
use crate::sim::workload::Request;

impl Model {
    /// Records that a request failed with `error` and had no effect.
    pub fn refused_with(&mut self, number: u64, error: &Error) {
        let request = self.pending.get(&number).cloned();
        self.refused(number);
        let Some(request) = request else { return };
        let missing = match (error, &request) {
            (Error::LeaseNotFound, Request::Put(put)) => Some(put.lease),
            (Error::LeaseNotFound, Request::Revoke(id) | Request::KeepAlive(id)) => Some(*id),
            (Error::LeaseExists, Request::Grant { id, .. }) => {
                self.found_lease(number, *id);
                None
            }
            (Error::LeaseNotFound | Error::LeaseExists | Error::KeyNotFound, _) => None,
            _ => return,
        };
        if let Some(lease) = missing.and_then(|id| self.leases.get_mut(&id)) {
            lease.revoked |= lease.was_found_before(number);
        }
        self.refusals.push(Refusal {
            number,
            ended: self.requests(),
            request,
            error: error.clone(),
        });
    }

    /// Records that the request, which ends now, saw the lease.
    pub fn found_lease(&mut self, number: u64, id: i64) {
        let now = self.requests();
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.granted = true;
            lease.first_found.get_or_insert(now);
            lease.last_found = lease.last_found.max(number);
        }
    }

    /// Gives each refusal the earliest verified revision that explains it.
    pub(super) fn check_refusals(&mut self) -> Result<(), String> {
        // At index n, the least revision that a request after the first n ran on.
        let mut ceilings = vec![i64::MAX; self.calls.len() + 1];
        for (at, call) in self.calls.iter().enumerate().rev() {
            ceilings[at] = ceilings[at + 1].min(call.ran_on.unwrap_or(i64::MAX));
        }
        // The revision that the refusals have reached, by their ends.
        let (mut reached, mut highest) = (BTreeMap::new(), 0);
        for refusal in std::mem::take(&mut self.refusals) {
            let earlier = reached.range(..refusal.number).next_back();
            let floor = self
                .call(refusal.number)
                .shown
                .max(earlier.map_or(0, |it| *it.1));
            let ceiling = ceilings[refusal.ended as usize];
            match (floor..=ceiling.min(self.verified)).find(|at| self.explains(&refusal, *at)) {
                Some(at) => {
                    highest = highest.max(at);
                    reached.insert(refusal.ended, highest);
                }
                // A revision that nobody has seen yet may explain it.
                None if ceiling > self.verified => self.refusals.push(refusal),
                None => {
                    return Err(format!(
                        "no revision from {floor} to {ceiling} explains {refusal:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn explains(&self, refusal: &Refusal, revision: i64) -> bool {
        let mut exec = Exec::new(self.state_at(revision), revision + 1);
        match &refusal.request {
            Request::Put(put) => drop(exec.put(put)),
            Request::Txn(txn) => drop(exec.txn(txn, None)),
            Request::Revoke(id) | Request::KeepAlive(id) => exec.leases.push(*id),
            _ => {}
        }
        match (&refusal.error, &refusal.request) {
            (Error::KeyNotFound, _) => exec.lacks_key,
            (Error::LeaseNotFound, _) => {
                let mut leases = exec.leases.iter();
                leases.any(|id| self.may_lack(*id, refusal, revision))
            }
            (Error::LeaseExists, Request::Grant { id, .. }) => {
                let lease = &self.leases[id];
                lease.is_reused || lease.grants.range(..=refusal.ended).next().is_some()
            }
            _ => false,
        }
    }

    /// Whether the lease can have been absent at `revision`, at some moment of the refused call.
    fn may_lack(&self, id: i64, refusal: &Refusal, revision: i64) -> bool {
        let Some(lease) = self.leases.get(&id).filter(|it| !it.is_reused) else {
            return true;
        };
        let is_before = !lease.was_found_before(refusal.number)
            && lease.held.is_none_or(|(first, _)| revision < first);
        let is_revoked = lease.revokes.range(..=refusal.ended).next().is_some();
        let is_after = (is_revoked || lease.may_expire())
            && lease.last_found <= refusal.ended
            && lease.held.is_none_or(|(_, last)| revision > last);
        is_before || is_after
    }
}

#[cfg(test)]
mod tests {
    use engine::keys::KeyRange;
    use engine::request::{Compare, CompareResult, CompareTarget, Op, PutRequest, TxnRequest};

    use super::*;
    use crate::sim::invariants::examples::{acknowledged, assert_violation, created, put};

    const GRANT: Request = Request::Grant { id: 5, ttl_s: 5000 };

    fn refuse(model: &mut Model, request: &Request, error: &Error) {
        let number = model.begin(request);
        model.refused_with(number, error);
    }

    /// A call that runs on `revision`.
    fn look(model: &mut Model, revision: i64) {
        let number = model.begin(&Request::Checkpoint);
        model.deleted_nothing(number, revision, KeyRange::One("none".into()));
    }

    fn leased(key: &'static str) -> Request {
        Request::Put(PutRequest {
            lease: 5,
            ..put(key, "1")
        })
    }

    fn kept(key: &'static str) -> PutRequest {
        PutRequest {
            ignore_value: true,
            ..put(key, "")
        }
    }

    fn with_lease() -> Model {
        let mut model = Model::new();
        let number = model.begin(&GRANT);
        model.granted(number, 5).unwrap();
        model
    }

    #[test]
    fn a_lease_that_is_not_found_ahead_of_its_revoke_is_detected() {
        let then_look_at = |revision| {
            let mut model = with_lease();
            model.begin(&leased("a"));
            let mut event = created("a", "1", 2, 0);
            event.kv.lease = 5;
            model.show(&[event]).unwrap();
            model.begin(&Request::Revoke(5));
            refuse(&mut model, &leased("b"), &Error::LeaseNotFound);
            look(&mut model, revision);
            let mut event = created("a", "", 3, 0);
            (event.delete, event.kv.create_revision, event.kv.version) = (true, 0, 0);
            model.show(&[event]).unwrap();
            model.close(3)
        };
        then_look_at(3).unwrap();
        assert_violation(then_look_at(2), "no revision from 2 to 2");
    }

    #[test]
    fn a_lease_that_is_not_found_and_that_nobody_revoked_is_detected() {
        for request in [leased("a"), Request::Revoke(5), Request::KeepAlive(5)] {
            let mut model = with_lease();
            refuse(&mut model, &request, &Error::LeaseNotFound);
            look(&mut model, 1);
            assert_violation(model.close(1), "LeaseNotFound");
        }
    }

    #[test]
    fn a_refusal_that_rests_on_a_void_revoke_is_detected() {
        let mut model = with_lease();
        model.begin(&Request::Revoke(5));
        refuse(&mut model, &leased("a"), &Error::LeaseNotFound);
        let there = BTreeMap::from([(5, Vec::new())]);
        assert_violation(model.check_leases(&there), "was revoked and is there");
        let renewal = model.begin(&Request::KeepAlive(5));
        model.found_lease(renewal, 5);
        look(&mut model, 1);
        assert_violation(model.close(1), "LeaseNotFound");
    }

    #[test]
    fn a_lease_exists_only_after_a_grant_that_lasts() {
        let after = |grants, errors: &[Error]| {
            let mut model = Model::new();
            (0..grants).for_each(|_| _ = model.begin(&GRANT));
            for error in errors {
                match error {
                    Error::LeaseExists => refuse(&mut model, &GRANT, error),
                    _ => refuse(&mut model, &leased("a"), error),
                }
            }
            look(&mut model, 1);
            model.close(1)
        };
        after(1, &[Error::LeaseNotFound, Error::LeaseExists]).unwrap();
        assert_violation(
            after(1, &[Error::LeaseExists, Error::LeaseNotFound]),
            "LeaseNotFound",
        );
        assert_violation(after(0, &[Error::LeaseExists]), "LeaseExists");
        let mut model = with_lease();
        let again = model.begin(&GRANT);
        assert_violation(model.granted(again, 5), "granted twice");
    }

    /// `a` and `b` appear together, so no state has the first without the second.
    #[test]
    fn a_key_that_is_not_found_in_a_mix_of_two_states_is_detected() {
        let if_version_of_a_is = |version| {
            let mut model = Model::new();
            model.begin(&Request::Txn(TxnRequest {
                success: vec![Op::Put(put("a", "1")), Op::Put(put("b", "1"))],
                ..TxnRequest::default()
            }));
            let guarded = Request::Txn(TxnRequest {
                compare: vec![Compare {
                    range: KeyRange::One("a".into()),
                    result: CompareResult::Equal,
                    target: CompareTarget::Version(version),
                }],
                success: vec![Op::Put(kept("b"))],
                ..TxnRequest::default()
            });
            refuse(&mut model, &guarded, &Error::KeyNotFound);
            model
                .show(&[created("a", "1", 2, 0), created("b", "1", 2, 1)])
                .unwrap();
            look(&mut model, 2);
            model.close(2)
        };
        if_version_of_a_is(0).unwrap();
        assert_violation(if_version_of_a_is(1), "no revision from 1 to 2");
    }

    #[test]
    fn a_stale_refusal_is_detected() {
        let mut model = Model::new();
        acknowledged(&mut model, "a", "1", 2);
        model.show(&[created("a", "1", 2, 0)]).unwrap();
        refuse(&mut model, &Request::Put(kept("a")), &Error::KeyNotFound);
        look(&mut model, 2);
        assert_violation(model.close(2), "KeyNotFound");
    }

    #[test]
    fn a_put_that_keeps_the_value_of_no_key_is_detected() {
        let mut model = Model::new();
        model.begin(&Request::Put(kept("a")));
        model.show(&[created("a", "", 2, 0)]).unwrap();
        assert_violation(model.close(2), "nobody asked");
    }
}
