//! Decides in which class a connection sends. A large response is bulk work, and a small one is
//! not, even if it lies behind a large one in the connection's output.

use std::cell::Cell;
use std::task::{Context, Poll};

use engine::env::turn;

use crate::net::step::{STEP_BYTES, poll_pace};

#[derive(Debug, Default)]
pub(super) struct SendClass {
    /// While bulk data is unsent, the total of written bytes up to which sending is short work.
    short_until: Cell<Option<usize>>,
}

impl SendClass {
    /// Notes a bulk message. So far the connection has `written` bytes to its socket.
    pub fn note_bulk(&self, written: usize) {
        self.short_until.update(|until| until.or(Some(written)));
    }

    /// Notes a short message, which is out once the total of written bytes reaches `end`. A step
    /// more covers the frames of other streams that take turns with it.
    pub fn note_short(&self, end: usize) {
        let raise = |until: usize| until.max(end + STEP_BYTES);
        self.short_until.update(|until| until.map(raise));
    }

    pub fn note_all_sent(&self) {
        self.short_until.set(None);
    }

    /// Ready if the connection may write more. It has written `total` bytes, and `in_turn` of them
    /// in this turn.
    pub fn poll_write(&self, total: usize, in_turn: usize, cx: &Context<'_>) -> Poll<()> {
        if self.short_until.get().is_none_or(|until| total < until) {
            return poll_pace(in_turn, cx);
        }
        if in_turn >= STEP_BYTES && turn::is_over() {
            turn::wake_in_bulk_turn(cx);
            return Poll::Pending;
        }
        turn::poll_bulk_turn(cx)
    }
}
