//! A core's part of a range: it picks from the indexes of its own shards, and encodes their pairs.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::try_join_all;

use crate::env::activity::Activity;
use crate::env::reader::Reader;
use crate::env::turn::{self, pace};
use crate::error::Error;
use crate::format::kv_wire::KvFields;
use crate::format::page::Page;
use crate::ids::ShardId;
use crate::limits::{READ_TURN_KEYS, STEP_KEYS};
use crate::memory::Charge;
use crate::mvcc::packed::Packed;
use crate::mvcc::pages::{Access, Fetch, ListPlace, PagesView, Reading};
use crate::mvcc::read::{Picker, Picks, Place, Run, SHARED_BYTES_MIN, listed};
use crate::mvcc::version::PageSlot;
use crate::mvcc::{Value, Version};
use crate::node::cores::context::counts;
use crate::node::cores::message::{EncodePairs, PickPairs, Picked, Turn};
use crate::node::execution::shards::Shards;
use crate::node::shard::upkeep::cache;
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

static EMPTY: Bytes = Bytes::new();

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
                .relief
                .reserve(picker.step_bytes(), Error::NoMemoryToRead);
            reserved = Some(Box::pin(room).await?);
            budget = turn;
        }
    }
    let mut run = None;
    if (1..=ask.encodes_max).contains(&picks.candidates()) && picks.bytes <= EAGER_BYTES_MAX {
        let places: Vec<_> = picks.in_order().map(|it| it.1).collect();
        let mut encoder = Encoder::new(shards, Access::List, false);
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
    let mut encoder = Encoder::new(shards, ask.access, ask.shares);
    for turn in &ask.turns {
        pace().await;
        encoder.encode(turn)?;
        if let (Some(reserved), Some(run)) = (&ask.reserved, encoder.runs.last()) {
            reserved.spend(run.bytes.capacity() as u64);
        }
    }
    if ask.reserved.is_some() && encoder.lacking_shared_bytes > 0 {
        let pressure = &shards.context.relief;
        let reserved = pressure.reserve(encoder.lacking_shared_bytes, Error::NoMemoryToRead);
        encoder.reserved = Some(Box::pin(reserved).await?);
    }
    while !encoder.lacking.is_empty() {
        // The pages of a list queue for the disk, and those of a get do not.
        let activity = if ask.access == Access::List {
            Activity::LargeRead
        } else {
            turn::activity()
        };
        let reader = (ask.reader).unwrap_or_else(|| Reader(shards.context.entropy.next_u64()));
        Box::pin(turn::scope(activity, reader.scope(encoder.fill(ask)))).await?;
    }
    Ok(encoder.finish())
}

/// A pair as it lies in the index and the cache.
struct Pair<'a> {
    fields: KvFields<'a>,
    /// The rest of its key.
    suffix: &'a [u8],
    /// What holds its value, or else where that has to be loaded from.
    buffer: Result<&'a Bytes, PageSlot>,
    pages: &'a PagesView<'a>,
    page: Option<&'a Page>,
}

impl<'a> Pair<'a> {
    /// As far as the index knows it.
    #[inline(always)]
    fn new(
        [prefix, suffix]: [&'a [u8]; 2],
        version: &'a Packed,
        keys_only: bool,
        pages: &'a PagesView<'a>,
    ) -> Self {
        let version = version.unpack();
        let buffer = match (&version, version.slot()) {
            _ if keys_only => Ok(&EMPTY),
            (_, Some(slot)) if slot.len > 0 => Err(slot),
            (
                &Cow::Borrowed(Version {
                    value: Value::Staged(value),
                    ..
                }),
                _,
            ) => Ok(value),
            _ => Ok(&EMPTY),
        };
        let value = (!keys_only).then(|| buffer.map_or(&[][..], |it| it));
        Self {
            fields: listed(prefix, &version, value),
            suffix,
            buffer,
            pages,
            page: None,
        }
    }

    #[inline(always)]
    fn find_page(&mut self) {
        if let Err(slot) = &self.buffer {
            self.page = self.pages.page(slot.page);
        }
    }

    #[inline(always)]
    fn find_value(&mut self) {
        if let (Some(page), Err(slot)) = (self.page, &self.buffer)
            && let Some(value) = self.pages.value_in(page, slot)
        {
            (self.buffer, self.fields.value) = (Ok(page.image()), value);
        }
    }
}

/// Where the value of a pair goes.
struct Blank {
    place: Place,
    rev: i64,
    run: usize,
    /// In its bytes, or among its shared values.
    offset: usize,
}

/// Encodes pairs with blanks for the values that are not in memory, and then fills those.
struct Encoder<'a> {
    shards: &'a Shards,
    values: usize,
    access: Access,
    shares: bool,
    runs: Vec<Run>,
    lacking: BTreeMap<ShardId, Fetch<Blank>>,
    /// The size of the lacking values that get a buffer of their own.
    lacking_shared_bytes: u64,
    /// For those values.
    reserved: Option<Charge>,
}

impl<'a> Encoder<'a> {
    fn new(shards: &'a Shards, access: Access, shares: bool) -> Self {
        Self {
            shards,
            values: 0,
            access,
            shares,
            runs: Vec::new(),
            lacking: BTreeMap::new(),
            lacking_shared_bytes: 0,
            reserved: None,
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
        let mut run = Run::with_room_for(places, self.shares);
        let (mut versions, mut pairs) = (
            Vec::with_capacity(PREFETCH_BATCH),
            Vec::with_capacity(PREFETCH_BATCH),
        );
        // Each loop over a batch lets one kind of the CPU's cache misses overlap.
        for batch in places.chunks(PREFETCH_BATCH) {
            versions.clear();
            pairs.clear();
            for place in batch {
                let (index, pages) = &views[numbers[usize::from(place.shard.0)]];
                versions.push((
                    pages,
                    index.picked(place.id, turn.rev)?,
                    index.picked_key(place.id),
                ));
            }
            pairs.extend(
                versions
                    .iter()
                    .map(|&(pages, version, key)| Pair::new(key, version, turn.keys_only, pages)),
            );
            pairs.iter_mut().for_each(Pair::find_page);
            pairs.iter_mut().for_each(Pair::find_value);
            self.append(&pairs, batch, turn.rev, &mut run);
        }
        self.runs.push(run);
        Ok(())
    }

    fn append(&mut self, pairs: &[Pair<'_>], places: &[Place], rev: i64, out: &mut Run) {
        let shared_min = self.shared_min();
        for pair in pairs.iter().filter(|it| it.fields.value.len() < shared_min) {
            let lines = pair
                .fields
                .value
                .iter()
                .step_by(CACHE_LINE_BYTES)
                .take(PREFETCH_LINES);
            std::hint::black_box(lines.fold(0, |touched, byte| touched ^ byte));
        }
        for (
            Pair {
                fields,
                suffix,
                buffer,
                ..
            },
            &place,
        ) in pairs.iter().zip(places)
        {
            match *buffer {
                Ok(_) if fields.value.len() < shared_min => out.push(fields, suffix),
                Ok(buffer) => {
                    // As `slice_ref`, which is not inlined and checks its bounds twice.
                    let (at, len) = (
                        fields.value.as_ptr().addr() - buffer.as_ptr().addr(),
                        fields.value.len(),
                    );
                    out.push_shared(fields, suffix, len, buffer.slice(at..at + len));
                }
                Err(slot) => {
                    let offset = match slot.len as usize {
                        len if len < shared_min => out.push_blank(fields, suffix, len),
                        len => {
                            self.lacking_shared_bytes += len as u64;
                            out.push_shared(fields, suffix, len, Bytes::new())
                        }
                    };
                    let blank = Blank {
                        place,
                        rev,
                        run: self.runs.len(),
                        offset,
                    };
                    self.lacking
                        .entry(place.shard)
                        .or_default()
                        .add(slot, blank);
                }
            }
        }
    }

    /// Afterwards only the values that have moved meanwhile are lacking.
    async fn fill(&mut self, ask: &EncodePairs) -> Result<(), Error> {
        let (list, shared_min) = (self.list_place(ask), self.shared_min());
        let (lacking, runs) = (
            std::mem::take(&mut self.lacking),
            RefCell::new(&mut self.runs),
        );
        let reserved = self.reserved.as_ref();
        let how = Reading {
            list: list.as_ref(),
            access: self.access,
            depth: CORE_READS_MAX.div_ceil(lacking.len()),
            held: ask.held.as_ref(),
        };
        let fill = |blank: Blank, value: &[u8]| {
            let run = &mut runs.borrow_mut()[blank.run];
            if value.len() < shared_min {
                return run.bytes[blank.offset..][..value.len()].copy_from_slice(value);
            }
            // The copy lets go of the read's buffer.
            run.shared[blank.offset].1 = Bytes::copy_from_slice(value);
            reserved.inspect(|it| it.spend(value.len() as u64));
        };
        let fetch = async |(shard, fetch): (ShardId, Fetch<Blank>)| {
            let (shard, pages) = (self.shards.own(shard), self.shards.own(shard).pages());
            if how.access == Access::List {
                cache::make_room(shard, fetch.page_bytes(&pages)).await;
            }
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
                .unpack()
                .slot();
            self.lacking
                .entry(shard)
                .or_default()
                .add(slot.expect("a value stays sealed"), blank);
        }
        Ok(())
    }

    fn shared_min(&self) -> usize {
        if self.shares {
            SHARED_BYTES_MIN
        } else {
            usize::MAX
        }
    }

    fn list_place(&self, ask: &EncodePairs) -> Option<ListPlace> {
        let (end, place) = (
            ask.list.as_ref()?.end().cloned(),
            ask.turns.iter().rev().find_map(|it| it.places.last())?,
        );
        let last = self
            .shards
            .own(place.shard)
            .store
            .borrow()
            .index
            .key_by_id(place.id)?;
        Some(ListPlace {
            last: last[..].into(),
            end,
        })
    }

    fn finish(self) -> Vec<Run> {
        counts::add(&self.shards.context.counts.values_read, self.values as u64);
        self.runs
    }
}
