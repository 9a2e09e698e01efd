//! Brings committed events to the cores that watch their keys, before their revision can settle. A
//! core that sees a revision settled therefore finds all its events in its inbox.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use super::batch::EventBatch;
use super::ranges::{RangeSlot, Ranges};
use crate::ids::CoreId;
use crate::keys::KeyRange;

/// The events of one revision on one shard. All receivers share them, and their encoding.
pub type Part = Arc<EventBatch>;

/// One per node, shared by all cores.
#[derive(Debug)]
pub struct Router {
    /// Its watchers are cores.
    watched: RwLock<Ranges>,
    cores: Box<[Queues]>,
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Queues {
    inbox: Mutex<VecDeque<Part>>,
    /// What this core has routed. Until it settles, a new watcher may need it.
    routed: Mutex<VecDeque<Part>>,
}

impl Router {
    pub fn new(cores: u16) -> Self {
        Self {
            watched: RwLock::default(),
            cores: (0..cores).map(|_| Queues::default()).collect(),
        }
    }

    /// Routes what core `from` has committed, and calls `wake` with each core whose inbox was
    /// empty.
    pub fn route(
        &self,
        from: CoreId,
        parts: impl Iterator<Item = Part>,
        mut wake: impl FnMut(CoreId),
    ) {
        let watched = self.watched.read().unwrap_or_else(PoisonError::into_inner);
        let (mut routed, mut receivers) = (lock(&self.of(from).routed), Vec::new());
        for mut part in parts {
            for event in part.events() {
                watched.holding(&event.kv.key, |slot| {
                    receivers.extend_from_slice(watched.watchers(slot))
                });
                receivers.sort_unstable();
                receivers.dedup();
            }
            if !receivers.is_empty() {
                part = part.detached();
            }
            for core in receivers.drain(..).map(|core| CoreId(core as u16)) {
                let mut inbox = lock(&self.of(core).inbox);
                inbox.push_back(part.clone());
                if inbox.len() == 1 {
                    wake(core);
                }
            }
            routed.push_back(part);
        }
    }

    /// Empties the inbox of `core`, in which a part may be twice.
    pub fn take(&self, core: CoreId, settled: i64) -> VecDeque<Part> {
        let mut routed = lock(&self.of(core).routed);
        while routed
            .pop_front_if(|part| part.revision() <= settled)
            .is_some()
        {}
        std::mem::take(&mut lock(&self.of(core).inbox))
    }

    /// Gives `core` the events in `range` of all revisions that are not settled on return.
    pub fn subscribe(&self, core: CoreId, range: &KeyRange) {
        let mut watched = self.watched.write().unwrap_or_else(PoisonError::into_inner);
        assert!(
            place_of(&watched, core, range).is_none(),
            "a core subscribes once"
        );
        watched.add(range, core.0.into());
        drop(watched);
        let is_wanted = |part: &&Part| part.events().iter().any(|it| range.contains(&it.kv.key));
        for sender in &self.cores {
            for part in lock(&sender.routed).iter().filter(is_wanted) {
                lock(&self.of(core).inbox).push_back(part.clone());
            }
        }
    }

    pub fn unsubscribe(&self, core: CoreId, range: &KeyRange) {
        let mut watched = self.watched.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(place) = place_of(&watched, core, range) {
            watched.remove(place);
        }
    }

    /// Forgets what was routed in an epoch that has ended. It is settled or void.
    pub fn end_epoch(&self) {
        self.cores.iter().for_each(|it| lock(&it.routed).clear());
    }

    fn of(&self, core: CoreId) -> &Queues {
        &self.cores[usize::from(core.0)]
    }
}

fn place_of(watched: &Ranges, core: CoreId, range: &KeyRange) -> Option<RangeSlot> {
    let slot = watched.find(range)?;
    let at = watched
        .watchers(slot)
        .iter()
        .position(|it| *it == u32::from(core.0))? as u32;
    Some(RangeSlot { slot, at })
}

fn lock<T>(queue: &Mutex<T>) -> MutexGuard<'_, T> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Event, KeyValue, Previous};
    use crate::ids::Revision;

    /// Routes a put from core 0, and returns the cores to wake.
    fn put(router: &Router, revision: i64, key: &'static str) -> Vec<u16> {
        let kv = KeyValue {
            key: key.into(),
            ..KeyValue::default()
        };
        let event = Event {
            revision: Revision::new(revision, 0),
            kv,
            delete: false,
            prev: Previous::Absent,
        };
        let (part, mut woken) = (Arc::new(EventBatch::new([event])), Vec::new());
        router.route(CoreId(0), [part].into_iter(), |core| woken.push(core.0));
        woken
    }

    #[test]
    fn event_goes_once_to_each_core_that_watches_its_key() {
        let (router, from_b) = (Router::new(4), KeyRange::From("b".into()));
        for (core, key) in [(1, "a"), (2, "b"), (3, "b")] {
            router.subscribe(CoreId(core), &KeyRange::One(key.into()));
        }
        router.subscribe(CoreId(3), &from_b);
        assert_eq!(put(&router, 2, "b"), [2, 3]);
        let taken = [1, 2, 3].map(|core| router.take(CoreId(core), 2));
        assert_eq!(taken.each_ref().map(VecDeque::len), [0, 1, 1]);
        assert!(Arc::ptr_eq(&taken[1][0], &taken[2][0]));
        router.unsubscribe(CoreId(3), &from_b);
        assert_eq!(put(&router, 3, "c"), [0; 0]);
    }

    #[test]
    fn late_subscriber_gets_what_is_neither_settled_nor_void() {
        let (router, range) = (Router::new(3), KeyRange::One("a".into()));
        for (revision, key) in (2..).zip(["a", "a", "b"]) {
            put(&router, revision, key);
        }
        router.take(CoreId(0), 2);
        router.subscribe(CoreId(1), &range);
        assert!(
            router
                .take(CoreId(1), 2)
                .iter()
                .map(|it| it.revision())
                .eq([3])
        );
        router.end_epoch();
        router.subscribe(CoreId(2), &range);
        assert!(router.take(CoreId(2), 2).is_empty());
    }

    #[test]
    fn watched_event_of_a_follower_keeps_no_log_entry_alive() {
        let entry = bytes::Bytes::from(b"keyvaluebefore and a flood".to_vec());
        let pair = |value| KeyValue {
            key: entry.slice(..3),
            value: entry.slice(value),
            version: 7,
            ..KeyValue::default()
        };
        let event = || Event {
            revision: Revision::new(2, 0),
            kv: pair(3..8),
            delete: false,
            prev: Previous::Known(pair(8..14).into()),
        };
        let (router, mut batch) = (Router::new(1), EventBatch::new([event()]));
        batch.is_borrowed = true;
        router.subscribe(CoreId(0), &KeyRange::One("key".into()));
        router.route(CoreId(0), [batch.into()].into_iter(), drop);
        let parts = router.take(CoreId(0), 1);
        assert_eq!(parts[0].events(), [event()]);
        assert!(entry.is_unique());
    }
}
