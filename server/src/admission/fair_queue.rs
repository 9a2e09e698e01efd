//! The one queue in which requests wait for their turn. The connections that wait get equal bytes,
//! by self-clocked fair queueing, and a connection's oldest request is usually its next.
//!
//! Only a connection's first request has a place among the others, and it gets that place when it
//! becomes the first. So a connection pays neither for what it had long ago, nor for what it
//! withdraws. It does pay for its last burst, even if that has left it with no request.
//!
//! To pay in full, a large request would wait until each of many connections has had as many bytes
//! of small ones. So no place lies further ahead than a few requests of the mean size.

use std::collections::{BTreeMap, BTreeSet};

use engine::request::connection::ConnectionId;

use super::limits::{BURST_BYTES, MEANS_AHEAD};

/// Whose request waits: a rank, and a connection. All flows of a lower rank go first.
pub(super) type FlowId = (u32, ConnectionId);

/// Names a waiting request, by its flow and a number.
pub(super) type Entry = (FlowId, u64);

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// The flows that have a request, and those that still owe for a burst.
    flows: BTreeMap<FlowId, Flow<T>>,
    /// The rank, [`Flow::due_bytes`] and connection of each flow. The first is served next.
    order: BTreeSet<(u32, u64, ConnectionId)>,
    /// The virtual time: what a flow that had always waited would have had by now.
    served_bytes: u64,
    /// The sum of [`Flow::first_bytes`].
    first_bytes: usize,
    last_number: u64,
    len: usize,
}

#[derive(Debug)]
struct Flow<T> {
    /// By their numbers, each with its bytes.
    requests: BTreeMap<u64, (usize, T)>,
    /// The virtual time at which its first request is due, or at which it has paid.
    due_bytes: u64,
    /// The size of that request, or 0.
    first_bytes: usize,
    /// What the flow has taken beyond that request without losing its place.
    burst_bytes: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            flows: BTreeMap::new(),
            order: BTreeSet::new(),
            served_bytes: 0,
            first_bytes: 0,
            last_number: 0,
            len: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn has(&self, flow: FlowId) -> bool {
        (self.flows.get(&flow)).is_some_and(|it| !it.requests.is_empty())
    }

    pub fn push(&mut self, flow: FlowId, bytes: usize, request: T) -> Entry {
        (self.len, self.last_number) = (self.len + 1, self.last_number + 1);
        let (number, request) = (self.last_number, (bytes, request));
        match self.flows.get_mut(&flow) {
            Some(waiting) if !waiting.requests.is_empty() => {
                waiting.requests.insert(number, request);
            }
            _ => {
                let paid_bytes = self.leave(flow).map_or(0, |it| it.due_bytes);
                let due_bytes = paid_bytes.max(self.served_bytes) + bytes as u64;
                self.line_up(flow, due_bytes, [(number, request)].into());
            }
        }
        (flow, number)
    }

    /// `None` once the request has left the queue.
    pub fn get_mut(&mut self, (flow, number): Entry) -> Option<&mut T> {
        Some(&mut self.flows.get_mut(&flow)?.requests.get_mut(&number)?.1)
    }

    /// Withdraws a request. `None` if it has had its turn.
    pub fn remove(&mut self, (flow, number): Entry) -> Option<T> {
        let (_, request) = self.flows.get_mut(&flow)?.requests.remove(&number)?;
        self.len -= 1;
        if !self.has(flow) {
            self.leave(flow);
        }
        Some(request)
    }

    /// Takes the request whose turn it is, with its bytes, if those fit.
    pub fn pop_if(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<(Entry, usize, T)> {
        self.pull_forward();
        let (id, flow) = loop {
            let id = self.order.first().map(|it| (it.0, it.2))?;
            match self.has(id) {
                true => break (id, self.flows.get_mut(&id)?),
                false => self.leave(id),
            };
        };
        let next = flow.requests.first_entry();
        let (number, (bytes, request)) = next.filter(|it| fits(it.get().0))?.remove_entry();
        let next_bytes = flow.requests.first_key_value().map(|(_, next)| next.0);
        flow.burst_bytes += next_bytes.unwrap_or(0);
        (self.len, self.served_bytes) = (self.len - 1, self.served_bytes.max(flow.due_bytes));
        if self.len == 0 {
            self.flows.clear();
            self.order.clear();
            self.first_bytes = 0;
        } else if next_bytes.is_none() || flow.burst_bytes > BURST_BYTES {
            let flow = self.leave(id)?;
            let due_bytes = self.served_bytes + flow.burst_bytes as u64;
            self.line_up(id, due_bytes, flow.requests);
        }
        Some(((id, number), bytes, request))
    }

    /// Moves the flows of the first rank that are due too far ahead. They may be twice as far
    /// before that, so that a falling mean does not move them at every turn.
    fn pull_forward(&mut self) {
        let Some(&(rank, ..)) = self.order.first() else {
            return;
        };
        let ahead_bytes = (MEANS_AHEAD * self.first_bytes / self.flows.len()) as u64;
        let far_bytes = self.served_bytes + BURST_BYTES as u64 + 2 * ahead_bytes;
        let far = (rank, far_bytes + 1, ConnectionId(0))..(rank, u64::MAX, ConnectionId(0));
        while let Some(&(_, _, connection)) = self.order.range(far.clone()).next() {
            let flow = self.leave((rank, connection)).expect("it has a place");
            let due_bytes = self.served_bytes + ahead_bytes;
            self.line_up((rank, connection), due_bytes, flow.requests);
        }
    }

    fn line_up(&mut self, id: FlowId, due_bytes: u64, requests: BTreeMap<u64, (usize, T)>) {
        let first_bytes = requests.first_key_value().map_or(0, |(_, first)| first.0);
        self.first_bytes += first_bytes;
        let flow = Flow {
            requests,
            due_bytes,
            first_bytes,
            burst_bytes: 0,
        };
        self.flows.insert(id, flow);
        self.order.insert((id.0, due_bytes, id.1));
        assert_eq!(self.order.len(), self.flows.len(), "a flow has one place");
    }

    fn leave(&mut self, id: FlowId) -> Option<Flow<T>> {
        let left = self.flows.remove(&id)?;
        let had_place = self.order.remove(&(id.0, left.due_bytes, id.1));
        assert!(had_place, "a flow has one place");
        self.first_bytes -= left.first_bytes;
        Some(left)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn flow(number: usize) -> FlowId {
        (0, ConnectionId(number as u64))
    }

    fn pop(queue: &mut FairQueue<usize>) -> usize {
        queue.pop_if(|_| true).unwrap().2
    }

    #[test]
    fn connections_get_equal_bytes_whatever_their_sizes_and_whatever_they_withdraw() {
        let (mut queue, sizes) = (FairQueue::default(), [1_000_000, 20_000, 500]);
        let mut served = [0; 3];
        for at in (0..3).cycle().take(30) {
            queue.push(flow(at), sizes[at], at);
        }
        while served[0] < 100_000_000 {
            let at = pop(&mut queue);
            served[at] += sizes[at];
            queue.push(flow(at), sizes[at], at);
            let withdrawn = queue.push(flow(1), sizes[1], 1);
            assert_eq!(queue.remove(withdrawn), Some(1));
        }
        assert!(
            served.iter().all(|it| it.abs_diff(served[0]) < 2_000_000),
            "{served:?}"
        );
    }

    #[test]
    fn small_request_waits_for_one_burst_at_most_even_if_its_connection_has_flooded() {
        let mut queue = FairQueue::default();
        for _ in 0..1000 {
            queue.push(flow(0), 100_000, 0);
        }
        (0..1000).for_each(|_| assert_eq!(pop(&mut queue), 0));
        for it in 0..10_000 {
            queue.push(flow(1 + it % 100), 100_000, 1);
        }
        queue.push(flow(0), 500, 0);
        assert_eq!(pop(&mut queue), 0);
    }

    /// Also if it came before them, and also for its connection's later requests.
    #[test]
    fn large_request_waits_for_a_few_times_its_size_among_any_number_of_small_ones() {
        for connections in [10, 200, 2000] {
            let mut queue = FairQueue::default();
            (0..3).for_each(|_| _ = queue.push(flow(0), 1_000_000, 0));
            for at in 1..=connections {
                queue.push(flow(at), 2500, at);
            }
            for _ in 0..3 {
                let mut passed = 0;
                while let at @ 1.. = pop(&mut queue) {
                    passed += 2500;
                    queue.push(flow(at), 2500, at);
                }
                assert!(passed <= 10_000_000 + connections * 5 * 2500, "{passed}");
            }
        }
    }

    #[test]
    fn long_backlog_gets_as_much_as_one_that_each_burst_empties() {
        let (mut queue, mut served) = (FairQueue::default(), [0; 11]);
        for _ in 0..11_000 {
            queue.push(flow(0), 3000, 0);
            for at in 1..11 {
                if !queue.has(flow(at)) {
                    (0..20).for_each(|_| _ = queue.push(flow(at), 3000, at));
                }
            }
            served[pop(&mut queue)] += 1;
        }
        let is_equal = |count: &i32| (900..1100).contains(count);
        assert!(served.iter().all(is_equal), "{served:?}");
    }

    #[test]
    fn lower_rank_goes_first_and_a_request_that_does_not_fit_stays() {
        let mut queue = FairQueue::default();
        let late = queue.push((1, flow(0).1), 1, 0);
        queue.push(flow(1), 1000, 1);
        assert!(queue.pop_if(|bytes| bytes < 1000).is_none());
        assert_eq!([pop(&mut queue), pop(&mut queue)], [1, 0]);
        assert!(queue.len() == 0 && queue.remove(late).is_none());
    }
}
