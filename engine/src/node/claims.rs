//! A core's lock table (protocol.md, rule 3). A write that spans cores claims its keys, ranges and
//! leases on each of them. Any other write takes a claim only to wait for such a one. A claim is
//! granted once no earlier one conflicts with it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use smallvec::SmallVec;

use crate::error::Error;
use crate::keys::KeyRange;
use crate::node::request::{Op, PutRequest, TxnRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// From the first key up to the second, if there is one.
    Span(Bytes, Option<Bytes>),
    /// A put reads its lease, and a revoke writes it.
    Lease(i64),
    Key(Bytes),
}

impl From<&KeyRange> for Resource {
    fn from(range: &KeyRange) -> Self {
        match range {
            KeyRange::One(key) => Self::Key(key.clone()),
            _ => Self::Span(range.start().clone(), range.end().cloned()),
        }
    }
}

impl Resource {
    /// Whether this is a span with a key of `other`.
    fn reaches(&self, other: &Self) -> bool {
        let is_below = |key: &Bytes, end: &Option<Bytes>| end.as_ref().is_none_or(|end| key < end);
        match (self, other) {
            (Self::Span(start, end), Self::Key(key)) => start <= key && is_below(key, end),
            (Self::Span(start, end), Self::Span(from, to)) => {
                is_below(from, end) && is_below(start, to)
            }
            _ => false,
        }
    }
}

/// All that a write may read or change.
#[derive(Clone, Debug, Default)]
pub struct Footprint(pub Vec<(Resource, Access)>);

impl Footprint {
    pub fn of_put(put: &PutRequest) -> Self {
        let mut footprint = Self::default();
        footprint.add_put(put);
        footprint
    }

    /// Covers both branches.
    pub fn of_txn(txn: &TxnRequest) -> Self {
        let mut footprint = Self::default();
        footprint.add_txn(txn);
        footprint
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.0.push((Resource::Key(put.key.clone()), Access::Write));
        if put.lease != 0 {
            self.0.push((Resource::Lease(put.lease), Access::Read));
        }
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        self.0.extend(
            txn.compare
                .iter()
                .map(|it| (Resource::from(&it.range), Access::Read)),
        );
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(request) => self.0.push(((&request.range).into(), Access::Read)),
                Op::Put(request) => self.add_put(request),
                Op::Delete { request, .. } => self.0.push(((&request.range).into(), Access::Write)),
                Op::Txn(inner) => self.add_txn(inner),
                Op::Refused(_) => {}
            }
        }
    }
}

/// Clones share the table.
#[derive(Clone, Default)]
pub(crate) struct Claims(Rc<RefCell<Table>>);

impl Claims {
    /// Queues a claim behind all earlier ones.
    pub fn claim(&self, footprint: Footprint) -> Claim {
        let number = self.0.borrow_mut().add(footprint);
        Claim {
            claims: self.clone(),
            number,
        }
    }

    /// `None` if a write with this footprint may be evaluated and staged now, without yielding.
    pub fn claim_if_taken(&self, footprint: impl FnOnce() -> Footprint) -> Option<Claim> {
        let footprint = (!self.0.borrow().entries.is_empty()).then(footprint)?;
        self.0.borrow().blocker(&footprint, u64::MAX)?;
        Some(self.claim(footprint))
    }

    /// Fails the claims that wait, so that their writes can go to the next leader.
    pub fn refuse_waiting(&self) {
        let mut table = self.0.borrow_mut();
        let wakers: Vec<_> = table
            .entries
            .values_mut()
            .filter_map(|it| it.decide(false))
            .collect();
        drop(table);
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// A place in the table, released on drop.
pub(crate) struct Claim {
    claims: Claims,
    number: u64,
}

impl Claim {
    /// # Errors
    /// The leadership ended first, or the claim was released.
    pub fn granted(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let (claims, number) = (self.claims.clone(), self.number);
        poll_fn(move |cx| {
            let mut table = claims.0.borrow_mut();
            match table.entries.get_mut(&number) {
                Some(entry) if entry.is_granted == Some(true) => Poll::Ready(Ok(())),
                Some(entry) if entry.is_granted.is_none() => {
                    entry.waker = Some(cx.waker().clone());
                    Poll::Pending
                }
                _ => Poll::Ready(Err(Error::NoLeader)),
            }
        })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // A waker may own a task with a claim, so none is dropped while the table is borrowed.
        let wakers = self.claims.0.borrow_mut().remove(self.number);
        wakers.into_iter().for_each(Waker::wake);
    }
}

#[derive(Default)]
struct Table {
    last_number: u64,
    entries: BTreeMap<u64, Entry>,
    /// The claims on each resource, oldest first.
    queues: BTreeMap<Resource, SmallVec<[(u64, Access); 2]>>,
}

struct Entry {
    footprint: Footprint,
    /// `None` while it waits.
    is_granted: Option<bool>,
    waker: Option<Waker>,
    /// The claims to look at again when this one is gone.
    blocks: Vec<u64>,
}

impl Entry {
    fn decide(&mut self, is_granted: bool) -> Option<Waker> {
        self.is_granted.get_or_insert(is_granted);
        self.waker.take()
    }
}

impl Table {
    fn add(&mut self, footprint: Footprint) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        for (resource, access) in &footprint.0 {
            self.queues
                .entry(resource.clone())
                .or_default()
                .push((number, *access));
        }
        let entry = Entry {
            footprint,
            is_granted: None,
            waker: None,
            blocks: Vec::new(),
        };
        self.entries.insert(number, entry);
        self.try_grant(number);
        number
    }

    fn remove(&mut self, number: u64) -> Vec<Waker> {
        let entry = self
            .entries
            .remove(&number)
            .expect("a claim is released once");
        for (resource, _) in entry.footprint.0 {
            let MapEntry::Occupied(mut queue) = self.queues.entry(resource) else {
                unreachable!("a claim is queued for all of its footprint");
            };
            let at = queue.get().partition_point(|it| it.0 < number);
            assert_eq!(queue.get_mut().remove(at).0, number, "queues are in order");
            if queue.get().is_empty() {
                queue.remove();
            }
        }
        let granted = entry.blocks.into_iter().filter_map(|it| self.try_grant(it));
        granted.chain(entry.waker).collect()
    }

    fn try_grant(&mut self, number: u64) -> Option<Waker> {
        let Some(blocker) = self.blocker(&self.entries.get(&number)?.footprint, number) else {
            return self.entries.get_mut(&number)?.decide(true);
        };
        let blocker = self.entries.get_mut(&blocker).expect("it is queued");
        blocker.blocks.push(number);
        None
    }

    /// The latest claim before `number` that conflicts. Waiting for that one, claims on a busy key
    /// form a chain, and a release looks at few.
    fn blocker(&self, footprint: &Footprint, number: u64) -> Option<u64> {
        let of_resource = |(resource, access): &(Resource, Access)| {
            let spans = self
                .queues
                .iter()
                .take_while(|(it, _)| matches!(it, Resource::Span(..)));
            let spans = spans.filter(|(span, _)| span.reaches(resource));
            let others = match resource {
                Resource::Span(start, _) => self.queues.range(Resource::Key(start.clone())..),
                _ => self.queues.range(resource..),
            };
            let others = others.take_while(|(it, _)| *it == resource || resource.reaches(it));
            let latest = spans.chain(others).filter_map(|(_, queue)| {
                let mut earlier = queue[..queue.partition_point(|it| it.0 < number)].iter();
                earlier.rfind(|it| it.1 == Access::Write || *access == Access::Write)
            });
            latest.map(|it| it.0).max()
        };
        footprint.0.iter().filter_map(of_resource).max()
    }
}

#[cfg(test)]
mod tests;
