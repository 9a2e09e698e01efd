//! Atomic multicast between cores. Mailboxes keep only each sender's order; here any two sends
//! reach all their common receivers in the same order. It wakes nobody: a message has to follow.

use std::sync::{Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;

use crate::ids::CoreId;
use crate::memory::Padded;

/// Items, each with the number of its send.
type Queue<T> = Vec<(i64, T)>;

/// One queue for each core.
#[derive(Debug)]
pub struct Multicast<T>(Box<[Padded<Mutex<Queue<T>>>]>);

impl<T> Multicast<T> {
    pub(super) fn new(cores: u16) -> Self {
        Self((0..cores).map(|_| Padded(Mutex::default())).collect())
    }

    /// Queues all `items` under the number that `draw` returns, or none if it returns none. To
    /// their receivers, `draw` and the queueing are one step.
    pub(crate) fn send(
        &self,
        mut items: Vec<(CoreId, T)>,
        draw: impl FnOnce() -> Option<i64>,
    ) -> Option<i64> {
        // All senders lock in this order, so none waits for another in a circle.
        items.sort_by_key(|item| item.0);
        let groups = items.chunk_by(|a, b| a.0 == b.0);
        let queues: SmallVec<_, 4> = groups.map(|it| (self.lock(it[0].0), it.len())).collect();
        let number = draw()?;
        let mut items = items.into_iter().map(|(_, item)| (number, item));
        for (mut queue, len) in queues {
            queue.extend(items.by_ref().take(len));
        }
        Some(number)
    }

    /// Takes the items for `core` that are `wanted`, in order.
    pub(crate) fn take(&self, core: CoreId, wanted: impl Fn(i64, &T) -> bool) -> Queue<T> {
        let mut queue = self.lock(core);
        queue
            .extract_if(.., |(number, item)| wanted(*number, item))
            .collect()
    }

    /// Takes the items for `core` up to the first one of the send `last`, if that has any.
    pub(crate) fn take_through(&self, core: CoreId, last: i64) -> Queue<T> {
        let mut queue = self.lock(core);
        let len = queue
            .iter()
            .position(|it| it.0 == last)
            .map_or(0, |at| at + 1);
        queue.drain(..len).collect()
    }

    fn lock(&self, core: CoreId) -> MutexGuard<'_, Queue<T>> {
        let queue = &self.0[usize::from(core.0)].0;
        queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
