//! Runs one step of a write on some of this core's shards, and loads the pages that it lacks.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use futures::future::try_join_all;
use smallvec::SmallVec;

use crate::error::Error;
use crate::ids::{ShardId, ShardMask};
use crate::keys::KeyRange;
use crate::limits::CHANGE_PREVIOUS_BYTES;
use crate::memory::{Charge, Pressure};
use crate::mvcc::PageId;
use crate::node::cores::context::counts;
use crate::node::cores::shared::watchers::Interest;
use crate::node::execution::shards::Shards;
use crate::node::shard::Shard;
use crate::node::shard::admission::admit_plan;
use crate::node::shard::effort::{Attempts, Stop};
use crate::node::shard::evaluate::{Evaluation, HEAD};
use crate::node::shard::read::load;
use crate::request::txn::job::{Deletes, Evaluated, Halt, Job, Verdict, Work, WriteLimits};
use crate::request::txn::program::{FlatOp, ShardPlan};

/// What a key takes, beside two copies of itself, while a range of them is deleted.
const DELETE_BYTES: u64 = 400;

pub(super) struct Evaluator<'a> {
    shards: &'a Shards,
    ids: &'a [ShardId],
    /// Whether the keys that the write may put are in the directories already.
    is_listed: bool,
    /// The earlier attempts of the shards that have lacked pages.
    attempts: BTreeMap<ShardId, Attempts>,
    missing: Vec<(ShardId, Vec<PageId>)>,
}

impl<'a> Evaluator<'a> {
    pub fn new(shards: &'a Shards, ids: &'a [ShardId], is_listed: bool) -> Self {
        Self {
            shards,
            ids,
            is_listed,
            attempts: BTreeMap::new(),
            missing: Vec::new(),
        }
    }

    /// After [`Halt::Missing`], call [`Evaluator::load`] and try again.
    pub fn run(&mut self, job: &Job) -> Result<Vec<Evaluated>, Halt> {
        if self
            .ids
            .iter()
            .any(|id| self.shards.own(*id).writer.has_backlog())
        {
            return Err(Halt::Missing);
        }
        let (mut all, mut heavy) = (Vec::with_capacity(self.ids.len()), None);
        let holders = Holders::of(self.shards, &job.work, self.is_listed);
        let mut deletes = RangeDeletes::default();
        for id in self.ids {
            let mut fresh = Attempts::default();
            let attempts = self.attempts.get_mut(id).unwrap_or(&mut fresh);
            match evaluate(self.shards.own(*id), job, &holders, &mut deletes, attempts) {
                Ok(evaluated) => all.push(evaluated),
                Err(Stop::Missing(pages)) => {
                    self.attempts.entry(*id).or_insert(fresh);
                    self.missing.push((*id, pages));
                }
                Err(Stop::Heavy(cost)) => heavy = Some(cost + heavy.unwrap_or_default()),
                Err(Stop::LargeDelete) => return Err(Halt::LargeDelete),
                Err(Stop::Behind) => return Err(Halt::Behind(*id)),
                Err(Stop::Refused(_, error)) => return Err(error.into()),
            }
        }
        match heavy {
            Some(cost) => Err(Halt::Heavy(cost)),
            None if self.missing.is_empty() => Ok(all),
            None => Err(Halt::Missing),
        }
    }

    pub async fn load(&mut self) -> Result<(), Error> {
        for id in self.ids {
            self.shards.own(*id).writer.caught_up().await;
        }
        let missing = std::mem::take(&mut self.missing);
        if missing.is_empty() {
            return Ok(());
        }
        let _reserved = self.reserve(&missing).await?;
        let loads = missing
            .iter()
            .map(|(id, pages)| load(self.shards.own(*id).pages(), pages));
        let loaded = try_join_all(loads).await?;
        for ((id, _), pinned) in missing.iter().zip(loaded) {
            self.attempts.entry(*id).or_default().hold(pinned);
        }
        Ok(())
    }

    /// Waits for the memory of pages. One needs none, so that a key can always be deleted.
    async fn reserve(&self, missing: &[(ShardId, Vec<PageId>)]) -> Result<Option<Charge>, Error> {
        if matches!(missing, [(_, pages)] if pages.len() == 1) {
            return Ok(None);
        }
        let bytes = |(id, pages): &(ShardId, Vec<PageId>)| {
            self.shards.own(*id).store.borrow().pages.bytes_of(pages)
        };
        let (context, bytes) = (&self.shards.context, missing.iter().map(bytes).sum());
        let reserved = context.relief.reserve(bytes, Error::NoMemoryForValues);
        Box::pin(reserved).await.map(Some)
    }
}

/// The shards that may have keys in each span of a transaction, by the number of its compare or
/// operation. For this core's shards, that holds until the turn ends.
#[derive(Default)]
struct Holders {
    compares: SmallVec<ShardMask, 4>,
    ops: SmallVec<ShardMask, 4>,
}

impl Holders {
    fn of(shards: &Shards, work: &Work, is_listed: bool) -> Self {
        let txn = match work {
            Work::Plan { txn, .. } if txn.span_count > 0 => txn,
            _ => return Self::default(),
        };
        let of_span = |range: &KeyRange| match range {
            KeyRange::One(_) => ShardMask::ALL,
            _ => shards.mask(range),
        };
        // An operation also sees the keys that earlier ones put.
        let mut put = ShardMask::default();
        let of_op = |(op, owner): (&FlatOp, &Option<ShardId>)| {
            if let (FlatOp::Put(_), Some(shard)) = (op, owner)
                && !is_listed
            {
                put.0 |= ShardMask::of(*shard).0;
            }
            op.range()
                .map(of_span)
                .into_iter()
                .chain([put])
                .collect::<ShardMask>()
        };
        Self {
            compares: txn.compares.iter().map(|it| of_span(&it.range)).collect(),
            ops: txn.ops.iter().zip(&txn.op_owners).map(of_op).collect(),
        }
    }
}

/// The range deletes of one step, on the shards that it has visited.
#[derive(Default)]
struct RangeDeletes {
    keys: u64,
    separable: OnceCell<Vec<(usize, KeyRange)>>,
}

impl RangeDeletes {
    /// Applies the job's [`Deletes`] to a shard's `own` operations.
    fn separate(
        &mut self,
        shard: &Shard,
        job: &Job,
        own: &mut SmallVec<(usize, &FlatOp), 8>,
    ) -> Result<(), Stop> {
        let separable = || self.separable.get_or_init(|| job.work.separable_deletes());
        match job.limits.deletes {
            Deletes::Plan => {}
            Deletes::PlanBelow(many) => {
                let base = job.limits.replays_at.unwrap_or(HEAD);
                for range in own.iter().filter_map(|(_, op)| op.bare_range_delete()) {
                    self.keys += shard.store.borrow().index.count(range, base);
                }
                if self.keys >= many.into() && !separable().is_empty() {
                    return Err(Stop::LargeDelete);
                }
            }
            Deletes::Skip => {
                own.retain(|(op, _)| separable().binary_search_by_key(op, |it| it.0).is_err())
            }
        }
        Ok(())
    }
}

fn evaluate(
    shard: &Shard,
    job: &Job,
    holders: &Holders,
    deletes: &mut RangeDeletes,
    attempts: &mut Attempts,
) -> Result<Evaluated, Stop> {
    let (context, store, limits) = (&shard.context, shard.store.borrow(), job.limits);
    let is_replay = limits.replays_at.is_some();
    let is_wanted = !is_replay && context.watchers.interest_of_any() == Interest::Previous;
    let previous = (is_wanted && context.memory.pressure() == Pressure::Ample)
        .then(|| CHANGE_PREVIOUS_BYTES.min(shard.memory.queue_bytes() as usize / 4));
    let evaluation = || {
        Evaluation::new(&store, shard.id, previous, limits.shard_budget)
            .replaying(limits.replays_at)
    };
    let concerns = |owners: &[Option<ShardId>], masks: &[ShardMask], at: usize| match owners[at] {
        Some(owner) => owner == shard.id,
        None => masks[at].has(shard.id),
    };
    let verdicts = match &job.work {
        Work::Plan { txn, is_guess, .. } if *is_guess && !txn.compares.is_empty() => {
            let is_own = |at| concerns(&txn.compare_owners, &holders.compares, at);
            evaluation().compare(&txn.compares, is_own, attempts)?
        }
        _ => Vec::new(),
    };
    if verdicts.contains(&Verdict::Fails) {
        return Ok(Evaluated {
            verdicts,
            plan: None,
        });
    }
    let plan = match &job.work {
        Work::Plan { txn, .. } => {
            let (owners, masks) = (&txn.op_owners[..], &holders.ops[..]);
            let mut own: SmallVec<_, 8> = job
                .work
                .ops()
                .filter(|op| concerns(owners, masks, op.0))
                .collect();
            let evaluation = evaluation().deferring_values(limits.defers_values);
            admit_deletes(shard, &own, limits)
                .and_then(|()| deletes.separate(shard, job, &mut own))
                .and_then(|()| evaluation.plan(own.iter().copied()))
        }
        Work::Values(pairs) => evaluation().values(pairs),
        Work::Revoke(lease) => evaluation().plan_revoke(*lease),
        Work::Claim => Ok(ShardPlan {
            shard: shard.id,

            ..ShardPlan::default()
        }),
    };
    let admit = |plan| match is_replay {
        true => Ok(plan),
        false => admit_plan(shard, plan, limits.yields),
    };
    let plan = match plan.and_then(admit) {
        Ok(plan) => {
            counts::add(&context.counts.values_read, plan.values_read());
            Some(Ok(plan))
        }
        Err(Stop::Refused(op, error)) => Some(Err((op, error))),
        Err(stop) if verdicts.is_empty() => return Err(stop),
        Err(_) => None,
    };
    Ok(Evaluated { verdicts, plan })
}

/// Stops large deletes before they are planned, unless their memory is reserved.
fn admit_deletes(shard: &Shard, ops: &[(usize, &FlatOp)], limits: WriteLimits) -> Result<(), Stop> {
    let (reserved, base) = (limits.reserved, limits.replays_at.unwrap_or(HEAD));
    let (context, index, mut keys) = (&shard.context, &shard.store.borrow().index, 0);
    // A replay reads a past revision, so it may find keys that are deleted at the head.
    let most = match limits.replays_at {
        Some(_) => index.stats().keys,
        None => index.stats().live_keys,
    };
    let admit = |keys: u64| {
        // The other shards have about as many.
        let all = keys.saturating_sub(1) * u64::from(context.shards);
        let bytes = all * (DELETE_BYTES + 2 * index.mean_key_bytes());
        let fits = bytes <= reserved + reserved / 8 || context.memory.fits(4 * bytes);
        fits.then_some(()).ok_or(Error::NoMemoryToDelete { bytes })
    };
    for (number, op) in ops {
        let FlatOp::Delete(delete) = op else { continue };
        if admit(most).is_ok() {
            break;
        }
        if !matches!(delete.range, KeyRange::One(_)) {
            keys = most.min(keys + index.count(&delete.range, base));
        }
        admit(keys).map_err(|error| Stop::Refused(*number, error))?;
    }
    Ok(())
}
