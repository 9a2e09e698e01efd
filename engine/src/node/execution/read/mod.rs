//! Reads a range at a settled revision, at the cost of what it returns. The cores that may have its
//! keys pick candidates from their indexes. The asking core finds the cut among those, and only the
//! pairs before it are loaded and encoded.
//!
//! With a limit, each shard offers its likely share, and more if that proves too few. A few small
//! pairs come back with the candidates. Only a sort by value reads all values.

pub(crate) mod batch;
pub(crate) mod cursor;
pub(crate) mod gets;
pub(crate) mod own;
pub(crate) mod shares;
mod sort;
pub(crate) mod txn;

use std::iter::Peekable;
use std::sync::Arc;

use futures::future::try_join_all;

use self::cursor::Cursor;
use crate::env::activity::Activity;
use crate::env::reader::Reader;
use crate::env::turn::{self, pace};
use crate::error::{Error, check_response_size};
use crate::ids::{CoreId, ShardId};
use crate::limits::{READ_TURN_BYTES, READ_TURN_KEYS, STEP_BYTES, STEP_KEYS};
use crate::memory::{Charge, Pressure};
use crate::mvcc::pages::{Access, HeldPages};
use crate::mvcc::read::{Picks, Place, Run, Search, Sort, share};
use crate::node::cores::message::{EncodePairs, PickPairs, Picked, Turn, size};
use crate::node::execution::shards::Shards;
use crate::request::budget::{Demand, Grant};
use crate::request::presence::Presence;
use crate::request::route::ShardList;
use crate::request::{RangeReply, RangeRequest, ReadStrategy, SortTarget};

/// Without a limit, a core that has no more pairs than this sends them along with its picks.
const FEW_PAIRS: usize = 64;

/// For the cache, a range of up to this many pairs counts as a get.
const GET_PAIRS_MAX: usize = 8;

/// From so many pairs on, it is a list that will probably go on.
const LIST_PAIRS_MIN: usize = 256;

/// What a pair takes beside its key and value while it is loaded and encoded.
const PAIR_BYTES: u64 = 100;

/// A read's result, or `Err` with what must be admitted before its next attempt.
pub(crate) type Found<T> = Result<T, Demand>;

/// What a range returns.
pub(crate) struct Pairs {
    /// In the order of the response.
    pub runs: Vec<Run>,
    pub more: bool,
    pub count: i64,
}

impl Pairs {
    pub async fn into_reply(self, revision: i64) -> RangeReply {
        let mut reply = reply(revision, [], self.more, self.count);
        reply.kvs.reserve_exact(self.runs.len());
        for run in self.runs.into_iter().filter(|it| !it.is_empty()) {
            if reply.len > 0 {
                pace().await;
            }
            reply.len += run.len();
            reply.kvs.push(run.into_rope());
        }
        reply
    }
}

/// The order in which a range picks how many pairs, and how it sorts those afterwards.
struct Selection {
    order: Sort,
    len: usize,
    resort: Option<Sort>,
}

impl Selection {
    fn of(request: &RangeRequest) -> Self {
        let limit = request.pairs_max();
        let (order, len, resort) = match request.way() {
            _ if request.count_only => (Sort::BY_KEY, 0, None),
            ReadStrategy::ByKey => (Sort::BY_KEY, limit, None),
            ReadStrategy::Cut(sort) => (Sort::BY_KEY, limit.saturating_add(1), Some(sort)),
            ReadStrategy::Sorted(sort) if sort.target == SortTarget::Value => {
                (sort, usize::MAX, Some(sort))
            }
            ReadStrategy::Sorted(sort) => (sort, limit, None),
        };
        Self { order, len, resort }
    }

    /// It looks for one more pair, which tells whether the limit has cut any off.
    fn wanted(&self) -> usize {
        self.len.saturating_add(usize::from(self.len > 0))
    }

    fn search(&self, request: &RangeRequest, at: i64, shards: impl FnOnce() -> usize) -> Search {
        let quota = match self.wanted() {
            wanted if wanted < usize::MAX && self.order == Sort::BY_KEY => share(wanted, shards()),
            wanted => wanted,
        };
        request.search(at, self.order, quota)
    }
}

/// Pairs that cores have encoded, each core's by turn and in the order of the response.
pub(super) type Encoded = Vec<(CoreId, Vec<Run>)>;

/// The memory for the pairs of some turns.
#[derive(Default)]
struct Memory {
    /// For a heavy read.
    reserved: Option<Arc<Charge>>,
    /// Whether large values are sent from their pages. Nothing is reserved for those, and each core
    /// reserves for the ones that it has to load.
    shares: bool,
}

/// One attempt at a range.
pub(crate) struct RangeRead<'a> {
    pub shards: &'a Shards,
    pub request: &'a RangeRequest,
    pub at: i64,
    /// Whether the caller holds a permit for heavy work.
    pub is_heavy: bool,
    /// Is asked for what the search finds, unless the caller sees to the response's memory.
    pub grant: Option<&'a Grant>,
    /// For a response that has other ranges too.
    pub held: Option<&'a HeldPages>,
    /// Whether the pairs are only sent, so that they may [share](Run::shared) their values.
    pub shares: bool,
}

impl RangeRead<'_> {
    /// # Errors
    /// The revision is compacted, a page is damaged, or the response is too large.
    pub async fn run(&self) -> Result<Found<Pairs>, Error> {
        let _held = self
            .shards
            .context
            .mailbox
            .hold(size::alone(&self.request.range))?;
        let selection = Selection::of(self.request);
        match selection.order {
            Sort::BY_KEY => self.by_key(&selection).await,
            _ => Box::pin(self.sorted(&selection)).await,
        }
    }

    async fn by_key(&self, selection: &Selection) -> Result<Found<Pairs>, Error> {
        let (mut cursor, len) = (Cursor::new(self.request.range.clone()), selection.len);
        if !cursor.look_ahead(self, selection.wanted()).await? {
            return self.ask_for_permit().await;
        }
        let (pairs, bytes) = (cursor.known().min(len), cursor.bytes_of(len));
        if self.needs_permit(pairs, bytes) {
            return self.ask_for_permit().await;
        }
        if let Err(demand) = self.admit(pairs, bytes)? {
            return Ok(Err(demand));
        }
        let (more, count) = (cursor.known() > self.request.pairs_max(), cursor.count());
        let activity = match self.is_heavy {
            true => turn::activity(),
            false => Activity::of_read(bytes as usize),
        };
        let runs = turn::scope(activity, self.next(&mut cursor, len, selection.resort)).await?;
        Ok(Ok(Pairs { runs, more, count }))
    }

    /// Reads up to `pairs` that `cursor` has found.
    ///
    /// # Errors
    /// As for [`Self::run`].
    pub async fn next(
        &self,
        cursor: &mut Cursor,
        pairs: usize,
        resort: Option<Sort>,
    ) -> Result<Vec<Run>, Error> {
        let (bytes, (turns, encoded)) = (cursor.bytes_of(pairs), cursor.advance(pairs).await);
        if turns.is_empty() {
            return Ok(Vec::new());
        }
        let memory = self.reserve(&turns, bytes, resort.map(|_| 0)).await?;
        let runs = self.encode(turns, encoded, &memory).await?;
        let Some(mut sorter) = resort.map(|it| sort::Sorter::new(it, self.request.limit())) else {
            return Ok(runs);
        };
        Box::pin(async {
            sorter.add(runs).await;
            Ok(vec![sorter.sorted(self.request.drops_values()).await])
        })
        .await
    }

    /// In any other order than that of the keys.
    async fn sorted(&self, selection: &Selection) -> Result<Found<Pairs>, Error> {
        let (request, holders) = (
            self.request,
            self.shards.holders_since(&self.request.range, self.at)?,
        );
        let search = selection.search(request, self.at, || holders.len());
        let Some((picks, mut encoded)) = self.search(&holders, &search, !self.is_heavy).await?
        else {
            return self.ask_for_permit().await;
        };
        if request.limit() == 0 {
            check_response_size(picks.bytes)?;
        }
        let mut places = picks.in_order().take(selection.len).peekable();
        let mut sorter = selection
            .resort
            .map(|sort| sort::Sorter::new(sort, request.limit()));
        let (mut runs, mut turns, mut memory) = (Vec::new(), Vec::new(), Memory::default());
        let (mut pairs, mut bytes, mut loaded_bytes) = (0, 0, 0);
        while places.peek().is_some() {
            let turn = next_turn(&mut places, sorter.is_some());
            bytes += turn.iter().map(|place| u64::from(place.bytes)).sum::<u64>();
            pairs += turn.len();
            turns.push(turn);
            if self.needs_permit(pairs, bytes) {
                return self.ask_for_permit().await;
            }
            // A sort by value loads all pairs, and knows only afterwards which it returns.
            if sorter.is_none()
                && places.peek().is_none()
                && let Err(demand) = self.admit(pairs, bytes)?
            {
                return Ok(Err(demand));
            }
            pace().await;
            // Turns that may share pages are loaded together.
            if places.peek().is_none()
                || sorter.is_some() && turns.len() * STEP_KEYS >= READ_TURN_KEYS
            {
                memory.reserved.take();
                memory = self
                    .reserve(
                        &turns,
                        bytes - loaded_bytes,
                        sorter.as_ref().map(sort::Sorter::bytes),
                    )
                    .await?;
                runs = self
                    .encode(
                        std::mem::take(&mut turns),
                        std::mem::take(&mut encoded),
                        &memory,
                    )
                    .await?;
                loaded_bytes = bytes;
            }
            if let Some(sorter) = &mut sorter {
                sorter.add(std::mem::take(&mut runs)).await;
            }
        }
        if let Some(sorter) = sorter {
            runs.push(sorter.sorted(request.drops_values()).await);
            if let Err(demand) = self.admit(0, runs[0].bytes.len() as u64)? {
                return Ok(Err(demand));
            }
        }
        Ok(Ok(Pairs {
            runs,
            more: picks.candidates() > request.pairs_max(),
            count: picks.count as i64,
        }))
    }

    fn needs_permit(&self, pairs: usize, bytes: u64) -> bool {
        let is_large = pairs > READ_TURN_KEYS || pairs > 1 && bytes > READ_TURN_BYTES as u64;
        !self.is_heavy && (is_large || !self.shards.context.memory.fits(2 * bytes))
    }

    /// Reserves the memory for `turns`, whose keys and values have `bytes`, and for sorting them
    /// with the bytes that are `sorted` so far.
    async fn reserve(
        &self,
        turns: &[Vec<Place>],
        bytes: u64,
        sorted: Option<u64>,
    ) -> Result<Memory, Error> {
        check_response_size(bytes)?;
        let (context, pairs) = (
            &self.shards.context,
            turns.iter().map(Vec::len).sum::<usize>(),
        );
        let is_by_key = matches!(self.request.way(), ReadStrategy::ByKey);
        let mut memory = Memory {
            reserved: None,
            // A shared value pins its whole page until it is sent.
            shares: self.shares
                && is_by_key
                && !self.is_get(pairs)
                && context.memory.pressure() == Pressure::Ample,
        };
        if !self.is_heavy {
            return Ok(memory);
        }
        let encoded = bytes + PAIR_BYTES * pairs as u64;
        let mut needed = encoded + sorted.map_or(0, |sorted| 2 * (sorted + encoded));
        // The values that are not cached need room beside those that the response pins.
        memory.shares &= context.memory.could_fit(needed);
        for turn in turns.iter().filter(|_| memory.shares) {
            needed -= turn.iter().map(Run::shared_bytes).sum::<usize>() as u64;
            pace().await;
        }
        let reserved = context.relief.reserve(needed, Error::NoMemoryToRead);
        memory.reserved = Some(Box::pin(reserved).await?.into());
        Ok(memory)
    }

    fn is_get(&self, pairs: usize) -> bool {
        !self.is_heavy && pairs <= GET_PAIRS_MAX
    }

    /// Asks for the memory of a response with `pairs`, whose keys and values have `bytes`.
    fn admit(&self, pairs: usize, bytes: u64) -> Result<Found<()>, Error> {
        check_response_size(bytes)?;
        let encoded = (bytes + PAIR_BYTES * pairs as u64) as usize;
        Ok(self.grant.map_or(Ok(()), |grant| grant.add(encoded)))
    }

    async fn ask_for_permit(&self) -> Result<Found<Pairs>, Error> {
        let cost = Box::pin(self.shards.weigh(vec![self.request.clone()])).await?;
        Ok(Err(Demand::heavy(cost)))
    }

    /// With `is_eager`, other cores encode a few pairs unasked, which saves a round trip.
    pub(super) async fn search(
        &self,
        holders: &[ShardId],
        search: &Search,
        is_eager: bool,
    ) -> Result<Option<(Picks, Encoded)>, Error> {
        let (context, presence) = (&self.shards.context, Presence::default());
        let ask = async |(core, shards): (CoreId, ShardList)| {
            let pick = PickPairs {
                encodes_max: match self.request.limit() {
                    _ if !is_eager || core == context.core => 0,
                    0 => FEW_PAIRS,
                    _ => shards.len(),
                },
                shards,
                search: search.clone(),
                is_heavy: self.is_heavy,
                asker: presence.asker_if(self.is_heavy && core != context.core),
            };
            let picked = match core == context.core {
                true => own::pick(self.shards, &pick).await,
                false => context.mailbox.ask_core(core, Box::new(pick)).await,
            };
            picked.map(|picked| (core, picked))
        };
        let (mut all, mut encoded) = (Picks::default(), Vec::new());
        for (core, picked) in
            try_join_all(self.shards.by_core(holders).into_iter().map(ask)).await?
        {
            let Some(picked) = picked else {
                return Ok(None);
            };
            let Picked { picks, run } = *picked;
            all.absorb(picks);
            encoded.extend(run.map(|run| (core, vec![run])));
        }
        Ok(Some((all, encoded)))
    }

    /// Has each core encode its part of `turns`, unless it has done so. Returns a run for each
    /// turn.
    async fn encode(
        &self,
        turns: Vec<Vec<Place>>,
        mut encoded: Encoded,
        memory: &Memory,
    ) -> Result<Vec<Run>, Error> {
        let context = &self.shards.context;
        let (pairs, is_by_key) = (
            turns.iter().map(Vec::len).sum::<usize>(),
            matches!(self.request.way(), ReadStrategy::ByKey),
        );
        let is_get = self.is_get(pairs);
        let is_list =
            is_by_key && self.held.is_none() && (self.is_heavy || pairs >= LIST_PAIRS_MIN);
        if turns.len() > 1 {
            // What came with the picks is not divided by turn.
            encoded.clear();
        }
        let (reader, presence) = (Reader(context.entropy.next_u64()), Presence::default());
        let ask = async |(core, turns): (CoreId, Vec<Vec<Place>>)| {
            let turn = |places| Turn {
                places,
                rev: self.at,
                keys_only: self.request.is_keys_only(),
            };
            let encode = EncodePairs {
                turns: turns.into_iter().map(turn).collect(),
                access: if is_get { Access::Get } else { Access::List },
                is_heavy: self.is_heavy,
                reader: Some(reader),
                held: self.held.cloned(),
                reserved: memory.reserved.clone(),
                shares: memory.shares,
                list: is_list.then(|| self.request.range.clone()),
                asker: presence.asker_if(core != context.core),
            };
            let runs = match core == context.core {
                true => own::encode(self.shards, &encode).await,
                false => context.mailbox.ask_core(core, encode).await,
            };
            runs.map(|runs| (core, runs))
        };
        let owner = |place: &Place| self.shards.owner(place.shard);
        let first = owner(&turns[0][0]);
        if encoded.is_empty()
            && (context.cores == 1 || turns.iter().flatten().all(|place| owner(place) == first))
        {
            return Ok(ask((first, turns)).await?.1);
        }
        let mut parts = vec![Vec::<Vec<Place>>::new(); usize::from(context.cores)];
        for (turn, places) in turns.iter().enumerate() {
            pace().await;
            for place in places {
                let part = &mut parts[usize::from(owner(place).0)];
                part.resize_with(turns.len(), Vec::new);
                part[turn].push(*place);
            }
        }
        for (core, _) in &encoded {
            parts[usize::from(core.0)].clear();
        }
        let parts: Vec<_> = context
            .mailbox
            .all_cores()
            .zip(parts)
            .filter(|(_, part)| !part.is_empty())
            .collect();
        encoded.extend(try_join_all(parts.into_iter().map(ask)).await?);
        let (mut runs, mut part_of) = (
            Vec::with_capacity(turns.len()),
            vec![usize::MAX; usize::from(context.cores)],
        );
        for (part, (core, _)) in encoded.iter().enumerate() {
            part_of[usize::from(core.0)] = part;
        }
        for (turn, places) in turns.iter().enumerate() {
            if turn > 0 {
                pace().await;
            }
            let parts = encoded
                .iter_mut()
                .map(|(_, runs)| std::mem::take(&mut runs[turn]))
                .collect();
            runs.push(Run::interleave(
                parts,
                places.iter().map(|it| part_of[usize::from(owner(it).0)]),
            ));
        }
        Ok(runs)
    }
}

pub(crate) fn reply(
    revision: i64,
    runs: impl IntoIterator<Item = Run>,
    more: bool,
    count: i64,
) -> RangeReply {
    let mut len = 0;
    let runs = runs.into_iter().filter(|run| !run.is_empty());
    let kvs = runs
        .inspect(|run| len += run.len())
        .map(Run::into_rope)
        .collect();
    RangeReply {
        revision,
        kvs,
        len,
        more,
        count,
    }
}

/// Takes as many pairs as one turn may encode, and at least one. If they are numbered by page, the
/// turn ends with a page.
fn next_turn(
    places: &mut Peekable<impl Iterator<Item = (i64, Place)>>,
    is_by_page: bool,
) -> Vec<Place> {
    let (mut turn, mut bytes, mut page) = (Vec::new(), 0, None);
    while let has_room = (turn.len() < STEP_KEYS && bytes < STEP_BYTES)
        && let Some((number, place)) = places.next_if(|it| has_room || page == Some(it.0))
    {
        bytes += place.bytes as usize;
        page = is_by_page.then_some(number);
        turn.push(place);
    }
    turn
}
