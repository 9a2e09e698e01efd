//! The one queue in which requests wait for their turn. The connections that wait get equal bytes,
//! by self-clocked fair queueing, and the requests of one connection keep their order.
//!
//! Only a connection's first request has a place among the others, and it gets that place when it
//! becomes the first. So a connection pays neither for what it had long ago, nor for what it
//! withdraws. It does pay for its last burst, even if that has left it with no request.

use std::collections::{BTreeMap, BTreeSet};

use engine::request::connection::ConnectionId;

use super::limits::BURST_BYTES;

/// Whose request waits. All flows of a lower `rank` go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FlowId {
    pub rank: u32,
    pub connection: ConnectionId,
}

impl From<ConnectionId> for FlowId {
    fn from(connection: ConnectionId) -> Self {
        Self {
            rank: 0,
            connection,
        }
    }
}

/// Names a waiting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    flow: FlowId,
    number: u64,
}

impl Entry {
    /// Below every entry.
    pub const LEAST: Self = Self {
        flow: FlowId {
            rank: 0,
            connection: ConnectionId(0),
        },
        number: 0,
    };
}

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// Each request with its bytes.
    requests: BTreeMap<Entry, (usize, T)>,
    /// The flows that have a request, and those that still owe for a burst.
    flows: BTreeMap<FlowId, Flow>,
    /// The rank, [`Flow::due_bytes`] and connection of each flow. The first is served next.
    order: BTreeSet<(u32, u64, ConnectionId)>,
    /// The virtual time: what a flow that had always waited would have had by now.
    served_bytes: u64,
    last_number: u64,
}

#[derive(Clone, Copy, Debug)]
struct Flow {
    /// The virtual time at which its first request is due, or at which it has paid.
    due_bytes: u64,
    /// What the flow has taken beyond that request without losing its place.
    burst_bytes: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            flows: BTreeMap::new(),
            order: BTreeSet::new(),
            served_bytes: 0,
            last_number: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn has(&self, flow: FlowId) -> bool {
        self.first_of(flow).is_some()
    }

    pub fn push(&mut self, flow: FlowId, bytes: usize, request: T) -> Entry {
        self.last_number += 1;
        let number = self.last_number;
        if !self.has(flow) {
            let paid_bytes = self.leave(flow).map_or(0, |it| it.due_bytes);
            self.line_up(
                flow,
                paid_bytes.saturating_sub(self.served_bytes) as usize + bytes,
            );
        }
        self.requests
            .insert(Entry { flow, number }, (bytes, request));
        Entry { flow, number }
    }

    /// `None` once the request has left the queue.
    pub fn get_mut(&mut self, entry: Entry) -> Option<&mut T> {
        self.requests.get_mut(&entry).map(|(_, request)| request)
    }

    /// Withdraws a request. `None` if it has had its turn.
    pub fn remove(&mut self, entry: Entry) -> Option<T> {
        let (_, request) = self.requests.remove(&entry)?;
        if !self.has(entry.flow) {
            self.leave(entry.flow);
        }
        Some(request)
    }

    /// Takes the request whose turn it is, with its bytes, if those fit.
    pub fn pop_if(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<(Entry, usize, T)> {
        let (flow, due_bytes, (entry, bytes)) = loop {
            let &(rank, due_bytes, connection) = self.order.first()?;
            let flow = FlowId { rank, connection };
            match self.first_of(flow) {
                Some(first) => break (flow, due_bytes, first),
                None => self.leave(flow),
            };
        };
        let (_, request) = fits(bytes).then(|| self.requests.remove(&entry))??;
        self.served_bytes = self.served_bytes.max(due_bytes);
        let burst_bytes = self.flows[&flow].burst_bytes;
        match self.first_of(flow).map(|(_, next)| burst_bytes + next) {
            Some(burst_bytes @ ..=BURST_BYTES) => {
                let longer = Flow {
                    due_bytes,
                    burst_bytes,
                };
                self.flows.insert(flow, longer);
            }
            owed_bytes => {
                self.leave(flow);
                let owed_bytes = owed_bytes.unwrap_or(burst_bytes);
                if owed_bytes > 0 || self.has(flow) {
                    self.line_up(flow, owed_bytes);
                }
            }
        }
        if self.is_empty() {
            self.flows.clear();
            self.order.clear();
        }
        Some((entry, bytes, request))
    }

    /// The oldest request of `flow`, and its bytes.
    fn first_of(&self, flow: FlowId) -> Option<(Entry, usize)> {
        let (entry, (bytes, _)) = self.requests.range(Entry { flow, number: 0 }..).next()?;
        (entry.flow == flow).then_some((*entry, *bytes))
    }

    fn line_up(&mut self, flow: FlowId, bytes: usize) {
        let due_bytes = self.served_bytes + bytes as u64;
        let burst_bytes = 0;
        self.order.insert((flow.rank, due_bytes, flow.connection));
        self.flows.insert(
            flow,
            Flow {
                due_bytes,
                burst_bytes,
            },
        );
        assert_eq!(self.order.len(), self.flows.len(), "a flow has one place");
    }

    fn leave(&mut self, flow: FlowId) -> Option<Flow> {
        let left = self.flows.remove(&flow)?;
        let had_place = self
            .order
            .remove(&(flow.rank, left.due_bytes, flow.connection));
        assert!(had_place, "a flow has one place");
        Some(left)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn flow(number: usize) -> FlowId {
        ConnectionId(number as u64).into()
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
        let late = queue.push(FlowId { rank: 1, ..flow(0) }, 1, 0);
        queue.push(flow(1), 1000, 1);
        assert!(queue.pop_if(|bytes| bytes < 1000).is_none());
        assert_eq!([pop(&mut queue), pop(&mut queue)], [1, 0]);
        assert!(queue.is_empty() && queue.remove(late).is_none());
    }
}
