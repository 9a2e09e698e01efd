//! Per-core cache of the lock and election queues that have waiters. One watch per queue keeps its
//! keys up to date, however many calls wait. Deleting a key costs one tree operation and wakes the
//! next waiter, instead of a scan of the whole queue.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use engine::env::activity::Activity;
use engine::env::signal::Signal;
use engine::env::task::spawn_as;
use engine::error::Error;
use engine::event::Event;
use engine::request::RangeRequest;
use futures::channel::oneshot;
use futures::future::select;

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

/// A call that waits for its turn. It stops waiting when dropped, whatever becomes of its key.
struct Waiting {
    queue: Rc<RefCell<QueueWatch>>,
    created: i64,
    told: oneshot::Receiver<Result<Turn, Ended>>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.told.close();
        self.queue.borrow_mut().drop_cancelled(self.created);
    }
}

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

    /// Waits until `place` is at the front of the queue `name`, which it joined at `revision`.
    pub(super) async fn turn(
        self: &Rc<Self>,
        name: &Bytes,
        place: &QueueKey,
        revision: i64,
    ) -> Result<Turn, Error> {
        let (tell, told) = oneshot::channel();
        let known = self.queues.borrow().get(name).cloned();
        let queue = known.clone().unwrap_or_default();
        queue.borrow_mut().join(place.created, tell);
        if known.is_none() {
            self.queues.borrow_mut().insert(name.clone(), queue.clone());
            spawn_as(
                Activity::Request,
                self.clone().run(name.clone(), queue.clone(), revision),
            );
        }
        let created = place.created;
        let mut waiting = Waiting {
            queue,
            created,
            told,
        };
        let told = (&mut waiting.told).await;
        drop(waiting);
        match told {
            Ok(Ok(turn)) => Ok(turn),
            Ok(Err(Ended::Failed(error))) => Err(error),
            Ok(Err(Ended::TooLong)) => {
                queue::turn(&self.core, name, place).await?;
                Ok(Turn::Waited)
            }
            Err(_) => Err(Error::Stopped),
        }
    }

    async fn run(self: Rc<Self>, name: Bytes, queue: Rc<RefCell<QueueWatch>>, revision: i64) {
        let mut counted = 0;
        let deserted = queue.borrow().deserted.clone();
        let deserted = deserted.until(|| queue.borrow().waiting.is_empty().then_some(Ok(())));
        let kept_up = self.keep_up(&name, &queue, revision, &mut counted);
        let ended = select(pin!(kept_up), pin!(deserted))
            .await
            .factor_first()
            .0
            .err();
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
        mut revision: i64,
        counted: &mut usize,
    ) -> Result<(), Ended> {
        loop {
            let start = self
                .load(name, queue, std::mem::take(&mut revision))
                .await?
                + 1;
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
            }
        }
    }

    /// Loads the queue's keys and returns the revision they were read at: `revision`, which needs
    /// no other member, or the latest if that is 0 or not available here.
    async fn load(
        &self,
        name: &Bytes,
        queue: &RefCell<QueueWatch>,
        revision: i64,
    ) -> Result<i64, Ended> {
        let at = |revision| RangeRequest {
            revision,
            serializable: revision != 0,
            keys_only: true,
            limit: KEYS_MAX as i64,
            ..RangeRequest::all(queue::all(name))
        };
        let (reply, revision) = match self.core.reads.range(&at(revision)).await {
            Err(Error::Compacted | Error::FutureRevision) => {
                (self.core.reads.range(&at(0)).await, 0)
            }
            reply => (reply, revision),
        };
        let reply = reply.map_err(Ended::Failed)?;
        let revision = if revision == 0 {
            reply.revision
        } else {
            revision
        };
        if reply.more {
            return Err(Ended::TooLong);
        }
        let pairs = queue::pairs(&reply).map_err(Ended::Failed)?;
        let keys = pairs.into_iter().map(|kv| (kv.key, kv.create_revision));
        queue.borrow_mut().begin(revision, keys);
        Ok(revision)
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
    /// Signaled when the last waiter has given up.
    deserted: Rc<Signal>,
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
    }

    fn drop_cancelled(&mut self, created: i64) {
        if let Some(tellers) = self.waiting.get_mut(&created) {
            tellers.retain(|tell| !tell.is_canceled());
            if tellers.is_empty() {
                self.waiting.remove(&created);
            }
        }
        if self.waiting.is_empty() {
            self.deserted.notify();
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
