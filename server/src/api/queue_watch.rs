//! Per-core cache of the lock and election queues that have waiters. One watch per queue keeps its
//! keys up to date, however many calls wait. Deleting a key costs one tree operation and wakes the
//! next waiter, instead of a scan of the whole queue.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use bytes::Bytes;
use engine::error::Error;
use engine::event::Event;
use engine::node::request::RangeRequest;
use futures::channel::oneshot;

use super::queue::{self, Changes, QueueKey};
use crate::Core;

/// Queues with more keys than this are not cached.
const KEYS_MAX: usize = 32_768;

/// Maximum number of cached keys per core.
const ALL_KEYS_MAX: usize = 8 * KEYS_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    AtOnce,
    Waited,
}

#[derive(Clone, Debug)]
enum Ended {
    TooLong,
    Failed(Error),
}

type Waiter = oneshot::Sender<Result<Turn, Ended>>;

pub(super) struct QueueWatches {
    core: Rc<Core>,
    queues: RefCell<HashMap<Bytes, Rc<RefCell<QueueWatch>>>>,
    /// Total number of cached keys.
    keys: Cell<usize>,
}

impl QueueWatches {
    pub(super) fn new(core: Rc<Core>) -> Rc<Self> {
        Rc::new(Self {
            core,
            queues: RefCell::default(),
            keys: Cell::new(0),
        })
    }

    /// Waits until `place` is at the front of the queue `name`.
    pub(super) async fn turn(
        self: &Rc<Self>,
        name: &Bytes,
        place: &QueueKey,
    ) -> Result<Turn, Error> {
        let (tell, told) = oneshot::channel();
        let known = self.queues.borrow().get(name).cloned();
        match known {
            Some(queue) => queue.borrow_mut().join(place.created, tell),
            None => {
                let queue = Rc::new(RefCell::new(QueueWatch::default()));
                queue.borrow_mut().join(place.created, tell);
                self.queues.borrow_mut().insert(name.clone(), queue.clone());
                let (queues, name) = (self.clone(), name.clone());
                self.core
                    .spawn(async move { queues.run(name, queue).await });
            }
        }
        match told.await {
            Ok(Ok(turn)) => Ok(turn),
            Ok(Err(Ended::Failed(error))) => Err(error),
            Ok(Err(Ended::TooLong)) => {
                queue::turn(&self.core, name, place).await?;
                Ok(Turn::Waited)
            }
            Err(_) => Err(Error::Stopped),
        }
    }

    async fn run(self: Rc<Self>, name: Bytes, queue: Rc<RefCell<QueueWatch>>) {
        let mut counted = 0;
        let ended = self.keep_up(&name, &queue, &mut counted).await.err();
        self.keys.set(self.keys.get() - counted);
        self.queues.borrow_mut().remove(&name);
        if let Some(ended) = ended {
            queue.borrow_mut().end(&ended);
        }
    }

    async fn keep_up(
        &self,
        name: &Bytes,
        queue: &RefCell<QueueWatch>,
        counted: &mut usize,
    ) -> Result<(), Ended> {
        loop {
            let start = self.load(name, queue).await? + 1;
            self.count(queue, counted)?;
            if queue.borrow().waiting.is_empty() {
                return Ok(());
            }
            let opened = Changes::open(&self.core, 0, queue::all(name), start).await;
            let mut changes = opened.map_err(Ended::Failed)?;
            // If compaction cancels the watch, reload the queue.
            while let Some((_, events)) = changes.next().await.map_err(Ended::Failed)? {
                queue.borrow_mut().take(&events);
                self.count(queue, counted)?;
                if queue.borrow().waiting.is_empty() {
                    return Ok(());
                }
            }
        }
    }

    /// Loads the queue's keys and returns the revision they were read at.
    async fn load(&self, name: &Bytes, queue: &RefCell<QueueWatch>) -> Result<i64, Ended> {
        let all = RangeRequest {
            keys_only: true,
            limit: KEYS_MAX as i64,
            ..RangeRequest::all(queue::all(name))
        };
        let reply = self.core.reads.range(&all).await.map_err(Ended::Failed)?;
        if reply.more {
            return Err(Ended::TooLong);
        }
        let pairs = queue::pairs(&reply).map_err(Ended::Failed)?;
        let keys = pairs.into_iter().map(|kv| (kv.key, kv.create_revision));
        queue.borrow_mut().begin(reply.revision, keys);
        Ok(reply.revision)
    }

    fn count(&self, queue: &RefCell<QueueWatch>, counted: &mut usize) -> Result<(), Ended> {
        let now = queue.borrow().keys.len();
        self.keys.set(self.keys.get() - *counted + now);
        *counted = now;
        match now > KEYS_MAX || self.keys.get() > ALL_KEYS_MAX {
            true => Err(Ended::TooLong),
            false => Ok(()),
        }
    }
}

#[derive(Default)]
struct QueueWatch {
    keys: HashMap<Bytes, i64>,
    /// Number of keys per create revision.
    order: BTreeMap<i64, usize>,
    /// The revision that the cache reflects, or 0 before the first load.
    through: i64,
    /// Waiters by the create revision of their key.
    waiting: BTreeMap<i64, Vec<Waiter>>,
}

impl QueueWatch {
    fn join(&mut self, created: i64, tell: Waiter) {
        self.waiting.entry(created).or_default().push(tell);
        self.admit();
    }

    fn begin(&mut self, through: i64, keys: impl Iterator<Item = (Bytes, i64)>) {
        self.keys.clear();
        self.order.clear();
        keys.for_each(|(key, created)| self.enter(key, created));
        self.through = through;
        self.admit();
    }

    /// Applies watch events, which must cover whole revisions.
    fn take(&mut self, events: &[Event]) {
        for event in events {
            let revision = event.revision.main;
            if revision > self.through && self.through > 0 {
                self.admit();
            }
            self.through = revision;
            let kv = &event.kv;
            if event.delete {
                self.leave(&kv.key);
            } else if kv.create_revision == kv.mod_revision {
                self.leave(&kv.key);
                self.enter(Bytes::copy_from_slice(&kv.key), kv.create_revision);
            }
        }
        self.admit();
    }

    fn enter(&mut self, key: Bytes, created: i64) {
        self.keys.insert(key, created);
        *self.order.entry(created).or_default() += 1;
    }

    fn leave(&mut self, key: &Bytes) {
        let Some(created) = self.keys.remove(key) else {
            return;
        };
        if let Some(count) = self.order.get_mut(&created) {
            *count -= 1;
            if *count == 0 {
                self.order.remove(&created);
            }
        }
        // A cancelled waiter deletes its key, so drop cancelled waiters here.
        if let Some(tellers) = self.waiting.get_mut(&created) {
            tellers.retain(|tell| !tell.is_canceled());
            if tellers.is_empty() {
                self.waiting.remove(&created);
            }
        }
    }

    /// Wakes the waiters that have reached the front.
    fn admit(&mut self) {
        let first = self.order.keys().next().copied().unwrap_or(i64::MAX);
        while let Some(next) = self.waiting.first_entry()
            && *next.key() <= first.min(self.through)
        {
            let turn = match *next.key() == self.through {
                true => Turn::AtOnce,
                false => Turn::Waited,
            };
            for tell in next.remove() {
                let _ = tell.send(Ok(turn));
            }
        }
    }

    fn end(&mut self, why: &Ended) {
        for tell in std::mem::take(&mut self.waiting).into_values().flatten() {
            let _ = tell.send(Err(why.clone()));
        }
    }
}

#[cfg(test)]
mod tests;
