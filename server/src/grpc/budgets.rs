//! Memory budgets shared by a core's connections: for unread responses, responses being read from
//! the store, and incomplete messages. `conn` reports each connection's usage; `call` and `stream`
//! reserve before they start anything that may be large.
//!
//! Most responses are small and need no reservation. The size of a large one is unknown until it
//! has been read, so it reserves an estimate based on recent ones. It then counts as unread until
//! the client has received it. No large response starts while too much is unread, and if one is
//! waiting, stalled connections and streams lose their queued responses.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use engine::error::Error;
use engine::memory::{Charge, Purpose};

use super::limits::{
    FORMER_ESTIMATE_BYTES, LARGE_ESTIMATE_BYTES, LARGE_FIRST_ESTIMATE_BYTES, Limits,
    PROGRESS_BYTES, TINY_BYTES_MAX, VALUE_ESTIMATE_BYTES,
};
use super::meter::Meter;
use super::usage::{Holders, OpenCalls, Rank, Turn, Usage};

/// Minimum interval between scans for stalled clients.
const LOOK_EVERY_NS: u64 = 100_000_000;

/// The ledger learns of the used allowances in steps of this size, which spares most turns a write.
const ALLOWANCE_STEP_BYTES: usize = 256 << 10;

/// A connection of the core.
pub(super) trait BudgetUser: std::fmt::Debug {
    fn usage(&self) -> &Usage;
    /// Returns the wrapping total of the bytes that its socket has taken.
    fn written(&self) -> usize;
    /// Returns the queued bytes that the client has stopped reading.
    fn stalled(&self, now_ns: u64) -> usize;
    /// Returns the bytes of buffered messages and the connection's rank by that measure.
    fn held(&self) -> (usize, &Rank);
    /// Returns the next call that is eligible to start a large response.
    fn next_to_begin(&self) -> Option<u32>;
    /// Grants that call its permit. Returns false if there is no such call.
    fn grant(&self) -> bool;
    /// Makes the connection drop its stalled responses in its next turn.
    fn give_up(&self);
    fn touch(&self);
}

/// A core's shared budgets and their current usage.
#[derive(Debug)]
pub struct Shared {
    limits: Limits,
    unread: Cell<usize>,
    /// Bytes reserved for large responses being read from the store.
    reserved: Cell<usize>,
    pub(super) large: Estimate,
    /// Bytes reserved for single-value reads in progress.
    pub(super) values: Rc<Meter>,
    pub(super) value: Estimate,
    /// Size estimate for writes that return a value.
    pub(super) former: Estimate,
    /// Connections waiting to start a large response, ordered by how often their responses were
    /// evicted and then by arrival.
    queue: RefCell<BTreeMap<Turn, Weak<dyn BudgetUser>>>,
    links: RefCell<BTreeMap<u64, Weak<dyn BudgetUser>>>,
    next: Cell<u64>,
    looked: Cell<u64>,
    partial: Cell<usize>,
    pub(super) holders: Holders,
    pub(super) calls: OpenCalls,
    /// The part of `partial` held by connections marked for eviction.
    evicting_bytes: Cell<usize>,
    /// Bytes added to `partial` since the last scan by `mark_many_for_eviction`.
    added: Cell<usize>,
    given_up: Cell<u64>,
    /// The part of `unread` that lies within [`Limits::queued_bytes_max`] on each connection.
    allowances: Cell<usize>,
    charged: Charge,
    is_rationing: Cell<bool>,
}

/// Counts a response outside any gRPC connection as unread until dropped.
#[derive(Debug)]
pub struct UnreadGuard(Rc<Shared>, usize);

impl Drop for UnreadGuard {
    fn drop(&mut self) {
        self.0.unread.set(self.0.unread.get() - self.1);
        self.0.admit();
    }
}

/// A running estimate of response size that rises immediately and decays slowly.
#[derive(Debug)]
pub(super) struct Estimate {
    bytes: Cell<usize>,
    least: usize,
}

impl Estimate {
    fn new(first: usize, least: usize) -> Self {
        Self {
            bytes: Cell::new(first),
            least,
        }
    }

    pub fn get(&self) -> usize {
        self.bytes.get()
    }

    pub fn learn(&self, bytes: usize) {
        let before = self.bytes.get();
        let lower = before - before.saturating_sub(bytes) / 8;
        self.bytes.set(lower.max(bytes).max(self.least));
    }
}

impl Shared {
    pub fn new(limits: &Limits) -> Rc<Self> {
        Rc::new(Self {
            limits: limits.clone(),
            unread: Cell::new(0),
            reserved: Cell::new(0),
            large: Estimate::new(LARGE_FIRST_ESTIMATE_BYTES, LARGE_ESTIMATE_BYTES),
            values: Meter::new(limits.core_values_bytes_max, None),
            value: Estimate::new(VALUE_ESTIMATE_BYTES, VALUE_ESTIMATE_BYTES),
            former: Estimate::new(FORMER_ESTIMATE_BYTES, FORMER_ESTIMATE_BYTES),
            queue: RefCell::default(),
            links: RefCell::default(),
            next: Cell::new(0),
            looked: Cell::new(0),
            partial: Cell::new(0),
            holders: Holders::default(),
            calls: OpenCalls::new(limits.core_calls_max, limits.memory.clone()),
            evicting_bytes: Cell::new(0),
            added: Cell::new(0),
            given_up: Cell::new(0),
            allowances: Cell::new(0),
            charged: limits.memory.charge(Purpose::Allowances, 0),
            is_rationing: Cell::new(false),
        })
    }

    fn unread_max(&self) -> usize {
        self.limits
            .core_unread_bytes_max
            .min(self.limits.memory.spare_share())
    }

    fn reserved_max(&self) -> usize {
        self.limits
            .core_large_bytes_max
            .min(self.limits.memory.share() / 2)
    }

    fn partial_max(&self) -> usize {
        let share = self
            .limits
            .memory
            .share()
            .max(2 * self.limits.message_bytes_max);
        self.limits.core_partial_bytes_max.min(share)
    }

    pub fn unread(&self) -> usize {
        self.unread.get()
    }

    #[cfg(test)]
    pub fn reserved(&self) -> usize {
        self.reserved.get()
    }

    /// Returns the bytes of messages that are incomplete or not yet consumed by their calls.
    pub fn partial(&self) -> usize {
        self.partial.get()
    }

    pub fn given_up(&self) -> u64 {
        self.given_up.get()
    }

    /// Whether unread responses are over budget while other calls wait for that memory.
    pub fn is_contended(&self) -> bool {
        (self.has_queue() || self.limits.memory.balance(Purpose::Wanted) > 0)
            && self.unread.get() > self.unread_max()
    }

    /// Whether unread responses are far over budget, given that a connection now has `unread`
    /// bytes. It reports them only at the end of its turn.
    pub(super) fn is_far_over_with(&self, usage: &Usage, unread: usize) -> bool {
        self.is_far_over(self.unread.get() - usage.unread.get() + unread)
    }

    /// Whether unread responses take much of the memory that is left. What a connection may
    /// otherwise always queue does not apply then, since clients choose how many there are.
    pub(super) fn is_rationing(&self) -> bool {
        self.is_rationing.get()
    }

    /// Refuses even a connection's only response, once unread ones take more than they leave.
    pub(super) fn check_room(&self, bytes: usize) -> Result<(), Error> {
        if bytes > TINY_BYTES_MAX && self.allowances_exceed(2) {
            return Err(self
                .limits
                .memory
                .refuse(Error::NoMemoryFor("more unread responses")));
        }
        Ok(())
    }

    /// Whether the connections of all cores together use more of their allowances than so many
    /// `halves` of the memory that is left. As many connections alone never do.
    fn allowances_exceed(&self, halves: u64) -> bool {
        let memory = &self.limits.memory;
        let used = memory.balance(Purpose::Allowances);
        used > halves * self.limits.queued_bytes_max as u64 && used > halves * memory.room() / 2
    }

    /// Changes a connection's unread responses from `before` to `after` bytes.
    fn count_unread(&self, before: usize, after: usize) {
        self.unread.set(self.unread.get() - before + after);
        let allowance = self.limits.queued_bytes_max;
        let used = self.allowances.get() - before.min(allowance) + after.min(allowance);
        if self.allowances.replace(used) / ALLOWANCE_STEP_BYTES != used / ALLOWANCE_STEP_BYTES {
            self.charged
                .set((used - used % ALLOWANCE_STEP_BYTES) as u64);
        }
    }

    fn is_far_over(&self, unread: usize) -> bool {
        unread > 0 && unread > self.unread_max().saturating_mul(2)
    }

    /// Whether a connection whose streams have `streamed` bytes queued may add a large message
    /// that could as well be sent in parts.
    pub(super) fn has_plenty(&self, streamed: usize) -> bool {
        streamed <= self.unread_max() / 8 && self.unread.get() <= self.unread_max() / 2
    }

    /// Counts an HTTP/1 response of `bytes` as unread until the guard is dropped.
    pub fn track_unread(self: &Rc<Self>, bytes: usize) -> UnreadGuard {
        self.unread.set(self.unread.get() + bytes);
        UnreadGuard(self.clone(), bytes)
    }

    pub(super) fn number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    pub(super) fn add(&self, number: u64, link: Rc<dyn BudgetUser>) {
        let mut links = self.links.borrow_mut();
        links.insert(number, Rc::downgrade(&link));
    }

    fn connections(&self) -> Vec<Rc<dyn BudgetUser>> {
        let links = self.links.borrow();
        links.values().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn remove(&self, link: &dyn BudgetUser) {
        let usage = link.usage();
        self.links.borrow_mut().remove(&usage.number);
        self.leave(usage);
        self.take_eviction_mark(link);
        self.count_unread(usage.unread.get(), 0);
    }

    pub(super) fn has_large_budget(&self) -> bool {
        let reserved = self.reserved.get();
        let fits = reserved == 0 || reserved + self.large.get() <= self.reserved_max();
        let is_idle = reserved == 0 && self.unread.get() == 0;
        fits && (is_idle || self.unread.get() + reserved <= self.unread_max())
    }

    pub(super) fn has_queue(&self) -> bool {
        !self.queue.borrow().is_empty()
    }

    pub(super) fn set_aside(&self, bytes: usize) {
        self.reserved.set(self.reserved.get() + bytes);
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.reserved.set(self.reserved.get() - bytes);
    }

    /// Queues a connection for the large-response budget if it has an eligible call.
    pub(super) fn enter(&self, link: Rc<dyn BudgetUser>) {
        let usage = link.usage();
        if usage.turn.get().is_none() && link.next_to_begin().is_some() {
            let turn = (usage.losses.get(), self.number());
            usage.turn.set(Some(turn));
            let mut queue = self.queue.borrow_mut();
            queue.insert(turn, Rc::downgrade(&link));
        }
    }

    /// Dequeues a connection that has no more waiting calls.
    pub(super) fn leave(&self, usage: &Usage) {
        if let Some(turn) = usage.turn.take() {
            self.queue.borrow_mut().remove(&turn);
        }
    }

    /// Grants permits round-robin, one call per connection, while the budget allows.
    pub(super) fn admit(&self) {
        while self.has_large_budget() {
            let first = self.queue.borrow_mut().pop_first();
            let Some((_, link)) = first else { return };
            if let Some(link) = link.upgrade() {
                link.usage().turn.set(None);
                if link.grant() {
                    self.enter(link);
                }
            }
        }
    }

    pub(super) fn note_unread(&self, link: &dyn BudgetUser, unread: usize, now_ns: u64) {
        let usage = link.usage();
        let before = usage.unread.replace(unread);
        self.count_unread(before, unread);
        let taken = link.written();
        let moved = taken.wrapping_sub(usage.taken.get());
        if before == 0 || unread == 0 || moved >= PROGRESS_BYTES {
            usage.taken.set(taken);
            usage.since.set(now_ns);
        }
        if unread < before {
            self.admit();
        }
    }

    /// Evicts the responses of stalled clients if others need the memory or usage is far over
    /// budget.
    pub(crate) fn clear(&self, now_ns: u64) {
        let unread = self.unread.get();
        let is_rationing = unread > 0 && self.allowances_exceed(1);
        self.is_rationing.set(is_rationing);
        let is_far_over = is_rationing || self.is_far_over(unread);
        let looked = self.looked.get();
        if !(self.is_contended() || is_far_over) || now_ns.saturating_sub(looked) < LOOK_EVERY_NS {
            return;
        }
        self.looked.set(now_ns);
        let mut links = self.connections();
        links.retain(|link| link.usage().unread.get() > 0);
        links.sort_by_key(|link| link.usage().since.get());
        // Free a quarter of the budget, so that this does not run again for every response.
        let mut over = if is_rationing {
            unread
        } else {
            unread.saturating_sub(self.unread_max() / 4 * 3)
        };
        for link in links {
            let stalled = link.stalled(now_ns);
            if over > 0 && stalled > 0 {
                over = over.saturating_sub(stalled);
                self.given_up.set(self.given_up.get() + 1);
                link.give_up();
            }
        }
    }

    /// Changes a connection's buffered messages from `before` to `after` bytes.
    pub(super) fn hold(&self, before: usize, after: usize) {
        self.partial.set(self.partial.get() - before + after);
        let added = self
            .added
            .get()
            .saturating_add(after.saturating_sub(before));
        self.added.set(added);
    }

    /// Returns the buffered bytes, excluding those marked for eviction.
    fn kept(&self) -> usize {
        self.partial.get().saturating_sub(self.evicting_bytes.get())
    }

    /// Whether a connection that buffers `bytes` must be refused more, because the core is over
    /// budget and no other connection buffers more. Otherwise, when over budget, evicts the largest
    /// holder, or many holders if all are small.
    pub(super) fn is_refused(&self, number: u64, bytes: usize) -> bool {
        if self.kept() <= self.partial_max() {
            return false;
        }
        let most = self.holders.largest_except(number);
        let most = most.and_then(|other| self.links.borrow().get(&other)?.upgrade());
        match most {
            Some(link) if link.held().0 > bytes => {
                self.mark_for_eviction(&*link);
                false
            }
            None if !Holders::lists(bytes) => !self.mark_many_for_eviction(number),
            _ => true,
        }
    }

    /// Marks a connection to drop its buffered messages in its next turn.
    fn mark_for_eviction(&self, link: &dyn BudgetUser) {
        let held = link.held().0;
        link.usage().evicting_bytes.set(held);
        self.evicting_bytes.set(self.evicting_bytes.get() + held);
        self.holders
            .mark_for_eviction(link.usage().number, link.held().1);
        link.touch();
    }

    /// Marks connections other than `number` for eviction, largest first, until a quarter of the
    /// budget is free. Returns whether it found any.
    fn mark_many_for_eviction(&self, number: u64) -> bool {
        // A successful scan frees a quarter of the budget. If less than that has arrived since, the
        // last scan could not free it, and rescanning on every frame would be wasted work.
        if self.added.get() < self.partial_max() / 4 {
            return false;
        }
        self.added.set(0);
        let mut others = self.connections();
        others.retain(|link| {
            let is_asked = link.usage().number == number || link.usage().evicting_bytes.get() > 0;
            !is_asked && link.held().0 > 0
        });
        others.sort_by_key(|link| Reverse(link.held().0));
        for link in &others {
            if self.kept() <= self.partial_max() / 4 * 3 {
                break;
            }
            self.mark_for_eviction(&**link);
        }
        !others.is_empty()
    }

    /// Clears a connection's eviction mark and returns whether it was set.
    pub(super) fn take_eviction_mark(&self, link: &dyn BudgetUser) -> bool {
        let evicting_bytes = link.usage().evicting_bytes.take();
        if evicting_bytes > 0 {
            let (held, rank) = link.held();
            self.holders.relist(link.usage().number, rank, held);
        }
        self.evicting_bytes
            .set(self.evicting_bytes.get() - evicting_bytes);
        evicting_bytes > 0
    }
}

#[cfg(test)]
mod tests;
