//! What one client has not read, and whether it has stalled.

use std::cell::Cell;
use std::rc::{Rc, Weak};

use engine::request::connection::ConnectionId;

use super::Output;
use super::limits::{PROGRESS_BYTES, TINY_BYTES_MAX, has_stalled};
use super::responses::Responses;

#[derive(Debug)]
pub(crate) struct Unread {
    connection: ConnectionId,
    output: Weak<dyn Output>,
    core: Rc<Responses>,
    /// The unread bytes that the core knows of.
    counted_bytes: Cell<usize>,
    /// When the client last made progress, and [`Output::written`] then.
    progress: Cell<(u64, usize)>,
    /// How often the connection has lost responses.
    losses: Cell<u32>,
    /// Whether the connection has been told to drop its stalled responses, and has not done so yet.
    pub is_given_up: Cell<bool>,
}

impl Unread {
    pub fn new(core: &Rc<Responses>, id: ConnectionId, output: Weak<dyn Output>) -> Rc<Self> {
        let unread = Rc::new(Self {
            connection: id,
            output,
            core: core.clone(),
            counted_bytes: Cell::new(0),
            progress: Cell::default(),
            losses: Cell::new(0),
            is_given_up: Cell::new(false),
        });
        core.add(id, Rc::downgrade(&unread));
        unread
    }

    /// The default once the connection has closed, which heavy work may outlast.
    pub(super) fn output<T: Default>(&self, look: impl FnOnce(&dyn Output) -> T) -> T {
        (self.output.upgrade()).map_or_else(T::default, |it| look(&*it))
    }

    pub(super) fn losses(&self) -> u32 {
        self.losses.get()
    }

    /// Whether the client has to read what is queued before it gets more.
    pub(super) fn is_rationed(&self) -> bool {
        self.core.is_rationing() && self.output(|it| it.unread()) > TINY_BYTES_MAX
    }

    /// Whether the core is far over its budget, with what this connection has queued in this turn.
    pub(super) fn is_far_over(&self) -> bool {
        let others = self.core.unread() - self.counted_bytes.get();
        (self.core).is_far_over(others + self.output(|it| it.unread()))
    }

    /// Tells the core what is unread now.
    pub fn count(&self, now_ns: u64) {
        let (unread, written) = self.output(|it| (it.unread(), it.written()));
        let before = self.counted_bytes.replace(unread);
        let moved = written.wrapping_sub(self.progress.get().1);
        if before == 0 || unread == 0 || moved >= PROGRESS_BYTES {
            self.progress.set((now_ns, written));
        }
        self.core.count_unread(before, unread);
    }

    /// When the client last made progress, if it has unread responses.
    pub(super) fn since_ns(&self) -> Option<u64> {
        (self.counted_bytes.get() > 0).then(|| self.progress.get().0)
    }

    /// Whether the client has taken next to nothing for a long time.
    pub fn is_stalled(&self, now_ns: u64) -> bool {
        has_stalled(self.progress.get().0, now_ns)
    }

    /// Has the connection drop what its client has stopped reading, and returns how much that is.
    pub(super) fn give_up_stalled(&self, now_ns: u64) -> usize {
        let stalled = match self.is_stalled(now_ns) {
            true => self.counted_bytes.get(),
            false => self.output(|it| it.stalled_streams(now_ns)),
        };
        if stalled > 0 {
            self.losses.update(|losses| losses.saturating_add(1));
            self.is_given_up.set(true);
            self.output(|it| it.touch());
        }
        stalled
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.core.remove(self.connection);
        self.core.count_unread(self.counted_bytes.get(), 0);
    }
}
