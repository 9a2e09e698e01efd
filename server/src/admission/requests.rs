//! A core's memory for requests that are incomplete, or wait for their responses' memory. Large
//! messages come in a few at a time, and flow control keeps the others in the client. If a core
//! still has too much, the connection that holds the most loses its requests.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use engine::error::Error;
use engine::request::connection::ConnectionId;

use super::limits::{Limits, SMALL_BYTES_MAX};
use super::output::Output;

#[derive(Debug)]
pub struct Requests {
    limits: Limits,
    bytes: Cell<usize>,
    /// The part of `bytes` whose connections are about to drop it.
    evicting_bytes: Cell<usize>,
    /// What has been added to `bytes` since the last scan of all connections.
    added_bytes: Cell<usize>,
    connections: RefCell<BTreeMap<ConnectionId, Weak<Held>>>,
    /// Each connection with its [`Held::rank`], if that is not 0. Small requests cost nothing here.
    ranking: RefCell<BTreeSet<(usize, ConnectionId)>>,
}

impl Requests {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            limits: limits.clone(),
            bytes: Cell::new(0),
            evicting_bytes: Cell::new(0),
            added_bytes: Cell::new(0),
            connections: RefCell::default(),
            ranking: RefCell::default(),
        }
    }

    /// The bytes of messages that are incomplete or not yet consumed by their calls.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    fn kept_bytes(&self) -> usize {
        self.bytes.get().saturating_sub(self.evicting_bytes.get())
    }

    /// Whether `asking` must be refused more, because the core is over budget and no other
    /// connection holds more. Otherwise, when over budget, evicts the largest holder, or many
    /// holders if all are small.
    fn is_refused(&self, asking: &Held) -> bool {
        if self.kept_bytes() <= self.limits.partial_max() {
            return false;
        }
        let ranking = self.ranking.borrow();
        let largest = ranking.iter().rev().find(|it| it.1 != asking.connection);
        let largest = largest.and_then(|it| self.connections.borrow().get(&it.1)?.upgrade());
        drop(ranking);
        match largest {
            Some(other) if other.bytes() > asking.bytes() => {
                other.evict();
                false
            }
            None if asking.bytes() < SMALL_BYTES_MAX => !self.evict_many(asking.connection),
            _ => true,
        }
    }

    /// Evicts connections other than `spared`, largest first, until a quarter of the budget is
    /// free. Returns whether it found any.
    fn evict_many(&self, spared: ConnectionId) -> bool {
        let most = self.limits.partial_max();
        // A successful scan frees a quarter of the budget. If less than that has arrived since, the
        // last scan could not free it, and rescanning on every frame would be wasted work.
        if self.added_bytes.get() < most / 4 {
            return false;
        }
        self.added_bytes.set(0);
        let mut others =
            Vec::from_iter(self.connections.borrow().values().filter_map(Weak::upgrade));
        others
            .retain(|it| it.connection != spared && it.evicting_bytes.get() == 0 && it.bytes() > 0);
        others.sort_by_key(|it| Reverse(it.bytes()));
        let needed = others
            .iter()
            .take_while(|_| self.kept_bytes() > most / 4 * 3);
        needed.for_each(|other| other.evict());
        !others.is_empty()
    }
}

/// One connection's part of the [`Requests`].
#[derive(Debug)]
pub(crate) struct Held {
    pub connection: ConnectionId,
    core: Rc<Requests>,
    output: Weak<dyn Output>,
    bytes: Cell<usize>,
    /// `bytes` in units of [`SMALL_BYTES_MAX`], or 0 while the connection is about to drop them.
    rank: Cell<usize>,
    evicting_bytes: Cell<usize>,
    /// How often the connection has dropped its requests.
    evictions: Cell<u64>,
}

impl Held {
    pub fn new(
        core: &Rc<Requests>,
        connection: ConnectionId,
        output: Weak<dyn Output>,
    ) -> Rc<Self> {
        let held = Rc::new(Self {
            connection,
            core: core.clone(),
            output,
            bytes: Cell::new(0),
            rank: Cell::new(0),
            evicting_bytes: Cell::new(0),
            evictions: Cell::new(0),
        });
        (core.connections.borrow_mut()).insert(connection, Rc::downgrade(&held));
        held
    }

    pub fn limits(&self) -> &Limits {
        &self.core.limits
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Changes one call's part from `before` to `after` bytes.
    pub fn change(&self, before: usize, after: usize) {
        if before == after {
            return;
        }
        assert!(before <= self.bytes(), "the connection counts each call");
        self.bytes.update(|bytes| bytes - before + after);
        self.core.bytes.update(|bytes| bytes - before + after);
        let added = after.saturating_sub(before);
        self.core
            .added_bytes
            .update(|all| all.saturating_add(added));
        self.update_rank();
    }

    fn update_rank(&self) {
        let rank = usize::from(self.evicting_bytes.get() == 0) * self.bytes() / SMALL_BYTES_MAX;
        let before = self.rank.replace(rank);
        if rank != before {
            let mut ranking = self.core.ranking.borrow_mut();
            ranking.remove(&(before, self.connection));
            ranking.extend((rank > 0).then_some((rank, self.connection)));
        }
    }

    /// Whether a call that buffers more must be refused. May evict other connections instead.
    pub fn is_refused(&self) -> bool {
        self.core.is_refused(self)
    }

    /// Has the connection drop its requests in its next turn.
    fn evict(&self) {
        assert_eq!(
            self.evicting_bytes.replace(self.bytes()),
            0,
            "a connection is evicted once"
        );
        self.core.evicting_bytes.update(|all| all + self.bytes());
        self.update_rank();
        self.output.upgrade().inspect(|it| it.touch());
    }

    /// Whether the connection is to drop its requests now, and to wake all its calls.
    pub fn take_eviction(&self) -> bool {
        let bytes = self.evicting_bytes.take();
        if bytes > 0 {
            self.core.evicting_bytes.update(|all| all - bytes);
            self.evictions.update(|count| count + 1);
            self.update_rank();
        }
        bytes > 0
    }

    /// Counts a request of `bytes` until `wait` has ended.
    ///
    /// # Errors
    /// The connection's requests were evicted meanwhile.
    pub(super) async fn keep_while<T>(
        &self,
        bytes: usize,
        wait: impl Future<Output = T>,
    ) -> Result<T, Error> {
        struct Kept<'a>(&'a Held, usize);
        impl Drop for Kept<'_> {
            fn drop(&mut self) {
                self.0.change(self.1, 0);
            }
        }
        self.change(0, bytes);
        let (_kept, before, mut wait) = (Kept(self, bytes), self.evictions.get(), pin!(wait));
        poll_fn(|cx| match bytes == 0 || self.evictions.get() == before {
            true => wait.as_mut().poll(cx).map(Ok),
            false => Poll::Ready(Err(Error::TooManyRequests)),
        })
        .await
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.take_eviction();
        self.change(self.bytes(), 0);
        self.core.connections.borrow_mut().remove(&self.connection);
    }
}

#[cfg(test)]
mod tests;
