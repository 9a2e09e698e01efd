//! Fairness between the connections of a core. [`Pace`] limits how much a connection reads and
//! buffers. [`Turn`] limits how long its calls run before it yields, since bytes alone do not
//! measure cost: a filtered range may scan thousands of keys and return none.

use std::cell::Cell;
use std::rc::Rc;
use std::task::{Context, Poll};

use engine::env::turn;
use engine::request::meter::{Meter, Reserved};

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
    unread: Rc<Meter>,
    blocks: Rc<Meter>,
}

impl BufferedInput {
    pub fn read_len(&self, most: usize) -> usize {
        match self.unread.bytes() > UNREAD_BYTES_MAX {
            true => READ_LITTLE_BYTES.min(most),
            false => most,
        }
    }
}

/// A connection's unprocessed input and its share of [`BufferedInput`].
#[derive(Debug)]
pub(super) struct Pace {
    unread: Vec<u8>,
    unread_share: Reserved,
    block: Reserved,
}

impl Pace {
    pub fn new(all: &BufferedInput) -> Self {
        Self {
            unread: Vec::new(),
            unread_share: all.unread.reserve(0),
            block: all.blocks.reserve(0),
        }
    }

    pub fn take(&mut self) -> Vec<u8> {
        self.unread_share.resize(0);
        std::mem::take(&mut self.unread)
    }

    pub fn keep(&mut self, bytes: &[u8]) {
        self.unread_share.resize(bytes.len());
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
    /// The polls until the next look. 0 once the slice is used up.
    polls_left: Cell<u32>,
    /// The calls that were opened and have not begun. Reading pauses until they have.
    pub unbegun: Cell<usize>,
}

impl Turn {
    pub fn begin(&self) {
        self.polls_left.set(LOOK_EVERY + 1);
    }

    /// Asks the scheduler whether the slice is used up.
    pub fn look(&self) {
        (self.polls_left).set(u32::from(!turn::is_over()) * (LOOK_EVERY + 1));
    }

    pub fn is_over(&self) -> bool {
        self.polls_left.get() == 0
    }

    /// Precedes each poll of a call. If the turn is over, the call is woken for the next.
    pub fn poll_left(&self, cx: &Context<'_>) -> Poll<()> {
        match self.polls_left.get() {
            0 => {}
            1 => self.look(),
            left => self.polls_left.set(left - 1),
        }
        if self.is_over() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    pub fn begun(&self) {
        self.unbegun.update(|calls| calls - 1);
    }
}

#[cfg(test)]
mod tests;
