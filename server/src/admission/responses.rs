//! A core's memory for responses. A response counts in a [`Pool`] while it is read from the store,
//! and then as *unread* until its client has taken it. No large response begins while unread ones
//! take too much memory, and if one waits for that, stalled clients lose their responses.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use engine::error::Error;
use engine::memory::{Charge, Purpose};
use engine::request::connection::ConnectionId;
use engine::request::meter::Meter;

use super::limits::{CHARGE_STEP_BYTES, Limits, STALL_SCAN_INTERVAL_NS, TINY_BYTES_MAX};
use super::pool::Pool;
use super::unread::Unread;

pub struct Responses {
    pub(super) limits: Limits,
    /// The small responses that are being read from the store.
    pub(super) allowances: Rc<Meter>,
    /// The medium and the large responses that are being read from the store.
    pub(super) medium: Arc<Pool>,
    pub(super) large: Arc<Pool>,
    /// Only this core changes it. The rule of `large` reads it.
    unread_bytes: Arc<AtomicUsize>,
    unread_charge: Charge,
    /// The part of `unread_bytes` that lies within [`Limits::queued_bytes_max`] on each connection.
    assured_bytes: Cell<usize>,
    assured_charge: Charge,
    is_rationing: Cell<bool>,
    readers: RefCell<BTreeMap<ConnectionId, Rc<Unread>>>,
    scanned_at_ns: Cell<u64>,
    /// How often a connection has lost its responses.
    pub given_up: Cell<u64>,
}

impl Responses {
    pub(super) fn new(limits: &Limits) -> Self {
        let unread_bytes = Arc::new(AtomicUsize::new(0));
        let (of_core, unread) = (limits.clone(), unread_bytes.clone());
        let medium_max = limits.core_medium_bytes_max;
        Self {
            limits: limits.clone(),
            allowances: Rc::default(),
            medium: Pool::new(move |taken, _| taken.bytes < medium_max),
            // One may always begin, whatever its size.
            large: Pool::new(move |taken, _| {
                let (most, memory) = (of_core.unread_max(), &of_core.memory);
                // Slow clients may hold the core's budget for long, so that alone stops nobody.
                let all = || memory.balance(Purpose::Unread) as usize + taken.bytes;
                unread.load(Relaxed) + taken.bytes <= most
                    || taken.bytes <= most && all() + CHARGE_STEP_BYTES <= memory.spare_share()
            }),
            unread_bytes,
            unread_charge: limits.memory.charge(Purpose::Unread, 0),
            assured_bytes: Cell::new(0),
            assured_charge: limits.memory.charge(Purpose::Allowances, 0),
            is_rationing: Cell::new(false),
            readers: RefCell::default(),
            scanned_at_ns: Cell::new(0),
            given_up: Cell::new(0),
        }
    }

    pub fn unread(&self) -> usize {
        self.unread_bytes.load(Relaxed)
    }

    fn set_unread(&self, bytes: usize) {
        self.unread_bytes.store(bytes, Relaxed);
        set_in_steps(&self.unread_charge, bytes);
        self.large.reconsider();
    }

    /// The bytes of the responses that are being read from the store, without the small ones.
    pub fn reserved(&self) -> usize {
        self.medium.taken().bytes + self.large.taken().bytes
    }

    /// What is left of the core's budget for small responses that are being read from the store. A
    /// connection gets another while it has no more than that. So one with none never waits, and
    /// busy ones leave a share to the next.
    pub(super) fn spare_allowance(&self) -> usize {
        (self.limits.core_medium_bytes_max).saturating_sub(self.allowances.bytes())
    }

    /// Whether unread responses are over budget while other calls wait for that memory.
    pub fn is_contended(&self) -> bool {
        (self.large.waiting() > 0 || self.limits.memory.balance(Purpose::Wanted) > 0)
            && self.unread() > self.limits.unread_max()
    }

    pub(super) fn is_far_over(&self, unread: usize) -> bool {
        unread > 0 && unread > self.limits.unread_max().saturating_mul(2)
    }

    /// Whether unread responses take much of the memory that is left. What a connection may
    /// otherwise always queue does not apply then, since clients choose how many there are.
    pub(super) fn is_rationing(&self) -> bool {
        self.is_rationing.get()
    }

    /// The same at this moment, and on any core.
    pub(super) fn would_ration(&self) -> bool {
        self.assured_exceeds(1)
    }

    /// Whether unread responses take more memory than they leave.
    pub(super) fn is_short(&self) -> bool {
        self.assured_exceeds(2)
    }

    /// Refuses even a connection's only response while memory [is short](Self::is_short).
    pub(super) fn check_room(&self, bytes: usize) -> Result<(), Error> {
        if bytes > TINY_BYTES_MAX && self.is_short() {
            let refusal = Error::NoMemoryFor("more unread responses");
            return Err(self.limits.memory.refuse(refusal));
        }
        Ok(())
    }

    /// Whether the connections of all cores together have more assured bytes unread than so many
    /// `halves` of the memory that is left. As many connections alone never do.
    fn assured_exceeds(&self, halves: u64) -> bool {
        let memory = &self.limits.memory;
        let used = memory.balance(Purpose::Allowances);
        used > halves * self.limits.queued_bytes_max as u64 && used > halves * memory.room() / 2
    }

    /// What one connection may queue of one class beyond the assured bytes, while the core has
    /// plenty of room. Otherwise 0.
    pub(super) fn plenty_bytes(&self) -> usize {
        let most = self.limits.unread_max();
        usize::from(self.unread() <= most / 2) * (most / 8)
    }

    /// Counts `bytes` that lie in no HTTP/2 connection as unread, until the guard is dropped.
    pub fn track_unread(self: &Rc<Self>, bytes: usize) -> impl Drop + use<> {
        self.set_unread(self.unread() + bytes);
        scopeguard::guard(self.clone(), move |it| it.set_unread(it.unread() - bytes))
    }

    pub(super) fn add(&self, connection: ConnectionId, reader: Rc<Unread>) {
        self.readers.borrow_mut().insert(connection, reader);
    }

    pub(super) fn remove(&self, connection: ConnectionId) {
        let reader = self.readers.borrow_mut().remove(&connection);
        self.change_unread(reader.expect("it was added").counted_bytes.get(), 0);
    }

    /// Takes what a connection has unread now.
    pub(crate) fn count(&self, reader: &Unread, now_ns: u64) {
        let (before, after) = reader.recount(now_ns);
        self.change_unread(before, after);
    }

    fn change_unread(&self, before: usize, after: usize) {
        assert!(before <= self.unread(), "the core counts each connection");
        self.set_unread(self.unread() - before + after);
        let most = self.limits.queued_bytes_max;
        let assured = self.assured_bytes.get() - before.min(most) + after.min(most);
        self.assured_bytes.set(assured);
        set_in_steps(&self.assured_charge, assured);
    }

    /// Evicts the responses of stalled clients if others need the memory, or if the core is far
    /// over its budget.
    pub(crate) fn evict_stalled(&self, now_ns: u64) {
        let unread = self.unread();
        let is_rationing = unread > 0 && self.would_ration();
        self.is_rationing.set(is_rationing);
        let is_due = now_ns >= self.scanned_at_ns.get() + STALL_SCAN_INTERVAL_NS;
        if !(is_due && (is_rationing || self.is_contended() || self.is_far_over(unread))) {
            return;
        }
        self.scanned_at_ns.set(now_ns);
        let mut readers = Vec::from_iter(self.readers.borrow().values().cloned());
        readers.retain(|it| it.since_ns().is_some());
        readers.sort_by_key(|it| it.since_ns());
        // Free a quarter of the budget, so that this does not run again for every response.
        let kept = usize::from(!is_rationing) * (self.limits.unread_max() / 4 * 3);
        let mut over = unread.saturating_sub(kept);
        for reader in readers {
            if over > 0
                && let stalled @ 1.. = reader.give_up_stalled(now_ns)
            {
                over = over.saturating_sub(stalled);
                self.given_up.update(|count| count + 1);
            }
        }
    }
}

fn set_in_steps(charge: &Charge, bytes: usize) {
    let whole_steps = (bytes - bytes % CHARGE_STEP_BYTES) as u64;
    if charge.bytes() != whole_steps {
        charge.set(whole_steps);
    }
}

#[cfg(test)]
mod tests;
