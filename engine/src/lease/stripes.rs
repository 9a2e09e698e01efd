//! A map by lease that all cores share.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::ids::LeaseId;

/// There are 2^N locks, so that cores seldom wait for each other.
const STRIPE_BITS: u32 = 8;

#[derive(Debug)]
pub(super) struct Stripes<T>(Box<[Stripe<T>]>);

#[derive(Debug)]
#[repr(align(128))]
struct Stripe<T>(Mutex<BTreeMap<LeaseId, T>>);

impl<T> Stripe<T> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<LeaseId, T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Default for Stripes<T> {
    fn default() -> Self {
        Self(
            (0..1 << STRIPE_BITS)
                .map(|_| Stripe(Mutex::default()))
                .collect(),
        )
    }
}

impl<T> Stripes<T> {
    /// Locks the part of the map where `id` belongs.
    pub fn of(&self, id: LeaseId) -> MutexGuard<'_, BTreeMap<LeaseId, T>> {
        // Clients may choose ids that differ in any bits.
        let mixed = (id.0 as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0[(mixed >> (u64::BITS - STRIPE_BITS)) as usize].lock()
    }

    pub fn clear(&self) {
        self.0.iter().for_each(|stripe| stripe.lock().clear());
    }
}
