//! An acknowledged grant or renewal holds for its TTL, counted from when it was sent. Until then
//! the lease is found and its keys stay, unless a client revokes it or a clock jumps.

use crate::sim::model::{Lease, Model, Term};

impl Model {
    /// Records a grant or renewal for `ttl_s`, sent at `sent_ns` and answered at `revision`.
    pub fn extended(&mut self, id: i64, ttl_s: i64, revision: i64, sent_ns: u64) {
        if let Some(lease) = self.leases.get_mut(&id).filter(|_| ttl_s > 0) {
            lease.terms.push(Term {
                revision,
                sent_ns,
                until_ns: sent_ns + ttl_s as u64 * 1_000_000_000,
            });
            lease.alive_at = lease.alive_at.max(revision);
        }
    }

    /// Records that the observer has seen what it has by `now_ns`.
    pub fn shown_by(&mut self, now_ns: u64) {
        self.shown_at.entry(self.shown_through).or_insert(now_ns);
    }

    /// Releases the engine from the grants and renewals that were sent before `now_ns`.
    pub fn clock_jumped(&mut self, now_ns: u64) {
        self.jumped_ns = now_ns;
    }

    /// The furthest promise that has been acknowledged for a lease so far.
    pub(in crate::sim) fn longest_term(&self, id: i64) -> Option<Term> {
        let terms = self.leases.get(&id)?.terms.iter();
        terms.max_by_key(|term| term.until_ns).copied()
    }

    /// Checks a response at `now_ns` that the lease does not exist. `term` is its longest from
    /// before the request.
    pub(in crate::sim) fn check_gone(
        &self,
        id: i64,
        term: Option<Term>,
        now_ns: u64,
    ) -> Result<(), String> {
        let may_be_revoked = self.leases.get(&id).is_none_or(|lease| lease.may_be_gone);
        match term.filter(|term| !may_be_revoked && self.holds(term, now_ns)) {
            Some(term) => Err(format!(
                "lease {id} is gone {} ms before the end of an acknowledged TTL",
                (term.until_ns - now_ns) / 1_000_000
            )),
            None => Ok(()),
        }
    }

    /// Whether `revision` may be the one that revoked or expired `lease`.
    pub(super) fn may_end(&self, lease: &Lease, revision: i64) -> bool {
        let shown = self.shown_at.range(revision..).next();
        let is_early = |term: &Term| {
            term.revision < revision && shown.is_some_and(|(_, at_ns)| self.holds(term, *at_ns))
        };
        lease.may_be_gone || (lease.may_expire() && !lease.terms.iter().any(is_early))
    }

    /// Whether a lease that nobody has revoked is sure to exist at `now_ns`.
    pub(super) fn is_assured(&self, id: i64, now_ns: u64) -> bool {
        !self.leases[&id].may_expire()
            || self
                .longest_term(id)
                .is_some_and(|it| self.holds(&it, now_ns))
    }

    fn holds(&self, term: &Term, at_ns: u64) -> bool {
        term.sent_ns > self.jumped_ns && at_ns < term.until_ns
    }
}

#[cfg(test)]
mod tests {
    use crate::sim::invariants::examples::{assert_violation, with_deleted_key};

    const SECOND_NS: u64 = 1_000_000_000;

    #[test]
    fn keys_that_expire_before_the_renewed_deadline_are_detected() {
        let expire_at = |seconds| {
            let mut model = with_deleted_key();
            model.extended(5, 2, 2, 10 * SECOND_NS);
            model.shown_by(seconds * SECOND_NS);
            model.close(3)
        };
        expire_at(12).unwrap();
        assert_violation(expire_at(11), "lease 5 lost its keys before");
    }

    #[test]
    fn a_lease_that_is_gone_early_is_detected_unless_a_clock_has_jumped_since() {
        let mut model = with_deleted_key();
        model.clock_jumped(9 * SECOND_NS);
        model.extended(5, 2, 2, 10 * SECOND_NS);
        let term = model.longest_term(5);
        model.check_gone(5, term, 12 * SECOND_NS).unwrap();
        assert_violation(model.check_gone(5, term, 11 * SECOND_NS), "1000 ms before");
        model.clock_jumped(11 * SECOND_NS);
        model.check_gone(5, term, 11 * SECOND_NS).unwrap();
    }
}
