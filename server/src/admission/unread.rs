//! What one client has not read, and whether it has stalled.

use std::cell::Cell;
use std::rc::Weak;

use super::Output;
use super::limits::{PROGRESS_BYTES, has_stalled};

#[derive(Debug)]
pub(crate) struct Unread {
    output: Weak<dyn Output>,
    /// The unread bytes that the core knows of.
    pub(super) counted_bytes: Cell<usize>,
    /// When the client last made progress, and [`Output::written`] then.
    progress: Cell<(u64, usize)>,
    /// How often the connection has lost responses.
    pub(super) losses: Cell<u32>,
    /// Whether the connection has been told to drop its stalled responses, and has not done so yet.
    pub is_given_up: Cell<bool>,
}

impl Unread {
    pub fn new(output: Weak<dyn Output>) -> Self {
        Self {
            output,
            counted_bytes: Cell::new(0),
            progress: Cell::default(),
            losses: Cell::new(0),
            is_given_up: Cell::new(false),
        }
    }

    /// The default once the connection has closed, which heavy work may outlast.
    pub(super) fn output<T: Default>(&self, look: impl FnOnce(&dyn Output) -> T) -> T {
        (self.output.upgrade()).map_or_else(T::default, |it| look(&*it))
    }

    /// Returns the unread bytes that were counted before, and now.
    pub(super) fn recount(&self, now_ns: u64) -> (usize, usize) {
        let (unread, written) = self.output(|it| (it.unread(), it.written()));
        let before = self.counted_bytes.replace(unread);
        let moved = written.wrapping_sub(self.progress.get().1);
        if before == 0 || unread == 0 || moved >= PROGRESS_BYTES {
            self.progress.set((now_ns, written));
        }
        (before, unread)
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
