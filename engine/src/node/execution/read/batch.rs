//! Runs the reads of a transaction together, with one visit to each core. Reads that are limited or
//! sorted share a second visit, for the values before their cuts.
//!
//! The cores divide the memory of one read without a permit. A batch ends with the read at which
//! one of them has used up its part, and leaves out the reads that are large by themselves.

use std::sync::Arc;

use futures::future::{Either, try_join_all};

use super::shares::{self, Turns};
use super::sort::Sorter;
use super::{Pairs, Selection, own};
use crate::env::turn::pace;
use crate::error::Error;
use crate::format::kv_wire::entry_key;
use crate::ids::{CoreId, ShardMask};
use crate::limits::STEP_KEYS;
use crate::mvcc::pages::HeldPages;
use crate::mvcc::read::{Picks, Run};
use crate::node::cores::message::{BatchedRead, ReadBatch, Share, Shares, size};
use crate::node::execution::shards::{ByCore, Shards};
use crate::request::RangeRequest;
use crate::request::cost::ReadCost;
use crate::request::presence::Presence;
use crate::request::route::ShardList;

pub(crate) struct Batch<'a> {
    pub shards: &'a Shards,
    /// The revision for reads that name none.
    pub current: i64,
    /// Whether the caller holds a permit for heavy work.
    pub is_heavy: bool,
    pub held: &'a HeldPages,
}

/// The result of each read, or `None` for one that has to run alone.
type Results = Vec<Option<Pairs>>;

/// A read that waits for the second visit: its number, and for each of its pairs in order the
/// position of its core in the batch.
type Cut = (usize, Vec<usize>);

impl Batch<'_> {
    /// Runs the first of `requests`, and at least one.
    ///
    /// # Errors
    /// A revision is compacted, a page is damaged, or too many requests are in flight.
    pub async fn run(&self, requests: &[&RangeRequest]) -> Result<Results, Error> {
        let (context, requests) = (
            &self.shards.context,
            &requests[..requests.len().min(STEP_KEYS)],
        );
        let _held = context
            .mailbox
            .hold(requests.iter().map(|it| size::alone(&it.range)).sum())?;
        let reads: Arc<[_]> = requests.iter().map(|it| self.read_of(it)).collect();
        // A shard that has swept its keys is no holder, and so could not say so.
        if reads
            .iter()
            .any(|it| it.search.rev < context.order.compacted())
        {
            return Err(Error::Compacted);
        }
        let holders: ShardMask = reads.iter().map(|it| it.holders).collect();
        let cores = self
            .shards
            .by_core(&ShardList::from_iter(holders.among(context.shards)));
        let found = self.visit(&cores, &reads).await?;
        let len = found
            .iter()
            .map(|it| it.shares.len())
            .min()
            .unwrap_or(reads.len());
        let (shares, runs): (Vec<_>, Vec<_>) =
            found.into_iter().map(|it| (it.shares, it.runs)).unzip();
        let mut sources = Vec::from_iter(
            shares
                .into_iter()
                .zip(&runs)
                .map(|(shares, runs)| (shares.into_iter(), runs.iter().flat_map(Run::entries))),
        );
        let (mut results, mut cuts) = (Results::with_capacity(len), Vec::new());
        let (mut turns, mut entries) = (vec![Turns::default(); cores.len()], Vec::new());
        for (request, read) in requests[..len].iter().zip(reads.iter()) {
            let selection = Selection::of(request);
            let picks = gather(&mut sources, &mut entries);
            let Some(picks) = picks.filter(|it| it.has_first(selection.wanted())) else {
                results.push(None);
                continue;
            };
            pace().await;
            if picks.candidates() > 0 {
                let owners = picks.in_order().take(selection.len).map(|(_, place)| {
                    let at = cores.partition_point(|it| it.0 < self.shards.owner(place.shard));
                    turns[at].add(&read.search, &[place]);
                    at
                });
                cuts.push((results.len(), owners.collect()));
            }
            entries.sort_by_key(|entry| entry_key(entry));
            results.push(Some(Pairs {
                runs: vec![Run::of_entries(&entries)],
                more: picks.candidates() > request.pairs_max(),
                count: picks.count as i64,
            }));
        }
        if !cuts.is_empty() {
            let runs = Box::pin(self.encode(&cores, turns, cuts.len())).await?;
            Box::pin(self.complete(requests, cuts, &runs, &mut results)).await;
        }
        Ok(results)
    }

    fn read_of(&self, request: &RangeRequest) -> BatchedRead {
        let holders = self.shards.mask(&request.range);
        let count = || holders.among(self.shards.context.shards).count();
        let search =
            Selection::of(request).search(request, request.revision_or(self.current), count);
        BatchedRead { search, holders }
    }

    async fn visit(
        &self,
        cores: &ByCore,
        reads: &Arc<[BatchedRead]>,
    ) -> Result<Vec<Shares>, Error> {
        let (context, presence) = (&self.shards.context, Presence::default());
        let ask = |(core, shards): &(CoreId, ShardList)| {
            let ask = ReadBatch {
                reads: reads.clone(),
                shards: shards.clone(),
                allowance: ReadCost::TURN.divided(cores.len()),
                is_heavy: self.is_heavy,
                held: self.held.clone(),
                asker: presence.asker_if(*core != context.core),
            };
            // The others are asked before this core begins its own share.
            match *core == context.core {
                true => Either::Left(Box::pin(
                    async move { shares::read(self.shards, &ask).await },
                )),
                false => Either::Right(context.mailbox.ask_core(*core, ask)),
            }
        };
        try_join_all(cores.iter().map(ask)).await
    }

    async fn encode(
        &self,
        cores: &ByCore,
        turns: Vec<Turns>,
        reads: usize,
    ) -> Result<Vec<Vec<Run>>, Error> {
        let (context, presence) = (&self.shards.context, Presence::default());
        let ask = async |(core, turns): (CoreId, Turns)| {
            let mut ask = turns.request(reads, self.is_heavy, self.held);
            ask.asker = presence.asker_if(core != context.core && !ask.turns.is_empty());
            match core == context.core || ask.turns.is_empty() {
                true => own::encode(self.shards, &ask).await,
                false => context.mailbox.ask_core(core, ask).await,
            }
        };
        try_join_all(cores.iter().map(|it| it.0).zip(turns).map(ask)).await
    }

    /// Gives the reads that were cut their pairs, which the cores have encoded as `runs`.
    async fn complete(
        &self,
        requests: &[&RangeRequest],
        cuts: Vec<Cut>,
        runs: &[Vec<Run>],
        results: &mut Results,
    ) {
        let mut sources = Vec::from_iter(runs.iter().map(|it| it.iter().flat_map(Run::entries)));
        for (number, owners) in cuts {
            pace().await;
            let next = |at: &usize| sources[*at].next().expect("each place is encoded");
            let mut run = Run::of_entries(&Vec::from_iter(owners.iter().map(next)));
            let request = requests[number];
            if let Some(sort) = Selection::of(request).resort {
                let mut sorter = Sorter::new(sort, request.limit());
                sorter.add(vec![run]).await;
                run = sorter.sorted(request.drops_values()).await;
            }
            results[number].as_mut().expect("it was cut").runs[0] = run;
        }
    }
}

/// Takes each core's share of the next read, and leaves the encoded pairs in `entries`. `None` if a
/// share is large.
fn gather<'a>(
    sources: &mut [(impl Iterator<Item = Share>, impl Iterator<Item = &'a [u8]>)],
    entries: &mut Vec<&'a [u8]>,
) -> Option<Picks> {
    let (mut all, mut is_large) = (Picks::default(), false);
    entries.clear();
    for (shares, encoded) in sources {
        match shares.next().expect("all cores came this far") {
            Share::Encoded { pairs, count } => {
                entries.extend(encoded.take(pairs));
                all.count += count;
            }
            Share::Picked(picks) => all.absorb(*picks),
            Share::Large => is_large = true,
        }
    }
    (!is_large).then_some(all)
}
