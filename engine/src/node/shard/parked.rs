//! Writes that wait, rather than fail, while a shard stages data faster than it can seal it into
//! pages. The cores' limits on requests in flight bound their number.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use crate::node::shard::{Responder, ShardRequest};

/// Maximum writes admitted per round.
const ADMIT_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Parked {
    queue: RefCell<VecDeque<(ShardRequest, Responder)>>,
    has_admitted: Cell<bool>,
}

impl Parked {
    pub fn push(&self, request: ShardRequest, responder: Responder) {
        self.queue.borrow_mut().push_back((request, responder));
    }

    pub fn count(&self) -> usize {
        self.queue.borrow().len()
    }

    pub fn take_all(&self) -> VecDeque<(ShardRequest, Responder)> {
        self.queue.take()
    }

    /// Whether a write has been admitted since the last call.
    pub fn take_has_admitted(&self) -> bool {
        self.has_admitted.take()
    }

    /// Passes the oldest writes to `submit` while the shard `has_room`. A round ends after about
    /// `bytes`, so that a burst does not overload the shard. Returns whether it has ended that way.
    pub fn admit_round(
        &self,
        mut bytes: u64,
        has_room: impl Fn() -> bool,
        mut submit: impl FnMut(ShardRequest, Responder),
    ) -> bool {
        for _ in 0..ADMIT_MAX {
            let next = self.queue.borrow_mut().pop_front_if(|_| has_room());
            let Some((request, responder)) = next else {
                return false;
            };
            self.has_admitted.set(true);
            bytes = bytes.saturating_sub(request.reserved_bytes() as u64);
            submit(request, responder);
            if bytes == 0 {
                break;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::cores::message::WaitForRoom;

    #[test]
    fn round_takes_the_oldest_writes_until_its_bytes_or_the_room_are_used() {
        let (parked, taken) = (Parked::default(), RefCell::new(Vec::new()));
        for bytes in [60, 50, 40, 30] {
            parked.push(
                ShardRequest::WaitForRoom(WaitForRoom(bytes)),
                Responder::Nobody,
            );
        }
        let submit = |it: ShardRequest, _| taken.borrow_mut().push(it.reserved_bytes());
        assert!(!parked.admit_round(100, || false, submit));
        assert!(!parked.take_has_admitted());
        assert!(parked.admit_round(100, || true, submit));
        assert_eq!(taken.take(), [60, 50]);
        assert!(!parked.admit_round(100, || taken.borrow().is_empty(), submit));
        assert_eq!((taken.take(), parked.count()), (vec![40], 1));
        assert!(parked.take_has_admitted());
    }
}
