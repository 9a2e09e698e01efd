//! Reclaims what a compaction has freed: sweeps a shard's index, and then has page files rewritten.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::channel::oneshot;

use super::garbage::Collector;
use crate::env::signal::Notify;
use crate::error::{Class, Error};
use crate::limits::STEP_KEYS;
use crate::mvcc::PageSlot;
use crate::node::cores::context::counts::{self, Sample};
use crate::node::shard::data::ShardData;

/// The keys of one step. Removing one takes several times as long as visiting it.
const SWEEP_KEYS: usize = STEP_KEYS / 4;

pub(crate) struct Reclaimer {
    data: Rc<ShardData>,
    wanted: Notify,
    sweep_wanted: Cell<bool>,
    rewrite_wanted: Cell<bool>,
    /// When the running sweep took its first step.
    sweep_began_ns: Cell<Option<u64>>,
    /// The index is being written, which suspends sweeping as an open dump does.
    is_saving: Cell<bool>,
    has_dumps: Cell<bool>,
    /// A compaction has come before the garbage of the last was gone.
    is_late: Cell<bool>,
    compact_waiters: RefCell<Vec<oneshot::Sender<()>>>,
    defragment_waiters: RefCell<Vec<oneshot::Sender<Result<(), Error>>>>,
}

impl Reclaimer {
    pub fn new(data: &Rc<ShardData>) -> Self {
        Self {
            data: data.clone(),
            wanted: Notify::default(),
            sweep_wanted: Cell::new(false),
            rewrite_wanted: Cell::new(false),
            sweep_began_ns: Cell::new(None),
            is_saving: Cell::new(false),
            has_dumps: Cell::new(false),
            is_late: Cell::new(false),
            compact_waiters: RefCell::default(),
            defragment_waiters: RefCell::default(),
        }
    }

    /// The shard's task for this. Returns if the disk fails.
    pub async fn run(self: Rc<Self>) {
        loop {
            let sweeps = self.sweep_wanted.get() && !self.has_dumps.get();
            if sweeps && !self.is_saving.get() {
                self.sweep_step();
            } else if sweeps || !self.rewrite_wanted.get() {
                self.wanted.notified().await;
                continue;
            } else {
                let (is_asked, is_urgent) = (|| self.is_defragmenting(), || self.is_urgent());
                let collector = Collector(&self.data);
                match collector.step(is_asked, is_urgent).await {
                    Ok(true) => {}
                    Ok(false) => self.rewrite_ended(&Ok(())),
                    Err(error) if error.class() == Class::Fatal => return self.data.fail(&error),
                    Err(_) => self.rewrite_ended(&Err(Error::NoSpace)),
                }
            }
            self.data.context.pace(self.is_urgent()).await;
        }
    }

    /// Starts removing the history below `revision`. With `wait`, returns only once the sweep has
    /// finished.
    ///
    /// # Errors
    /// The node stopped.
    pub async fn compact(&self, revision: i64, wait: bool) -> Result<(), Error> {
        let is_busy = self.sweep_wanted.replace(true) || self.rewrite_wanted.get();
        if is_busy && revision > self.data.store.borrow().index.compacted() {
            self.is_late.set(true);
        }
        self.data.store.borrow_mut().index.compact_begin(revision);
        self.wake();
        if !wait {
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        self.compact_waiters.borrow_mut().push(sender);
        receiver.await.map_err(|_| Error::Stopped)
    }

    /// Rewrites fragmented page files now. The next checkpoint frees the space.
    ///
    /// # Errors
    /// The disk has no space for the rewrite, or the node stopped.
    pub async fn defragment(&self) -> Result<(), Error> {
        let (sender, receiver) = oneshot::channel();
        self.defragment_waiters.borrow_mut().push(sender);
        self.rewrite_wanted.set(true);
        self.wake();
        receiver.await.map_err(|_| Error::Stopped)?
    }

    fn is_defragmenting(&self) -> bool {
        !self.defragment_waiters.borrow().is_empty()
    }

    /// Records that the writing of the index begins or has ended.
    pub fn set_saving(&self, is_saving: bool) {
        assert_ne!(
            self.is_saving.replace(is_saving),
            is_saving,
            "checkpoints overlap"
        );
        self.wake();
    }

    /// Records whether any dump is open.
    pub fn set_has_dumps(&self, has_dumps: bool) {
        self.has_dumps.set(has_dumps);
        self.wake();
    }

    fn wake(&self) {
        self.wanted.notify();
    }

    /// Whether somebody waits for background work, or it has fallen behind.
    pub fn is_urgent(&self) -> bool {
        let space = &self.data.context.space;
        let is_awaited = !self.compact_waiters.borrow().is_empty()
            || self.is_defragmenting()
            || self.data.has_backpressure();
        let is_short = space.is_near_quota()
            || space.reserve_shortfall() > 0
            || space.is_full()
            || self.data.context.index_memory.has_reached(80);
        is_awaited || is_short || self.is_late.get()
    }

    fn sweep_step(&self) {
        let (counts, clock) = (&self.data.context.counts, &*self.data.context.clock);
        let step_ns = clock.now_ns();
        let sweep_ns = self.sweep_began_ns.get().unwrap_or(step_ns);
        let mut dropped: Vec<PageSlot> = Vec::new();
        let done = {
            let mut store = self.data.store.borrow_mut();
            let before = store.index.stats().versions;
            let done = store.index.compact_step(SWEEP_KEYS, &mut dropped);
            counts.time(Sample::IndexSweepStep, clock, step_ns);
            let gone = before.saturating_sub(store.index.stats().versions);
            counts::add(&counts.compacted, gone);
            dropped.iter().for_each(|slot| store.pages.dead(slot));
            done
        };
        counts.time(Sample::SweepStep, clock, step_ns);
        self.sweep_began_ns.set((!done).then_some(sweep_ns));
        if done {
            counts.time(Sample::Sweep, clock, sweep_ns);
            self.sweep_wanted.set(false);
            self.rewrite_wanted.set(true);
            for waiter in self.compact_waiters.borrow_mut().drain(..) {
                let _ = waiter.send(());
            }
        }
        self.data.account();
    }

    fn rewrite_ended(&self, how: &Result<(), Error>) {
        self.rewrite_wanted.set(false);
        self.is_late.set(false);
        for waiter in self.defragment_waiters.borrow_mut().drain(..) {
            let _ = waiter.send(how.clone());
        }
    }
}
