//! Reads a range at a settled revision, at the cost of what it returns. The cores that may have its
//! keys pick candidates from their indexes. The asking core finds the cut among those, and only the
//! pairs before it are loaded and encoded.

pub(crate) mod own;
mod sort;

use std::iter::Peekable;

use futures::future::try_join_all;

use crate::env::Env;
use crate::error::{Error, check_response_size};
use crate::ids::{CoreId, ShardId};
use crate::limits::{READ_TURN_BYTES, READ_TURN_KEYS};
use crate::mvcc::read::{Picks, Place, Run, Search, Sort, share};
use crate::node::cost::ReadCost;
use crate::node::message::{EncodePairs, PickPairs, Picked, size};
use crate::node::request::{RangeRequest, ReadStrategy, SortTarget};
use crate::node::route::ShardList;
use crate::node::shards::Shards;

/// Without a limit, a core that has no more pairs than this sends them along with its picks.
const FEW_PAIRS: usize = 64;

/// What a range returns.
pub(crate) struct Pairs {
    /// In the order of the response.
    pub runs: Vec<Run>,
    pub more: bool,
    pub count: i64,
}

/// Pairs that cores have encoded, each core's in the order of the response.
type Encoded = Vec<(CoreId, Run)>;

/// One attempt at a range.
pub(crate) struct RangeRead<'a, E: Env> {
    pub shards: &'a Shards<E>,
    pub request: &'a RangeRequest,
    pub at: i64,
    /// Whether the caller holds a permit for heavy work.
    pub is_heavy: bool,
}

impl<E: Env> RangeRead<'_, E> {
    /// The inner `Err` has the cost of a read that needs a permit.
    ///
    /// # Errors
    /// The revision is compacted, a page is damaged, or the response is too large.
    pub async fn run(&self) -> Result<Result<Pairs, ReadCost>, Error> {
        let (request, context) = (self.request, &self.shards.context);
        let _held = context.hold(size::alone(&request.range))?;
        let limit = request.pairs_max();
        // The order in which to pick how many pairs, and how to sort those afterwards.
        let (order, len, resort) = match request.way() {
            ReadStrategy::ByKey => (Sort::BY_KEY, limit, None),
            ReadStrategy::Cut(sort) => (Sort::BY_KEY, limit.saturating_add(1), Some(sort)),
            ReadStrategy::Sorted(sort) if sort.target == SortTarget::Value => {
                (Sort::BY_KEY, usize::MAX, Some(sort))
            }
            ReadStrategy::Sorted(sort) => (sort, limit, None),
        };
        let Some((picks, mut encoded)) = self.pick(order, len).await? else {
            return self.cost().await.map(Err);
        };
        if request.limit() == 0 {
            check_response_size(picks.bytes)?;
        }
        let (count, more) = (picks.count as i64, picks.candidates() > limit);
        let mut places = picks.into_order().take(len).peekable();
        let mut sorter = resort.map(|sort| sort::Sorter::new(sort, request.limit()));
        let (mut runs, mut bytes) = (Vec::new(), 0);
        while places.peek().is_some() {
            let turn = next_turn(&mut places);
            if self.is_heavy {
                context.steps.next::<E>().await;
            } else if places.peek().is_some() {
                return self.cost().await.map(Err);
            }
            let run = self.encode(turn, std::mem::take(&mut encoded)).await?;
            if let Some(sorter) = &mut sorter {
                sorter.add::<E>(&context.steps, &run).await;
            } else {
                bytes += run.bytes.len() as u64;
                check_response_size(bytes)?;
                runs.push(run);
            }
        }
        if let Some(sorter) = sorter {
            let run = sorter
                .sorted::<E>(&context.steps, request.drops_values())
                .await;
            check_response_size(run.bytes.len() as u64)?;
            runs.push(run);
        }
        Ok(Ok(Pairs { runs, more, count }))
    }

    async fn cost(&self) -> Result<ReadCost, Error> {
        Box::pin(self.shards.weigh(vec![self.request.clone()])).await
    }

    /// Finds the first `len` pairs, and one more if there is one. `None` if that is heavy.
    async fn pick(&self, sort: Sort, len: usize) -> Result<Option<(Picks, Encoded)>, Error> {
        let request = self.request;
        let holders = self.shards.holders_since(&request.range, self.at)?;
        let wanted = if request.count_only {
            0
        } else {
            len.saturating_add(1)
        };
        let quota = if sort == Sort::BY_KEY {
            share(wanted, holders.len())
        } else {
            wanted
        };
        let mut search = request.search(self.at, sort, quota);
        let mut is_eager = !self.is_heavy;
        loop {
            match self
                .search(&holders, &search, std::mem::take(&mut is_eager))
                .await?
            {
                Some((picks, _)) if !picks.has_first(wanted) => {
                    search.quota = wanted.min(2 * search.quota)
                }
                found => return Ok(found),
            }
        }
    }

    /// With `is_eager`, other cores encode a few pairs unasked, which saves a round trip.
    async fn search(
        &self,
        holders: &[ShardId],
        search: &Search,
        is_eager: bool,
    ) -> Result<Option<(Picks, Encoded)>, Error> {
        let context = &self.shards.context;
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
            };
            let picked = match core == context.core {
                true => own::pick(self.shards, &pick).await,
                false => context.ask_core(core, Box::new(pick)).await,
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
            encoded.extend(run.map(|run| (core, run)));
        }
        Ok(Some((all, encoded)))
    }

    /// Has each core encode its part of `places`, unless it has done so.
    async fn encode(&self, places: Vec<Place>, mut encoded: Encoded) -> Result<Run, Error> {
        let context = &self.shards.context;
        let (rev, keys_only) = (self.at, self.request.is_keys_only());
        let ask = async |(core, places): (CoreId, Vec<Place>)| {
            let encode = EncodePairs {
                places,
                rev,
                keys_only,
            };
            let run = match core == context.core {
                true => own::encode(self.shards, &encode).await,
                false => context.ask_core(core, encode).await,
            };
            run.map(|run| (core, run))
        };
        let owner = |place: &Place| self.shards.owner(place.shard);
        let first = owner(&places[0]);
        if encoded.is_empty() && places.iter().all(|place| owner(place) == first) {
            return Ok(ask((first, places)).await?.1);
        }
        let mut parts = vec![Vec::new(); usize::from(context.cores)];
        for place in &places {
            parts[usize::from(owner(place).0)].push(*place);
        }
        for (core, _) in &encoded {
            parts[usize::from(core.0)].clear();
        }
        let parts = context.all_cores().zip(parts);
        let parts: Vec<_> = parts.filter(|(_, part)| !part.is_empty()).collect();
        encoded.extend(try_join_all(parts.into_iter().map(ask)).await?);
        let mut entries: Vec<_> = context.all_cores().map(|_| None).collect();
        for (core, run) in &encoded {
            entries[usize::from(core.0)] = Some(run.entries());
        }
        let mut run = Run::with_room_for(&places);
        for place in &places {
            let entries = entries[usize::from(owner(place).0)].as_mut();
            run.push_entry(
                entries
                    .and_then(Iterator::next)
                    .expect("each place is encoded"),
            );
        }
        Ok(run)
    }
}

/// Takes as many pairs as one turn may encode, and at least one.
fn next_turn(places: &mut Peekable<impl Iterator<Item = Place>>) -> Vec<Place> {
    let (mut turn, mut bytes) = (Vec::new(), 0);
    while turn.len() < READ_TURN_KEYS
        && bytes < READ_TURN_BYTES
        && let Some(place) = places.next()
    {
        bytes += place.bytes as usize;
        turn.push(place);
    }
    turn
}
