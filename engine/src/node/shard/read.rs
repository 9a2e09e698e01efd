//! Single-shard reads at a settled revision, and etcd's checks of the read revisions in a
//! transaction. Small ranges are read without yielding; large ones are heavy (see `heavy`) and read
//! in steps.

use crate::env::{Disk, Env};
use crate::error::{Class, Error};
use crate::limits::{READ_TURN_BYTES, READ_TURN_KEYS};
use crate::mvcc::PageId;
use crate::mvcc::index::Counter;
use crate::mvcc::pages::{Pages, Pinned};
use crate::mvcc::read::{Ask, Budget, Extent, Joining, Ordered, Reader, Run, Selector, Sort, Step};
use crate::node::cost::ReadCost;
use crate::node::message::{MeasureReads, Permitted, ShardRun};
use crate::node::request::{RangeRequest, ReadStrategy, SortTarget};
use crate::node::shard::Shard;
use crate::node::steps::Steps;
use crate::node::store::Store;
use crate::node::txn::program::FlatOp;

/// Read budget between yields.
const TURN: Budget = Budget {
    keys: READ_TURN_KEYS,
    bytes: READ_TURN_BYTES,
};

/// Reads a small range synchronously or classifies it as heavy. Returns `None` if it needs to load
/// pages or sort by value.
///
/// # Errors
/// Revision `at` is compacted, or a page is damaged.
pub(crate) fn range<E: Env>(
    shard: &Shard<E>,
    request: &RangeRequest,
    at: i64,
) -> Result<Option<Permitted<ShardRun>>, Error> {
    let store = shard.store.borrow();
    if store.index.compacted() > at {
        return Err(Error::Compacted);
    }
    let found = |run, count| {
        let count = count as i64;
        Ok(Some(Permitted::Done(ShardRun { run, count })))
    };
    let heavy = || Ok(Some(Permitted::Heavy(ReadCost::of_range(&store, request))));
    let Some(count) = store.index.count_within(&request.range, at, TURN.keys) else {
        return heavy();
    };
    if request.count_only {
        return found(Run::default(), count);
    }
    if most(&store, request, count) > TURN.keys as u64 {
        return heavy();
    }
    let mut reading = Reading::new(request, at);
    match reading.step(&store, &mut Vec::new())? {
        Step::More => heavy(),
        Step::Missing => Ok(None),
        Step::Done if reading.is_by_value() => Ok(None),
        Step::Done => found(reading.finish(), count),
    }
}

/// Reads in steps, loading pages on demand. Abandons a read that turns out to be heavy unless
/// `is_heavy` is set.
///
/// # Errors
/// A compaction overtook the read, or a page is damaged.
pub(crate) async fn range_in_steps<E: Env>(
    shard: &Shard<E>,
    request: &RangeRequest,
    at: i64,
    is_heavy: bool,
) -> Result<Permitted<ShardRun>, Error> {
    let steps = &shard.context.steps;
    let pages = shard.store.borrow().pages.clone();
    let mut counter = Counter::new(request.range.clone(), at);
    let count = loop {
        if let Some(count) = counter.step(&shard.store.borrow().index, TURN.keys)? {
            break count as i64;
        }
        steps.next::<E>().await;
    };
    if request.count_only {
        let run = Run::default();
        return Ok(Permitted::Done(ShardRun { run, count }));
    }
    let mut reading = Reading::new(request, at);
    let mut pinned = None;
    loop {
        let mut missing = Vec::new();
        let step = reading.step(&shard.store.borrow(), &mut missing)?;
        drop(pinned.take());
        if step == Step::Done {
            break;
        }
        // Every step has a fresh budget, so steps cut short by cache misses have to be added up.
        if !is_heavy && (step == Step::More || reading.bytes() > TURN.bytes) {
            return Ok(Permitted::Heavy(ReadCost::of_range(
                &shard.store.borrow(),
                request,
            )));
        }
        reading.prune::<E>(steps).await;
        match step {
            Step::Missing => pinned = load(&pages, &missing).await?,
            _ => steps.next::<E>().await,
        }
    }
    let run = reading.finish_in_steps::<E>(steps).await;
    Ok(Permitted::Done(ShardRun { run, count }))
}

/// Estimates what each read returns, all within one turn's budget.
pub(crate) fn measure<E: Env>(shard: &Shard<E>, wanted: &MeasureReads) -> Vec<Extent> {
    let index = &shard.store.borrow().index;
    let keys_max = TURN.keys.div_ceil(wanted.reads.len().max(1));
    let extent = |read: &RangeRequest| {
        let at = Some(read.revision).filter(|at| *at > 0);
        let ask = ask_of(read, at.unwrap_or(wanted.current));
        match read.count_only {
            true => Extent::default(),
            false => Extent::of(index, &read.range, ask, keys_max),
        }
    };
    wanted.reads.iter().map(extent).collect()
}

fn ask_of(request: &RangeRequest, at: i64) -> Ask {
    Ask {
        rev: at,
        limit: request.limit(),
        keys_only: request.is_keys_only(),
        filter: request.filter(),
    }
}

/// Estimates the maximum number of keys to scan from the index counts.
fn most<D: Disk>(store: &Store<D>, request: &RangeRequest, count: u64) -> u64 {
    match request.way() {
        ReadStrategy::Sorted(_) => store.index.count_at_most(&request.range),
        ReadStrategy::ByKey | ReadStrategy::Cut(_) if request.limit > 0 => {
            count.min(request.limit as u64)
        }
        ReadStrategy::ByKey | ReadStrategy::Cut(_) => count,
    }
}

/// A range read in progress on one shard.
enum Reading {
    /// In key order.
    Keys(Reader),
    /// Sorted by a numeric field or by descending key.
    Chosen(Selector),
    /// Sorted by value: reads all entries and keeps the first `limit`.
    Values(Reader, Sort, usize),
}

impl Reading {
    fn new(request: &RangeRequest, at: i64) -> Self {
        let ask = ask_of(request, at);
        let range = request.range.clone();
        match request.way() {
            ReadStrategy::ByKey => Self::Keys(Reader::new(range, ask)),
            ReadStrategy::Cut(_) => {
                let limit = ask.limit.saturating_add(1);
                Self::Keys(Reader::new(range, Ask { limit, ..ask }))
            }
            ReadStrategy::Sorted(sort) if sort.target == SortTarget::Value => {
                Self::Values(Reader::new(range, Ask { limit: 0, ..ask }), sort, ask.limit)
            }
            ReadStrategy::Sorted(sort) => Self::Chosen(Selector::new(range, ask, sort)),
        }
    }

    /// Size of the entries read so far.
    fn bytes(&self) -> usize {
        match self {
            Self::Keys(reader) | Self::Values(reader, ..) => reader.run().bytes.len(),
            Self::Chosen(selector) => selector.run().bytes.len(),
        }
    }

    fn is_by_value(&self) -> bool {
        matches!(self, Self::Values(..))
    }

    fn step<D: Disk>(
        &mut self,
        store: &Store<D>,
        missing: &mut Vec<PageId>,
    ) -> Result<Step, Error> {
        let view = store.pages.view();
        let mut fetch = |slot: &_| view.peek(slot);
        match self {
            Self::Keys(reader) | Self::Values(reader, ..) => {
                reader.step(&store.index, TURN, &mut fetch, missing)
            }
            Self::Chosen(selector) => selector.step(&store.index, TURN, &mut fetch, missing),
        }
    }

    /// Drops entries that can no longer be within the limit.
    async fn prune<E: Env>(&mut self, steps: &Steps) {
        if let Self::Values(reader, sort, limit) = self
            && *limit > 0
            && reader.run().len() >= limit.saturating_mul(2) + TURN.keys
        {
            let best = sorted::<E>(steps, reader.run(), *sort, *limit, false).await;
            reader.replace(best);
        }
    }

    /// The run of a range that is not sorted by value.
    fn finish(self) -> Run {
        match self {
            Self::Keys(reader) | Self::Values(reader, ..) => reader.finish(),
            Self::Chosen(selector) => selector.finish(),
        }
    }

    async fn finish_in_steps<E: Env>(self, steps: &Steps) -> Run {
        match self {
            Self::Values(reader, sort, limit) => {
                sorted::<E>(steps, reader.run(), sort, limit, false).await
            }
            other => other.finish(),
        }
    }
}

/// Sorts a run and keeps the first `limit` entries (0 for all). Strips values if `is_bare`.
pub(crate) async fn sorted<E: Env>(
    steps: &Steps,
    run: &Run,
    sort: Sort,
    limit: usize,
    is_bare: bool,
) -> Run {
    let mut parts = Vec::new();
    for from in (0..run.len()).step_by(TURN.keys) {
        if from > 0 {
            steps.next::<E>().await;
        }
        parts.push(sort.places(run, from..run.len().min(from + TURN.keys)));
    }
    let ordered = parts.iter().map(|places| Ordered {
        run,
        places: Some(places),
    });
    joined::<E>(steps, ordered.collect(), sort, limit, is_bare).await
}

/// Merges sorted entries, yielding after each `TURN` budget.
pub(crate) async fn joined<E: Env>(
    steps: &Steps,
    parts: Vec<Ordered<'_>>,
    sort: Sort,
    limit: usize,
    is_bare: bool,
) -> Run {
    let mut joining = Joining::new(parts, sort, limit, is_bare);
    while joining.step(TURN.keys, TURN.bytes) {
        steps.next::<E>().await;
    }
    joining.finish()
}

/// Loads and pins pages. Returns `None` if one was rewritten meanwhile and the caller must consult
/// the index again.
pub(crate) async fn load<D: Disk>(
    pages: &Pages<D>,
    missing: &[PageId],
) -> Result<Option<Pinned>, Error> {
    match pages.load_all(missing).await {
        Ok(pinned) => Ok(Some(pinned)),
        Err(error) if error.class() == Class::Retry => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Checks the read revisions in a write transaction against the state before it, as etcd does.
/// Returns the index and error of the first rejected operation.
pub(crate) fn check_revisions(
    flat: &[FlatOp],
    current: i64,
    compacted: i64,
) -> Option<(usize, Error)> {
    let refusal = |op: &FlatOp| match op {
        FlatOp::Range(request) if request.revision > current => Some(Error::FutureRevision),
        FlatOp::Range(request) if request.revision != 0 && request.revision < compacted => {
            Some(Error::Compacted)
        }
        FlatOp::Range(_) | FlatOp::Put(_) | FlatOp::Delete(_) => None,
    };
    let mut numbered = flat.iter().enumerate();
    numbered.find_map(|(number, op)| Some((number, refusal(op)?)))
}
