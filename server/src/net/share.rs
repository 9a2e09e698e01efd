//! A connection's share of a per-core byte budget. `grpc` and `http` use it for buffered input.

use std::cell::Cell;

/// One connection's contribution to a shared total, subtracted on drop.
#[derive(Debug)]
pub struct Share<'a> {
    all: &'a Cell<usize>,
    own: usize,
}

impl<'a> Share<'a> {
    pub fn new(all: &'a Cell<usize>) -> Self {
        Self { all, own: 0 }
    }

    /// Sets this share to `own` bytes and returns the new total.
    pub fn set(&mut self, own: usize) -> usize {
        let all = self.all.get() - self.own + own;
        self.all.set(all);
        self.own = own;
        all
    }

    /// Calls [`Share::set`] and returns whether the total exceeds `most` and `own` exceeds `small`.
    pub fn is_too_much(&mut self, own: usize, small: usize, most: usize) -> bool {
        self.set(own) > most && own > small
    }

    pub fn all(&self) -> usize {
        self.all.get()
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}
