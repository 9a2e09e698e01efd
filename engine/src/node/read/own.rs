//! A core's part of a range: it picks from the indexes of its own shards, and encodes their pairs.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use smallvec::SmallVec;

use crate::env::Env;
use crate::error::Error;
use crate::ids::ShardId;
use crate::limits::READ_TURN_KEYS;
use crate::mvcc::pages::Pinned;
use crate::mvcc::read::{Picker, Picks, Place, Run};
use crate::mvcc::{PageId, Value};
use crate::node::counts;
use crate::node::message::{EncodePairs, PickPairs, Picked};
use crate::node::shards::Shards;

/// Each shard adds this many keys to a turn, since it picks more than its mean share.
const SHARD_KEYS: usize = 32;

/// A core encodes no more than this unasked.
const EAGER_BYTES_MAX: u64 = 64 << 10;

/// Pages that are loaded after a cache miss.
const PAGES_AHEAD: usize = 64;

/// Values are scattered in memory. Touching this many before they are copied lets the CPU's cache
/// misses overlap.
const PREFETCH_BATCH: usize = 16;

/// The CPU fetches the rest of a longer value by itself.
const PREFETCH_LINES: usize = 6;
const CACHE_LINE_BYTES: usize = 64;

/// See [`PickPairs`].
pub(crate) async fn pick<E: Env>(
    shards: &Shards<E>,
    ask: &PickPairs,
) -> Result<Option<Box<Picked>>, Error> {
    let turn = READ_TURN_KEYS + SHARD_KEYS * ask.shards.len();
    let (mut budget, mut picks) = (turn, Picks::default());
    for id in &ask.shards {
        let (store, mut picker) = (&shards.own(*id).store, Picker::new(&ask.search, *id));
        while !picker.step(&store.borrow().index, &mut budget, &mut picks)? {
            if !ask.is_heavy {
                return Ok(None);
            }
            shards.context.steps.next::<E>().await;
            budget = turn;
        }
    }
    let mut run = None;
    if (1..=ask.encodes_max).contains(&picks.candidates()) && picks.bytes <= EAGER_BYTES_MAX {
        let all = EncodePairs {
            places: picks.clone().into_order().collect(),
            rev: ask.search.rev,
            keys_only: ask.search.keys_only,
        };
        run = Some(encode(shards, &all).await?);
    }
    Ok(Some(Box::new(Picked { picks, run })))
}

/// See [`EncodePairs`].
pub(crate) async fn encode<E: Env>(shards: &Shards<E>, ask: &EncodePairs) -> Result<Run, Error> {
    let (mut run, mut pinned) = (Run::with_room_for(&ask.places), Vec::new());
    while run.len() < ask.places.len() {
        if !encode_batch(shards, ask, &mut run)? {
            pinned.clear();
            pinned = Box::pin(load_ahead(shards, &ask.places[run.len()..], ask.rev)).await?;
        }
    }
    let values = if ask.keys_only { 0 } else { run.len() };
    counts::add(&shards.context.counts.values_read, values as u64);
    Ok(run)
}

/// Appends the next few pairs to `run`. Returns false if it stopped at a page that is not cached.
fn encode_batch<E: Env>(
    shards: &Shards<E>,
    ask: &EncodePairs,
    run: &mut Run,
) -> Result<bool, Error> {
    type Batch<T> = SmallVec<[T; PREFETCH_BATCH]>;
    let places = ask.places[run.len()..].iter().take(PREFETCH_BATCH);
    let stores: Batch<_> = places
        .clone()
        .map(|it| shards.own(it.shard).store.borrow())
        .collect();
    let views: Batch<_> = stores.iter().map(|store| store.pages.view()).collect();
    let mut pairs = Batch::new();
    for ((place, store), view) in places.zip(&stores).zip(&views) {
        let (key, version) = store.index.picked(place.id, ask.rev)?;
        let value = match &version.value {
            _ if ask.keys_only => None,
            Value::Staged(value) => Some(&value[..]),
            Value::Sealed(slot) if slot.len > 0 => match view.peek(slot) {
                None => break,
                found => found,
            },
            Value::Sealed(_) | Value::Deleted => Some(&[][..]),
        };
        pairs.push((key, version, value));
    }
    let values = pairs.iter().filter_map(|pair| pair.2);
    let lines =
        values.flat_map(|value| value.iter().step_by(CACHE_LINE_BYTES).take(PREFETCH_LINES));
    std::hint::black_box(lines.fold(0, |touched, byte| touched ^ byte));
    for (key, version, value) in &pairs {
        run.push(key, version, *value);
    }
    Ok(pairs.len() == stores.len())
}

/// Pins the pages of the first `places`, cached or not, so that loading one evicts no other.
async fn load_ahead<E: Env>(
    shards: &Shards<E>,
    places: &[Place],
    rev: i64,
) -> Result<Vec<Option<Pinned>>, Error> {
    let mut needed: BTreeMap<ShardId, BTreeSet<PageId>> = BTreeMap::new();
    let mut pages = 0;
    for place in places {
        let store = shards.own(place.shard).store.borrow();
        if let Value::Sealed(slot) = &store.index.picked(place.id, rev)?.1.value
            && slot.len > 0
        {
            pages += usize::from(needed.entry(place.shard).or_default().insert(slot.page));
        }
        if pages == PAGES_AHEAD {
            break;
        }
    }
    let load = async |(id, pages)| shards.own(id).load(&Vec::from_iter(pages)).await;
    try_join_all(needed.into_iter().map(load)).await
}
