//! Reclaims what a compaction has freed: sweeps a shard's index, and then has page files rewritten.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::channel::oneshot;

use super::garbage::Collector;
use crate::env::Env;
use crate::env::signal::Notify;
use crate::error::{Class, Error};
use crate::limits::STEP_KEYS;
use crate::mvcc::PageSlot;
use crate::node::counts::{self, Sample};
use crate::node::shard::Shard;

#[derive(Default)]
pub(crate) struct Reclaimer {
    wanted: Notify,
    sweep_wanted: Cell<bool>,
    rewrite_wanted: Cell<bool>,
    /// When the running sweep took its first step.
    sweep_began_ns: Cell<Option<u64>>,
    /// The index is being written, which suspends sweeping as an open dump does.
    is_saving: Cell<bool>,
    /// A compaction has come before the garbage of the last was gone.
    is_late: Cell<bool>,
    compact_waiters: RefCell<Vec<oneshot::Sender<()>>>,
    defragment_waiters: RefCell<Vec<oneshot::Sender<Result<(), Error>>>>,
}

impl Reclaimer {
    /// The shard's task for this. Returns if the disk fails.
    pub async fn run<E: Env>(shard: Rc<Shard<E>>) {
        let this = &shard.upkeep.reclaimer;
        loop {
            let mut pacer = shard.context.background.pacer();
            let sweeps = this.sweep_wanted.get() && shard.upkeep.dumps.borrow().is_empty();
            if sweeps && !this.is_saving.get() {
                this.sweep_step(&shard);
            } else if sweeps || !this.rewrite_wanted.get() {
                this.wanted.notified().await;
                continue;
            } else {
                match Collector(&shard).step(&mut pacer).await {
                    Ok(true) => {}
                    Ok(false) => this.rewrite_ended(&Ok(())),
                    Err(error) if error.class() == Class::Fatal => return shard.fail(&error),
                    Err(_) => this.rewrite_ended(&Err(Error::NoSpace)),
                }
            }
            pacer.rest::<E>(this.is_urgent(&shard)).await;
        }
    }

    /// Starts removing the history below `revision`. With `wait`, returns only once the sweep has
    /// finished.
    ///
    /// # Errors
    /// The node stopped.
    pub async fn compact<E: Env>(
        &self,
        shard: &Shard<E>,
        revision: i64,
        wait: bool,
    ) -> Result<(), Error> {
        let is_busy = self.sweep_wanted.replace(true) || self.rewrite_wanted.get();
        if is_busy && revision > shard.store.borrow().index.compacted() {
            self.is_late.set(true);
        }
        shard.store.borrow_mut().index.compact_begin(revision);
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

    pub fn is_defragmenting(&self) -> bool {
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

    pub fn wake(&self) {
        self.wanted.notify();
    }

    /// Whether somebody waits for background work, or it has fallen behind.
    pub fn is_urgent<E: Env>(&self, shard: &Shard<E>) -> bool {
        let space = &shard.context.space;
        let is_awaited = !self.compact_waiters.borrow().is_empty()
            || self.is_defragmenting()
            || shard.upkeep.has_backpressure();
        let is_short = space.is_near_quota()
            || space.reserve_shortfall() > 0
            || space.is_full()
            || shard.context.index_memory.has_reached(80);
        is_awaited || is_short || self.is_late.get()
    }

    fn sweep_step<E: Env>(&self, shard: &Shard<E>) {
        let (counts, clock) = (&shard.context.counts, &*shard.context.clock);
        let step_ns = clock.now_ns();
        let sweep_ns = self.sweep_began_ns.get().unwrap_or(step_ns);
        let mut dropped: Vec<PageSlot> = Vec::new();
        let done = {
            let mut store = shard.store.borrow_mut();
            let before = store.index.stats().versions;
            let done = store.index.compact_step(STEP_KEYS, &mut dropped);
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
        shard.account();
    }

    fn rewrite_ended(&self, how: &Result<(), Error>) {
        self.rewrite_wanted.set(false);
        self.is_late.set(false);
        for waiter in self.defragment_waiters.borrow_mut().drain(..) {
            let _ = waiter.send(how.clone());
        }
    }
}
