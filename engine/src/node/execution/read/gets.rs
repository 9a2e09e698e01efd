//! Reads a batch of single keys from memory, with one visit to each core that has any of them.

use futures::future::join_all;

use super::reply;
use crate::env::prefetch::prefetch_start;
use crate::ids::ShardId;
use crate::mvcc::index::{Each, LOOKUPS, at_each};
use crate::mvcc::pages::Access;
use crate::node::cores::message::{GetInShard, ShardRun};
use crate::node::execution::shards::Shards;
use crate::node::shard::read;
use crate::request::RangeReply;
use crate::request::route::shard_of;

/// A get with its number in the batch.
type Numbered = (usize, ShardId, GetInShard);

/// The reply to each of `gets`, with the revision `current`. It is `None` where the value is not in
/// memory, and where the get would fail.
pub(crate) fn read<'a>(
    shards: &'a Shards,
    gets: &mut dyn ExactSizeIterator<Item = Option<GetInShard>>,
    current: i64,
) -> impl Future<Output = Vec<Option<RangeReply>>> + use<'a> {
    let (context, count) = (&shards.context, gets.len());
    let mut by_core = vec![Vec::<Numbered>::new(); context.cores.min(context.shards).into()];
    let usual_len = count.div_ceil(by_core.len());
    for (number, get) in gets.enumerate().filter_map(|(at, get)| Some((at, get?))) {
        let shard = shard_of(get.request.range.start(), context.shards);
        let of_core = &mut by_core[usize::from(shards.owner(shard).0)];
        of_core.reserve(usual_len.saturating_sub(of_core.len()));
        of_core.push((number, shard, get));
    }
    let visit = |gets: Vec<Numbered>| {
        let shard = gets.first()?.1;
        let core = shards.core_of(shard).limited(0);
        let core = core.or_own(shards.get(shard).map(|_| shards));
        Some(core.with(move |there| read_own(there, &gets)))
    };
    let visits = join_all(by_core.into_iter().filter_map(visit));
    async move {
        let found = visits.await.into_iter().flatten().flatten();
        let mut replies = vec![None; count];
        for (number, ShardRun { run, count }) in found {
            replies[number] = Some(reply(current, [run], false, count));
        }
        replies
    }
}

/// What this core finds of its `gets`, by their numbers.
fn read_own(shards: &Shards, gets: &[Numbered]) -> Vec<(usize, ShardRun)> {
    let mut found = Vec::with_capacity(gets.len());
    // Each loop over a group lets one kind of the CPU's cache misses overlap.
    for group in gets.chunks(LOOKUPS) {
        let stores = Each::from_iter(group.iter().map(|it| shards.own(it.1).store.borrow()));
        let lookups = (stores.iter().zip(group))
            .map(|(store, (.., get))| (&store.index, &get.request.range.start()[..], get.at));
        let versions = at_each(&Each::from_iter(lookups));
        let views = Each::from_iter(stores.iter().map(|it| it.pages.view(Access::Get)));
        let pages = views.iter().zip(&versions).filter_map(|(view, version)| {
            let slot = version.as_ref()?.slot()?;
            Some((view.page_uncounted(slot.page)?, slot.slot))
        });
        let pages = Each::from_iter(pages);
        pages
            .iter()
            .for_each(|(it, slot)| it.prefetch_record(*slot));
        let values = pages.iter().filter_map(|(it, slot)| it.value_ref(*slot));
        values.for_each(prefetch_start);
        for ((number, shard, get), version) in group.iter().zip(&versions) {
            let asked = (&get.request, get.at, get.bytes_max);
            if let Ok(Ok(run)) = read::encode_pair(shards.own(*shard), asked, version.as_deref()) {
                found.push((*number, run));
            }
        }
    }
    found
}
