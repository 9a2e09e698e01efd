//! A granted lease exists until it is revoked or expires, its keys never expire early, it ends
//! together with them and never returns, and each has exactly the keys that were attached to it.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::event::KeyValue;

use crate::sim::model::{Lease, Model};

impl Model {
    /// Records a grant or renewal for `ttl_s`, sent at `sent_ns` and answered at `revision`.
    pub fn extended(&mut self, id: i64, ttl_s: i64, revision: i64, sent_ns: u64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            let until_ns = sent_ns + ttl_s as u64 * 1_000_000_000;
            lease.terms.push((revision, until_ns));
            if ttl_s > 0 {
                lease.alive_at = lease.alive_at.max(revision);
            }
        }
    }

    /// Records that the observer has seen what it has by `now_ns`.
    pub fn shown_by(&mut self, now_ns: u64) {
        self.shown_at.entry(self.shown_through).or_insert(now_ns);
    }

    /// Stops checking when leases expire.
    pub fn clock_jumped(&mut self) {
        self.has_clock_jumped = true;
    }

    /// Whether `revision` may be the one that revoked or expired `lease`.
    pub(super) fn may_end(&self, lease: &Lease, revision: i64) -> bool {
        let shown = self.shown_at.range(revision..).next();
        let is_early = |(at, until_ns): &(i64, u64)| {
            *at < revision && shown.is_some_and(|(_, shown_ns)| shown_ns < until_ns)
        };
        let is_due = self.has_clock_jumped || !lease.terms.iter().any(is_early);
        lease.may_be_gone || (lease.ttl_s < 1000 && is_due)
    }

    /// Compares the node's leases and their attached keys with the recorded responses.
    pub fn check_leases(&mut self, found: &BTreeMap<i64, Vec<Bytes>>) -> Result<(), String> {
        for (id, lease) in &self.leases {
            let is_there = found.contains_key(id);
            let may_go = lease.may_be_gone || lease.ttl_s < 1000;
            if lease.granted && !may_go && !is_there {
                return Err(format!("lease {id} was granted and is lost"));
            }
            if lease.revoked && is_there {
                return Err(format!("lease {id} was revoked and is there"));
            }
            if let Some(end) = lease.ended_at
                && (is_there || lease.alive_at >= end)
            {
                return Err(format!("lease {id} outlives its keys, deleted at {end}"));
            }
        }
        for (id, keys) in found {
            if !self.leases.contains_key(id) {
                return Err(format!("nobody granted lease {id}"));
            }
            let of_lease = |kv: &&KeyValue| kv.lease == *id;
            let want: Vec<Bytes> = self
                .state
                .values()
                .filter(of_lease)
                .map(|kv| kv.key.clone())
                .collect();
            if *keys != want {
                return Err(format!("lease {id} has the keys {keys:?}, not {want:?}"));
            }
        }
        for kv in self.state.values() {
            if kv.lease != 0 && !found.contains_key(&kv.lease) {
                return Err(format!(
                    "{:?} hangs on lease {}, which is not",
                    kv.key, kv.lease
                ));
            }
        }
        for (id, lease) in &mut self.leases {
            // Resolve unacknowledged grants and revokes from the node's state.
            lease.granted |= found.contains_key(id);
            lease.revoked |= !found.contains_key(id);
            lease.may_be_gone = lease.revoked;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::{assert_violation, created, put};
    use crate::sim::workload::Request;

    /// Lease 5 of two seconds gets a key at revision 2, which is deleted at 3.
    fn with_deleted_key() -> Model {
        let mut model = Model::new();
        let number = model.begin(&Request::Grant { id: 5, ttl_s: 2 });
        model.granted(number, 5);
        let mut attached = put("a", "1");
        attached.lease = 5;
        model.begin(&Request::Put(attached));
        let mut event = created("a", "1", 2, 0);
        event.kv.lease = 5;
        model.show(&[event]).unwrap();
        let mut event = created("a", "", 3, 0);
        (event.delete, event.kv.create_revision, event.kv.version) = (true, 0, 0);
        model.show(&[event]).unwrap();
        model
    }

    #[test]
    fn a_lease_that_outlives_its_keys_is_detected() {
        let mut model = with_deleted_key();
        model.close(3).unwrap();
        let there = BTreeMap::from([(5, Vec::new())]);
        assert_violation(model.check_leases(&there), "outlives its keys");
        model.check_leases(&BTreeMap::new()).unwrap();
        model.extended(5, 2, 3, 0);
        assert_violation(model.check_leases(&BTreeMap::new()), "outlives its keys");
    }

    #[test]
    fn keys_that_expire_before_the_renewed_deadline_are_detected() {
        const SECOND_NS: u64 = 1_000_000_000;
        let expire_at = |seconds| {
            let mut model = with_deleted_key();
            model.extended(5, 2, 2, 10 * SECOND_NS);
            model.shown_by(seconds * SECOND_NS);
            model.close(3)
        };
        expire_at(12).unwrap();
        assert_violation(expire_at(11), "nobody asked");
    }

    #[test]
    fn lost_and_resurrected_leases_are_detected() {
        let mut model = Model::new();
        let grant = Request::Grant {
            id: 5,
            ttl_s: 100_000,
        };
        let number = model.begin(&grant);
        model.granted(number, 5);
        assert_violation(model.check_leases(&BTreeMap::new()), "is lost");
        let there = BTreeMap::from([(5, Vec::new())]);
        model.check_leases(&there).unwrap();
        let number = model.begin(&Request::Revoke(5));
        model.revoked(number, 5, 1);
        assert_violation(model.check_leases(&there), "was revoked and is there");
        let other = BTreeMap::from([(6, Vec::new())]);
        assert_violation(model.check_leases(&other), "nobody granted");
    }
}
