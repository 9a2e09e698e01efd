//! Model checks beyond the write history: read-only responses, watchers and leases.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::event::{Event, KeyValue, Previous};

use super::{Model, ReadResult, Watched};
use crate::sim::exec::{self, Exec};

impl Model {
    pub(super) fn check_read(&self, revision: i64, look: &ReadResult) -> Result<(), String> {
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

    /// Checks that the watcher got every event in its range since its start, once and in order.
    pub fn check_watched(&self, watched: &Watched) -> Result<(), String> {
        let want = self.events(&watched.range, watched.start, watched.through);
        let who = || format!("a watcher of {:?} from {}", watched.range, watched.start);
        for (got, want) in watched.events.iter().zip(&want) {
            if got.revision != want.revision || got.kv != want.kv || got.delete != want.delete {
                return Err(format!(
                    "{}: {:?}, not {:?}",
                    who(),
                    got.revision,
                    want.revision
                ));
            }
            if watched.prev_kv {
                self.check_previous(got)
                    .map_err(|error| format!("{}: {error}", who()))?;
            }
        }
        if watched.events.len() != want.len() {
            let (got, want, last) = (watched.events.len(), want.len(), watched.through);
            return Err(format!(
                "{}: {got} events through {last}, not {want}",
                who()
            ));
        }
        Ok(())
    }

    fn check_previous(&self, event: &Event) -> Result<(), String> {
        let before = self.versions.get(&event.kv.key).and_then(|versions| {
            let at = versions.partition_point(|(at, _)| *at < event.revision.main);
            versions[..at].last().cloned()
        });
        let compacted = before.as_ref().is_some_and(|(at, _)| *at < self.compacting);
        let want = before.and_then(|(_, kv)| kv);
        match (&event.prev, want) {
            (Previous::Known(got), Some(want)) if **got == want => Ok(()),
            (Previous::Absent, None) => Ok(()),
            // A put that creates its key has no previous value, so the engine skips the lookup.
            (Previous::Unknown, None) if event.kv.version == 1 => Ok(()),
            (Previous::Absent, Some(_)) if compacted => Ok(()),
            (got, want) => Err(format!("{:?}: prev {got:?}, not {want:?}", event.revision)),
        }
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
