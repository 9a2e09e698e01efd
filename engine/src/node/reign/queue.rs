//! FIFO queue of multi-shard operations. While a shard applies backpressure, transactions
//! wait for page writes to catch up. Deletes and revokes overtake them because they free space.
//! Transactions on different keys leave it together, and share their round trips between cores.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::keys::KeyRange;
use crate::node::check;
use crate::node::cost::ReadCost;
use crate::node::message::{Responder, RevokeLease};
use crate::node::request::{DeleteRequest, TxnRequest};

/// A transaction runs despite backpressure after waiting this long with no other transaction
/// running.
const PAGES_WAIT_MAX: Duration = Duration::from_secs(10);

/// Limits on a round of several transactions. Their shards admit each as if it were the only one,
/// and take no other writes meanwhile.
const ROUND_MAX: usize = 64;
const ROUND_BYTES_MAX: usize = 128 << 10;

#[derive(Clone, Debug)]
pub enum MultiShardOp {
    Txn(Box<TxnRequest>),
    /// A range delete.
    Delete(DeleteRequest),
    /// Revokes a lease and deletes its keys.
    Revoke(RevokeLease),
    /// The same, if the lease with this id is still expired by then.
    Expire(i64),
}

/// A queued operation.
pub struct Waiting {
    pub op: MultiShardOp,
    /// Memory budget per shard.
    pub budget: ReadCost,
    pub responder: Responder,
}

#[derive(Default)]
pub struct Queue {
    txns: VecDeque<(Arrival, Waiting)>,
    others: VecDeque<(Arrival, Waiting)>,
    came: u64,
    /// When a transaction was last dequeued.
    last_ns: u64,
}

#[derive(Clone, Copy)]
struct Arrival {
    number: u64,
    since_ns: u64,
}

impl Queue {
    /// Enqueues an operation that arrived at `now_ns`.
    pub fn push(&mut self, waiting: Waiting, now_ns: u64) {
        self.came += 1;
        let place = Arrival {
            number: self.came,
            since_ns: now_ns,
        };
        match waiting.op {
            MultiShardOp::Txn(_) => self.txns.push_back((place, waiting)),
            _ => self.others.push_back((place, waiting)),
        }
    }

    /// Dequeues the next runnable operation, if any, and the transactions behind it for as long as
    /// their order cannot matter. `is_behind` means a shard is applying backpressure.
    pub fn next_round(&mut self, now_ns: u64, is_behind: bool) -> Option<Vec<Waiting>> {
        let mut round = vec![self.next(now_ns, is_behind)?];
        let (mut keys, mut bytes) = (BTreeSet::new(), 0);
        let mut fits = |waiting: &Waiting| {
            let MultiShardOp::Txn(txn) = &waiting.op else {
                return false;
            };
            let mut own = Vec::new();
            let is_apart = txn.all_ranges(&mut |range| match range {
                KeyRange::One(key) if !keys.contains(key) => {
                    own.push(key.clone());
                    true
                }
                _ => false,
            });
            keys.extend(own);
            bytes += check::txn_bytes(txn);
            is_apart && bytes <= ROUND_BYTES_MAX
        };
        if is_behind || self.txns.is_empty() || !fits(&round[0]) {
            return Some(round);
        }
        let other = self.others.front().map(|(place, _)| place.number);
        let mut joins = |(place, waiting): &mut (Arrival, Waiting)| {
            other.is_none_or(|other| place.number < other) && fits(waiting)
        };
        while round.len() < ROUND_MAX
            && let Some((_, waiting)) = self.txns.pop_front_if(&mut joins)
        {
            round.push(waiting);
        }
        Some(round)
    }

    fn next(&mut self, now_ns: u64, is_behind: bool) -> Option<Waiting> {
        let may_run = |place: &Arrival| {
            let waited = now_ns.saturating_sub(place.since_ns.max(self.last_ns));
            !is_behind || Duration::from_nanos(waited) >= PAGES_WAIT_MAX
        };
        let txn = self.txns.front().map(|(place, _)| place);
        let txn = txn.filter(|place| may_run(place)).map(|place| place.number);
        let other = self.others.front().map(|(place, _)| place.number);
        let takes_txn = txn.is_some_and(|txn| other.is_none_or(|other| txn < other));
        let next = if takes_txn {
            self.last_ns = now_ns;
            self.txns.pop_front()
        } else {
            self.others.pop_front()
        };
        next.map(|(_, waiting)| waiting)
    }

    pub fn is_empty(&self) -> bool {
        self.txns.is_empty() && self.others.is_empty()
    }

    /// Number of queued deletes and revokes.
    pub fn deletes(&self) -> usize {
        self.others.len()
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Waiting> {
        let all = self.txns.drain(..).chain(self.others.drain(..));
        all.map(|(_, waiting)| waiting)
    }
}

#[cfg(test)]
mod tests;
