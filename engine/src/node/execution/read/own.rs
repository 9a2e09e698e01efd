//! A core's part of a range: it picks from the indexes of its own shards, and encodes their pairs.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;

use futures::future::try_join_all;

use crate::env::activity::Activity;
use crate::env::turn::{self, pace};
use crate::error::Error;
use crate::ids::ShardId;
use crate::limits::{READ_TURN_KEYS, STEP_KEYS};
use crate::mvcc::pages::{Access, Fetch, PagesView, Reading};
use crate::mvcc::read::{Picker, Picks, Place, Run};
use crate::mvcc::{Index, Value, Version};
use crate::node::cores::context::counts;
use crate::node::cores::message::{EncodePairs, PickPairs, Picked, Turn};
use crate::node::execution::shards::Shards;
use crate::request::route::ShardList;

/// Each shard adds this many keys to a turn, since it picks more than its mean share.
pub(super) const SHARD_KEYS: usize = 32;

/// A core encodes no more than this unasked.
const EAGER_BYTES_MAX: u64 = 64 << 10;

/// Reads that one range has in a core's ring at once.
const CORE_READS_MAX: usize = 32;
/// Values are scattered in memory. Touching this many before they are copied lets the CPU's cache
/// misses overlap.
const PREFETCH_BATCH: usize = 16;

/// The CPU fetches the rest of a longer value by itself.
const PREFETCH_LINES: usize = 6;
const CACHE_LINE_BYTES: usize = 64;

/// See [`PickPairs`].
pub(crate) async fn pick(shards: &Shards, ask: &PickPairs) -> Result<Option<Box<Picked>>, Error> {
    let turn = if ask.is_heavy {
        STEP_KEYS
    } else {
        READ_TURN_KEYS + SHARD_KEYS * ask.shards.len()
    };
    let (mut budget, mut picks) = (turn, Picks::default());
    for id in &ask.shards {
        let (store, mut picker) = (&shards.own(*id).store, Picker::new(&ask.search, *id));
        let mut reserved = None;
        while !picker.step(&store.borrow().index, &mut budget, &mut picks)? {
            if !ask.is_heavy {
                return Ok(None);
            }
            pace().await;
            reserved.take();
            let room = shards
                .context
                .pressure
                .reserve(picker.step_bytes(), Error::NoMemoryToRead);
            reserved = Some(Box::pin(room).await?);
            budget = turn;
        }
    }
    let mut run = None;
    if (1..=ask.encodes_max).contains(&picks.candidates()) && picks.bytes <= EAGER_BYTES_MAX {
        let places: Vec<_> = picks.in_order().map(|it| it.1).collect();
        let mut encoder = Encoder::new(shards, Access::List);
        encoder.encode(&Turn {
            places,
            rev: ask.search.rev,
            keys_only: ask.search.keys_only,
        })?;
        // It loads nothing, since the search may be repeated.
        run = encoder
            .lacking
            .is_empty()
            .then(|| encoder.finish().remove(0));
    }
    Ok(Some(Box::new(Picked { picks, run })))
}

/// See [`EncodePairs`].
pub(crate) async fn encode(shards: &Shards, ask: &EncodePairs) -> Result<Vec<Run>, Error> {
    let mut encoder = Encoder::new(shards, ask.access);
    for turn in &ask.turns {
        pace().await;
        encoder.encode(turn)?;
        if let (Some(reserved), Some(run)) = (&ask.reserved, encoder.runs.last()) {
            reserved.spend(run.bytes.capacity() as u64);
        }
    }
    while !encoder.lacking.is_empty() {
        // The pages of a list queue for the disk, and those of a get do not.
        let activity = if ask.access == Access::List {
            Activity::LargeRead
        } else {
            turn::activity()
        };
        Box::pin(turn::scope(activity, encoder.fill(ask))).await?;
    }
    Ok(encoder.finish())
}

/// Where the value of a pair goes.
struct Blank {
    place: Place,
    rev: i64,
    run: usize,
    offset: usize,
}

/// Encodes pairs with blanks for the values that are not in memory, and then fills those.
struct Encoder<'a> {
    shards: &'a Shards,
    values: usize,
    access: Access,
    runs: Vec<Run>,
    lacking: BTreeMap<ShardId, Fetch<Blank>>,
}

impl<'a> Encoder<'a> {
    fn new(shards: &'a Shards, access: Access) -> Self {
        Self {
            shards,
            values: 0,
            access,
            runs: Vec::new(),
            lacking: BTreeMap::new(),
        }
    }

    /// Adds a run.
    fn encode(&mut self, turn: &Turn) -> Result<(), Error> {
        let places = &turn.places;
        self.values += usize::from(!turn.keys_only) * places.len();
        // Each shard is borrowed once, and not for each pair.
        let mut ids = ShardList::new();
        let mut numbers = vec![usize::MAX; usize::from(self.shards.context.shards)];
        for place in places {
            let number = &mut numbers[usize::from(place.shard.0)];
            if *number == usize::MAX {
                *number = ids.len();
                ids.push(place.shard);
            }
        }
        let stores = Vec::from_iter(ids.iter().map(|id| self.shards.own(*id).store.borrow()));
        let views = Vec::from_iter(
            stores
                .iter()
                .map(|it| (&it.index, it.pages.view(self.access))),
        );
        let view_of = |place: &Place| &views[numbers[usize::from(place.shard.0)]];
        let (mut run, mut versions) = (
            Run::with_room_for(places),
            Vec::with_capacity(PREFETCH_BATCH),
        );
        for batch in places.chunks(PREFETCH_BATCH) {
            versions.clear();
            for place in batch {
                versions.push(view_of(place).0.picked(place.id, turn.rev)?);
            }
            self.encode_batch(turn, batch, &versions, view_of, &mut run);
        }
        self.runs.push(run);
        Ok(())
    }

    fn encode_batch<'v, 's: 'v>(
        &mut self,
        &Turn { rev, keys_only, .. }: &Turn,
        places: &[Place],
        versions: &[Cow<'_, Version>],
        view_of: impl Fn(&Place) -> &'v (&'s Index, PagesView<'s>),
        out: &mut Run,
    ) {
        let mut values = [None; PREFETCH_BATCH];
        for ((value, version), place) in values.iter_mut().zip(versions).zip(places) {
            *value = match &version.value {
                _ if keys_only => None,
                Value::Staged(value) => Some(&value[..]),
                Value::Sealed(slot) if slot.len > 0 => view_of(place).1.peek(slot),
                Value::Sealed(_) | Value::Deleted => Some(&[][..]),
            };
        }
        let lines = values
            .iter()
            .flatten()
            .flat_map(|value| value.iter().step_by(CACHE_LINE_BYTES).take(PREFETCH_LINES));
        std::hint::black_box(lines.fold(0, |touched, byte| touched ^ byte));
        for (at, &place) in places.iter().enumerate() {
            let (key, version) = (view_of(&place).0.picked_key(place.id), &versions[at]);
            match (values[at], version.slot()) {
                (None, Some(slot)) if !keys_only => {
                    let (run, offset) = (self.runs.len(), out.push_blank(key, version));
                    self.lacking.entry(place.shard).or_default().add(
                        slot,
                        Blank {
                            place,
                            rev,
                            run,
                            offset,
                        },
                    );
                }
                (value, _) => out.push(key, version, value),
            }
        }
    }

    /// Afterwards only the values that have moved meanwhile are lacking.
    async fn fill(&mut self, ask: &EncodePairs) -> Result<(), Error> {
        let (lacking, runs) = (
            std::mem::take(&mut self.lacking),
            RefCell::new(&mut self.runs),
        );
        let how = Reading {
            list: None,
            access: self.access,
            depth: CORE_READS_MAX.div_ceil(lacking.len()),
            held: ask.held.as_ref(),
        };
        let fill = |blank: Blank, value: &[u8]| {
            runs.borrow_mut()[blank.run].bytes[blank.offset..][..value.len()]
                .copy_from_slice(value);
        };
        let fetch = async |(shard, fetch): (ShardId, Fetch<Blank>)| {
            let pages = self.shards.own(shard).pages();
            fetch.run(&pages, how, fill).await
        };
        for blank in try_join_all(lacking.into_iter().map(fetch))
            .await?
            .into_iter()
            .flatten()
        {
            let Place { shard, id, .. } = blank.place;
            let slot = self
                .shards
                .own(shard)
                .store
                .borrow()
                .index
                .picked(id, blank.rev)?
                .slot();
            self.lacking
                .entry(shard)
                .or_default()
                .add(slot.expect("a value stays sealed"), blank);
        }
        Ok(())
    }

    fn finish(self) -> Vec<Run> {
        counts::add(&self.shards.context.counts.values_read, self.values as u64);
        self.runs
    }
}
