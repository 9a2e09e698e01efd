//! A lock has one holder, and an election one winner. The holder's key stays for as long as its
//! lease does, until the client gives it up.

use bytes::Bytes;
use engine::event::Event;
use engine::keys::KeyRange;
use engine::request::origin::Warrant;
use engine::request::{DeleteRequest, PutRequest};

use crate::sim::model::{Hold, Model};
use crate::sim::workload::Request;

pub fn queue_key(name: &str, lease: i64) -> Bytes {
    format!("{name}/{lease:x}").into()
}

impl Model {
    /// From now on, members may write and delete the lease's key in the queue `name`.
    pub fn enqueue(&mut self, name: &str, lease: i64) {
        self.queued.insert(queue_key(name, lease), lease);
    }

    pub fn acquired(
        &mut self,
        name: &'static str,
        lease: i64,
        won_at: i64,
        now_ns: u64,
    ) -> Result<(), String> {
        self.told(won_at);
        let is_rival = |it: &&Hold| {
            it.name == name && it.released_at.is_none() && self.is_assured(it.lease, now_ns)
        };
        if let Some(rival) = self.holds.iter().find(is_rival)
            && self.is_assured(lease, now_ns)
        {
            return Err(format!(
                "lease {lease} has won at {won_at} beside {rival:?}"
            ));
        }
        self.holds.push(Hold {
            name,
            lease,
            won_at,
            released_at: None,
        });
        Ok(())
    }

    /// Call it before the request that gives the lock up.
    pub fn released(&mut self, lease: i64, now_ns: u64) {
        if !self.is_assured(lease, now_ns) {
            self.holds.retain(|it| it.lease != lease);
        } else if let Some(hold) = self.holds.iter_mut().find(|it| it.lease == lease) {
            hold.released_at = Some(self.promise);
        }
    }

    /// The request that a member has made for a waiter, if `events` are of such a one.
    pub(super) fn queue_change(&self, events: &[Event]) -> Option<Request> {
        let [Event { kv, delete, .. }] = events else {
            return None;
        };
        let lease = *self.queued.get(&kv.key)?;
        let key = kv.key.clone();
        Some(if *delete {
            Request::Delete(DeleteRequest {
                range: KeyRange::One(key),
                prev_kv: false,
                warrant: Warrant::default(),
            })
        } else {
            Request::Put(PutRequest {
                key,
                value: kv.value.clone(),
                lease,
                ..PutRequest::default()
            })
        })
    }

    pub(super) fn check_holds(&mut self) -> Result<(), String> {
        for hold in std::mem::take(&mut self.holds) {
            let key = queue_key(hold.name, hold.lease);
            let created = |revision| Some(self.state_at(revision).get(&key)?.create_revision);
            let first = created(hold.won_at);
            if first.is_none() || first != created(hold.released_at.unwrap_or(hold.won_at)) {
                return Err(format!("{hold:?} has lost its key"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held() -> Model {
        let mut model = Model::new();
        for id in [1, 2] {
            model.begin(&Request::Grant { id, ttl_s: 5000 });
        }
        assert_eq!(model.acquired("lock", 1, 1, 0), Ok(()));
        model
    }

    #[test]
    fn second_holder_is_rejected_until_the_first_lets_go() {
        let mut model = held();
        assert!(model.acquired("lock", 2, 1, 0).is_err());
        model.released(1, 0);
        assert_eq!(model.acquired("lock", 2, 1, 0), Ok(()));
    }

    #[test]
    fn holder_without_a_key_is_rejected() {
        assert!(held().check_holds().is_err());
    }
}
