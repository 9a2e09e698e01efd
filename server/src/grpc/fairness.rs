//! Fairness between the connections of a core. [`Pace`] limits how much a connection reads and
//! buffers. [`Turn`] limits how long its calls run before it yields, since bytes alone do not
//! measure cost: a filtered range may scan thousands of keys and return none.

use std::cell::Cell;

use engine::env::turn;

use crate::net::share::Share;

/// A connection's work budget per turn, in bytes: frame payloads, decoded headers and a fixed cost
/// per frame and per call.
pub(super) const TURN_WORK: usize = 512 << 10;

/// So much of it is done between two looks at the clock.
pub(super) const STEP_WORK: usize = 16 << 10;

/// Per-core limit on input that was read but left unprocessed when a turn ended. Above it,
/// connections use small reads.
const UNREAD_BYTES_MAX: usize = 16 << 20;

/// Read size while the core is over `UNREAD_BYTES_MAX`.
const READ_LITTLE_BYTES: usize = 4 << 10;

/// Per-core limit on incomplete header blocks. Above it, blocks over `SMALL_BLOCK_BYTES` are
/// rejected as too large.
const BLOCK_BYTES_MAX: usize = 32 << 20;

const SMALL_BLOCK_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct BufferedInput {
    unread: Cell<usize>,
    blocks: Cell<usize>,
}

/// A connection's unprocessed input and its share of [`BufferedInput`].
#[derive(Debug)]
pub(super) struct Pace<'a> {
    unread: Vec<u8>,
    unread_share: Share<'a>,
    block: Share<'a>,
}

impl<'a> Pace<'a> {
    pub fn new(all: &'a BufferedInput) -> Self {
        Self {
            unread: Vec::new(),
            unread_share: Share::new(&all.unread),
            block: Share::new(&all.blocks),
        }
    }

    pub fn read_len(&self, most: usize) -> usize {
        match self.unread_share.all() > UNREAD_BYTES_MAX {
            true => READ_LITTLE_BYTES.min(most),
            false => most,
        }
    }

    pub fn take(&mut self) -> Vec<u8> {
        self.unread_share.set(0);
        std::mem::take(&mut self.unread)
    }

    pub fn keep(&mut self, bytes: &[u8]) {
        self.unread_share.set(bytes.len());
        self.unread = bytes.to_vec();
    }

    pub fn is_behind(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Records the size of an incomplete header block. Returns true if it must be dropped.
    pub fn is_block_too_much(&mut self, held: usize) -> bool {
        self.block
            .is_too_much(held, SMALL_BLOCK_BYTES, BLOCK_BYTES_MAX)
    }
}

/// The polls of calls between two looks at the scheduler's slice.
const LOOK_EVERY: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Turn {
    is_over: Cell<bool>,
    unseen: Cell<u32>,
    unbegun: Cell<usize>,
}

impl Turn {
    pub fn begin(&self) {
        self.is_over.set(false);
        self.unseen.set(0);
    }

    /// Asks the scheduler whether the slice is used up.
    pub fn look(&self) {
        self.unseen.set(0);
        self.is_over.set(turn::is_over());
    }

    pub fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Whether the turn is over. Called before each poll of a call; reads the clock only
    /// occasionally.
    pub fn ends(&self) -> bool {
        self.unseen.update(|unseen| unseen + 1);
        if self.unseen.get() > LOOK_EVERY {
            self.look();
        }
        self.is_over()
    }

    pub fn opened(&self, calls: usize) {
        self.unbegun.set(self.unbegun.get() + calls);
    }

    pub fn begun(&self) {
        self.unbegun.set(self.unbegun.get() - 1);
    }

    /// Whether any opened calls have not started yet. Reading pauses until they have.
    pub fn is_behind(&self) -> bool {
        self.unbegun.get() > 0
    }
}

#[cfg(test)]
mod tests;
