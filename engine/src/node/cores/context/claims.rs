//! A core's lock table (protocol.md, rule 3). A write that spans cores claims its keys, ranges and
//! leases on each of them. Any other write takes a claim only to wait for such a one. A claim is
//! granted once no earlier one conflicts with it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::Bytes;

use crate::error::Error;
use crate::keys::{IntervalId, Intervals, KeyRange};
use crate::request::footprint::{Access, Footprint, Resource};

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
        Some(self.claim(self.if_taken(footprint)?))
    }

    /// Whether a write with this footprint would have to wait.
    pub fn is_taken(&self, footprint: impl FnOnce() -> Footprint) -> bool {
        self.if_taken(footprint).is_some()
    }

    fn if_taken(&self, footprint: impl FnOnce() -> Footprint) -> Option<Footprint> {
        let footprint = (!self.0.borrow().entries.is_empty()).then(footprint)?;
        footprint.0.iter().find_map(|(resource, access)| {
            let queues = &self.0.borrow().queues;
            match resource {
                Resource::Keys(range) => queues.on_keys(range, *access, u64::MAX),
                Resource::Lease(id) => queues.on_lease(*id, *access, u64::MAX),
            }
        })?;
        Some(footprint)
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn count(&self) -> usize {
        self.0.borrow().entries.len()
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
    /// Whether this claim is for writing `key`, and no earlier one concerns that.
    pub fn may_write(&self, key: &Bytes) -> bool {
        let (queues, key) = (&self.claims.0.borrow().queues, KeyRange::One(key.clone()));
        queues.on_keys(&key, Access::Write, self.number).is_none()
            && queues
                .on_keys(&key, Access::Read, self.number + 1)
                .is_some()
    }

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
    queues: Queues,
}

struct Entry {
    places: Vec<(Place, Access)>,
    /// No earlier claim conflicts with so many of `places`, or ever will.
    free: usize,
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
        let queue = |(resource, access)| (self.queues.add(resource, access, number), access);
        let entry = Entry {
            places: footprint.0.into_iter().map(queue).collect(),
            free: 0,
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
        for place in entry.places {
            self.queues.remove(place, number);
        }
        assert!(
            !self.entries.is_empty() || self.queues.is_empty(),
            "a claim leaves nothing behind"
        );
        let granted = entry.blocks.into_iter().filter_map(|it| self.try_grant(it));
        granted.chain(entry.waker).collect()
    }

    /// Otherwise the claim waits for one of those in its way, taken at random. So of n claims on a
    /// busy key, each is looked at about log n times.
    fn try_grant(&mut self, number: u64) -> Option<Waker> {
        let entry = self
            .entries
            .get_mut(&number)
            .filter(|it| it.is_granted.is_none())?;
        let blocker = |place: &(Place, Access)| self.queues.blocker(*place, number);
        while let Some(place) = entry.places.get(entry.free) {
            if let Some(blocker) = blocker(place) {
                assert!(blocker < number, "a claim waits only for earlier ones");
                let blocker = self.entries.get_mut(&blocker).expect("it is queued");
                blocker.blocks.push(number);
                return None;
            }
            entry.free += 1;
        }
        debug_assert_eq!(
            entry.places.iter().find_map(blocker),
            None,
            "granted claims never conflict"
        );
        entry.decide(true)
    }
}

/// The numbers of the claims, by what they claim.
#[derive(Default)]
struct Queues {
    /// By access.
    keys: [Intervals; 2],
    leases: BTreeSet<(i64, Access, u64)>,
}

/// A resource in the [`Queues`].
#[derive(Clone, Copy)]
enum Place {
    Keys(IntervalId),
    Lease(i64),
}

impl Queues {
    fn add(&mut self, resource: Resource, access: Access, number: u64) -> Place {
        match resource {
            Resource::Keys(range) => Place::Keys(self.keys[access as usize].insert(range, number)),
            Resource::Lease(id) => {
                self.leases.insert((id, access, number));
                Place::Lease(id)
            }
        }
    }

    fn remove(&mut self, (place, access): (Place, Access), number: u64) {
        match place {
            Place::Keys(id) => self.keys[access as usize].remove(id),
            Place::Lease(id) => _ = self.leases.remove(&(id, access, number)),
        }
    }

    fn is_empty(&self) -> bool {
        self.keys.iter().all(Intervals::is_empty) && self.leases.is_empty()
    }

    /// A claim before `number` that conflicts.
    fn blocker(&self, (place, access): (Place, Access), number: u64) -> Option<u64> {
        match place {
            Place::Keys(id) => self.on_keys(self.keys[access as usize].range(id), access, number),
            Place::Lease(id) => self.on_lease(id, access, number),
        }
    }

    fn on_keys(&self, range: &KeyRange, access: Access, before: u64) -> Option<u64> {
        conflicting(access).find_map(|other| self.keys[other as usize].overlap(range, before))
    }

    fn on_lease(&self, id: i64, access: Access, before: u64) -> Option<u64> {
        let earlier = |other| self.leases.range((id, other, 0)..(id, other, before));
        conflicting(access).find_map(|other| Some(earlier(other).next_back()?.2))
    }
}

fn conflicting(access: Access) -> impl Iterator<Item = Access> {
    std::iter::once(Access::Write).chain((access == Access::Write).then_some(Access::Read))
}

#[cfg(test)]
mod tests;
