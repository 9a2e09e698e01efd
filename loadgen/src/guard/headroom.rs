//! A Stoa member's limits besides the quota: the memory for its index, and its volumes. Only its
//! metrics have them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use super::quota::Limits;
use crate::client::{Options, metrics};
use crate::report::number;
use crate::shape::samples;

/// An upper estimate of what deleting a key adds to the index.
const DELETE_BYTES: u64 = 128;

pub struct Headroom {
    is_shared: bool,
    /// The most keys that the cleanup deletes.
    deleted_keys: u64,
    /// By endpoint: the index's size at the first look and at the last.
    indexes: BTreeMap<usize, (u64, u64)>,
    /// By endpoint: the free bytes of the fuller volume at the first look.
    volumes: BTreeMap<usize, u64>,
}

impl Headroom {
    pub fn new(is_shared: bool, deleted_keys: u64) -> Self {
        Self {
            is_shared,
            deleted_keys,
            indexes: BTreeMap::new(),
            volumes: BTreeMap::new(),
        }
    }

    /// Returns the bytes until the nearest limit, or which limit is too near to go on.
    pub async fn look(&mut self, options: &Options, timeout: Duration) -> Result<u64, String> {
        let scrape = |number| tokio::time::timeout(timeout, metrics::page(options, number));
        let mut room = u64::MAX;
        for (number, page) in join_all((0..options.endpoints.len()).map(scrape))
            .await
            .into_iter()
            .enumerate()
        {
            let page = page.ok().flatten().unwrap_or_default();
            room = room
                .min(self.in_index(number, &page)?)
                .min(self.on_volumes(number, &page)?);
        }
        Ok(room)
    }

    fn in_index(&mut self, number: usize, page: &str) -> Result<u64, String> {
        let [Some(used), Some(limit)] = ["stoa_index_bytes", "stoa_index_limit_bytes"]
            .map(|name| metrics::value(page, name).map(|it| it as u64))
        else {
            return Ok(u64::MAX);
        };
        let (first, last) = self.indexes.entry(number).or_insert((used, used));
        let cleanup = used
            .saturating_sub(*first)
            .min(self.deleted_keys.saturating_mul(DELETE_BYTES));
        let next_growth = used.saturating_sub(std::mem::replace(last, used));
        Limits::new(limit, *first, self.is_shared)
            .stop
            .checked_sub(used + cleanup + next_growth)
            .ok_or_else(|| {
                format!(
                    "a member's index takes {} of the {} that its memory allows",
                    number::bytes(used),
                    number::bytes(limit)
                )
            })
    }

    fn on_volumes(&mut self, number: usize, page: &str) -> Result<u64, String> {
        let Some(free) = samples(page, "stoa_volume_free_bytes")
            .map(|it| it.1 as u64)
            .min()
        else {
            return Ok(u64::MAX);
        };
        let first = *self.volumes.entry(number).or_insert(free);
        Limits::new(first, 0, self.is_shared)
            .stop
            .checked_sub(first.saturating_sub(free))
            .ok_or_else(|| format!("a member's volume has only {} free", number::bytes(free)))
    }
}
