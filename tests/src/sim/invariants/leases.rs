//! A granted lease exists until it is revoked or expires, it ends together with its keys and never
//! returns, and each has exactly the keys that were attached to it.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::event::KeyValue;

use crate::sim::model::Model;

impl Model {
    /// Compares the node's leases and their attached keys with the recorded responses.
    pub fn check_leases(&mut self, found: &BTreeMap<i64, Vec<Bytes>>) -> Result<(), String> {
        for (id, lease) in &self.leases {
            let is_there = found.contains_key(id);
            let may_go = lease.may_be_gone || lease.may_expire();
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
    use crate::sim::invariants::examples::{assert_violation, with_deleted_key};
    use crate::sim::workload::Request;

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
    fn lost_and_resurrected_leases_are_detected() {
        let mut model = Model::new();
        let grant = Request::Grant {
            id: 5,
            ttl_s: 100_000,
        };
        let number = model.begin(&grant);
        model.granted(number, 5).unwrap();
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
