//! Finds the leases that have begun and ended, which no watch tells, by listing them all.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use client::Status;
use futures::future::try_join_all;

use super::segment::{Batch, Listing};
use crate::remote::Remote;

/// The time between listings, for each lease. It bounds what they cost the cluster.
const PAUSE_PER_LEASE: Duration = Duration::from_micros(100);

const CALLS_MAX: usize = 64;

pub struct Lister {
    /// The last listing, or at first the leases of the newest snapshot.
    known: BTreeSet<i64>,
    /// `None` if the next listing is to be archived whole.
    listed_at: Option<Instant>,
}

impl Lister {
    pub fn new(saved: &[(i64, i64)]) -> Self {
        Self {
            known: saved.iter().map(|it| it.0).collect(),
            listed_at: None,
        }
    }

    /// For after a snapshot, which may have leases that no listing had.
    pub fn begin_again(&mut self) {
        self.listed_at = None;
    }

    /// Adds a listing if one is due, and the TTLs of new leases and of the events'.
    pub async fn describe(&mut self, remote: &Remote, batch: &mut Batch) -> Result<(), Status> {
        let pairs = batch.events.iter().filter_map(|event| event.kv.as_ref());
        let mut wanted: BTreeSet<_> = pairs.map(|kv| kv.lease).filter(|id| *id != 0).collect();
        let pause = PAUSE_PER_LEASE * self.known.len() as u32;
        if self.listed_at.is_none_or(|it| it.elapsed() >= pause) {
            let now = BTreeSet::from_iter(remote.leases().await?);
            wanted.extend(now.difference(&self.known));
            let is_whole = self.listed_at.replace(Instant::now()).is_none();
            if is_whole {
                self.known.clear();
            }
            batch.listing = Some(Listing {
                is_whole,
                added: now.difference(&self.known).copied().collect(),
                ended: self.known.difference(&now).copied().collect(),
            });
            self.known = now;
        }
        for ids in Vec::from_iter(wanted).chunks(CALLS_MAX) {
            let ttls = try_join_all(ids.iter().map(|id| remote.granted_ttl(*id))).await?;
            let known = ids.iter().zip(ttls).filter_map(|it| Some((*it.0, it.1?)));
            batch.leases.extend(known);
        }
        Ok(())
    }
}
