//! Evaluates compares and plans operations against one shard's head, without changing anything.
//! Pages that are not in memory are reported to the caller, which loads them and retries. Used for
//! single-shard transactions and for each shard's share of multi-shard ones.

mod ranges;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::error::Error;
use crate::event::KeyValue;
use crate::format::effects::{Change, Put};
use crate::format::kv_wire::KvFields;
use crate::ids::ShardId;
use crate::mvcc::pages::Access;
use crate::mvcc::read::{Filter, fields};
use crate::mvcc::{Key, Version};
use crate::node::shard::effort::{Attempts, Effort, Seen, Stop};
use crate::node::shard::put;
use crate::node::shard::store::{Store, pair};
use crate::request::cost::ReadCost;
use crate::request::txn::job::Verdict;
use crate::request::txn::program::{FlatOp, Planned, ShardPlan};
use crate::request::txn::range_reply::{PENDING, Part};
use crate::request::{Compare, CompareResult, CompareTarget, DeleteRequest, PutRequest};

/// The newest state, staged versions included.
pub const HEAD: i64 = i64::MAX;

/// Combines the shards' verdicts. As in etcd, an empty range is compared as one zero-valued pair,
/// except that a value compare fails.
pub fn conclude(compare: &Compare, verdicts: impl Iterator<Item = Verdict>) -> bool {
    let mut found = false;
    for verdict in verdicts {
        match verdict {
            Verdict::Fails => return false,
            Verdict::Holds => found = true,
            Verdict::Absent => {}
        }
    }
    found
        || !matches!(compare.target, CompareTarget::Value(_))
            && satisfies(compare, &KvFields::from(&KeyValue::default()))
}

/// Evaluates a compare over pairs that were already read.
pub fn conclude_pairs<'a>(compare: &Compare, pairs: impl Iterator<Item = KvFields<'a>>) -> bool {
    let verdicts = pairs.map(|kv| match satisfies(compare, &kv) {
        true => Verdict::Holds,
        false => Verdict::Fails,
    });
    conclude(compare, verdicts)
}

fn satisfies(compare: &Compare, kv: &KvFields<'_>) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(other) => kv.version.cmp(other),
        CompareTarget::Create(other) => kv.create_revision.cmp(other),
        CompareTarget::Mod(other) => kv.mod_revision.cmp(other),
        CompareTarget::Lease(other) => kv.lease.cmp(other),
        CompareTarget::Value(other) => kv.value.cmp(&other[..]),
        CompareTarget::Other => std::cmp::Ordering::Equal,
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Other => true,
    }
}

/// One evaluation attempt on one shard.
pub struct Evaluation<'a> {
    store: &'a Store,
    shard: ShardId,
    effort: Effort,
    /// The transaction's own writes so far. `None` is a delete.
    own: BTreeMap<Bytes, Option<Put>>,
    /// If watchers need previous values: how many bytes of their pages to load first.
    previous: Option<usize>,
    /// Limited ranges leave their values unread.
    defers_values: bool,
    /// The revision whose state the write finds: [`HEAD`], except in a replay.
    base: i64,
}

impl<'a> Evaluation<'a> {
    /// Starts an evaluation with a budget of `budget` bytes. With `previous`, it also requires the
    /// pages of previous values.
    pub fn new(
        store: &'a Store,
        shard: ShardId,
        previous: Option<usize>,
        budget: ReadCost,
    ) -> Self {
        Self {
            store,
            shard,
            effort: Effort::new(budget),
            own: BTreeMap::new(),
            previous,
            defers_values: false,
            base: HEAD,
        }
    }

    pub fn deferring_values(self, defers_values: bool) -> Self {
        Self {
            defers_values,
            ..self
        }
    }

    /// Evaluates at a settled revision, if there is one, and so takes every lease to exist.
    pub fn replaying(self, at: Option<i64>) -> Self {
        let base = at.unwrap_or(HEAD);
        Self { base, ..self }
    }

    /// Returns this shard's verdict on each compare. `concerns` tells by a compare's number whether
    /// the shard may have its keys. `attempts` carries state from earlier attempts.
    ///
    /// # Errors
    /// Pages are missing, a permit is needed, or too many keys were scanned.
    pub fn compare(
        mut self,
        compares: &[Compare],
        concerns: impl Fn(usize) -> bool,
        attempts: &mut Attempts,
    ) -> Result<Vec<Verdict>, Stop> {
        let most = attempts.compared_most();
        let numbered = compares.iter().enumerate();
        let verdicts = numbered.map(|(number, compare)| match compare.target {
            _ if !concerns(number) => Ok(Verdict::Absent),
            CompareTarget::Value(_) => {
                let seen = attempts.seen.entry(number).or_default();
                self.verdict_on_values(compare, seen, most)
            }
            _ => self.verdict(compare),
        });
        let verdicts = verdicts.collect::<Result<_, _>>()?;
        attempts.compared(&self.effort)?;
        self.effort.finish(verdicts)
    }

    fn verdict(&mut self, compare: &Compare) -> Result<Verdict, Stop> {
        let mut verdict = Verdict::Absent;
        let index = &self.store.index;
        let most = self.effort.keys_left();
        let looked = index.scan_upto(&compare.range, self.base, most, |_, version| {
            if satisfies(compare, &fields(&[], version, &[])) {
                verdict = Verdict::Holds;
                return ControlFlow::Continue(());
            }
            verdict = Verdict::Fails;
            ControlFlow::Break(())
        });
        self.effort.done(looked)?;
        Ok(verdict)
    }

    /// Evaluates a value compare on the values in memory. Requests at most `most` bytes of missing
    /// pages, since an early failure makes the rest unnecessary.
    fn verdict_on_values(
        &mut self,
        compare: &Compare,
        seen: &mut Seen,
        most: u64,
    ) -> Result<Verdict, Stop> {
        let (store, effort) = (self.store, &mut self.effort);
        let index = &store.index;
        if seen.fails(index) {
            return Ok(Verdict::Fails);
        }
        let mut verdict = Verdict::Absent;
        let (mut last, mut noted) = (None, Vec::new());
        let mut is_whole = true;
        let keys = effort.keys_left();
        let looked = index.scan_upto(&compare.range, self.base, keys, |key, version| {
            verdict = Verdict::Holds;
            if !seen.holds(key, version) {
                let value = store.value(version, Access::List);
                if let Err(page) = value {
                    is_whole = false;
                    if !effort.may_load(version, most) {
                        return ControlFlow::Break(());
                    }
                    if effort.note(page, version) {
                        noted.push(page);
                    }
                } else if !satisfies(compare, &fields(&[], version, &value.unwrap_or_default())) {
                    verdict = Verdict::Fails;
                    seen.note_fails(key, version);
                    return ControlFlow::Break(());
                }
            }
            if is_whole {
                last = Some(Key::from(key));
            }
            ControlFlow::Continue(())
        });
        if let Some(last) = last {
            seen.note_holds(&last, index.newest_change());
        }
        if verdict == Verdict::Fails {
            effort.forget(&noted);
        }
        effort.done(looked)?;
        Ok(verdict)
    }

    /// Plans the results and changes of this shard's `own` operations, which have their numbers.
    ///
    /// # Errors
    /// Pages are missing, a permit is needed, too many keys were scanned, or an operation is
    /// rejected.
    pub fn plan<'o>(
        mut self,
        own: impl Iterator<Item = (usize, &'o FlatOp)> + Clone,
    ) -> Result<ShardPlan, Stop> {
        let mut plan = self.empty_plan();
        for (number, op) in own.clone() {
            if let FlatOp::Put(put) = op {
                self.check_put(number, put)?;
            }
        }
        for (number, op) in own {
            match op {
                FlatOp::Range(request) => {
                    let part = self.range(request, &mut plan)?;
                    if !matches!(part, Part::Range { count: 0, .. }) {
                        plan.parts.push((number, part));
                    }
                }
                FlatOp::Put(request) => {
                    self.put(number, request, &mut plan)?;
                }
                FlatOp::Delete(request) => {
                    self.delete(number, request, &mut plan)?;
                }
            }
        }
        plan.response_cost = self.effort.response_cost();
        self.effort.finish(plan)
    }

    /// Plans the deletion of a lease's keys, in key order, as one operation.
    pub fn plan_revoke(mut self, lease: i64) -> Result<ShardPlan, Stop> {
        let mut plan = self.empty_plan();
        for key in self.store.index.attached_keys(lease) {
            self.note_previous(&key);
            let change = Change {
                sub: 0,
                key,
                put: None,
            };
            plan.changes.push(Planned { op: 0, change });
        }
        self.effort.finish(plan)
    }

    /// Reads this shard's part of `Work::Values`.
    pub fn values(mut self, pairs: &[(ShardId, Bytes, i64)]) -> Result<ShardPlan, Stop> {
        let mut plan = self.empty_plan();
        let own = pairs[pairs.partition_point(|it| it.0 < self.shard)..].iter();
        for (_, key, revision) in own.take_while(|it| it.0 == self.shard) {
            let version = self.store.index.at(key, *revision);
            let version = &version.ok_or(Stop::Refused(usize::MAX, Error::Compacted))?;
            self.effort.charge(0, version.value_len());
            plan.values.push(self.effort.value(self.store, version));
        }
        self.effort.done(0)?;
        plan.response_cost = self.effort.response_cost();
        self.effort.finish(plan)
    }

    fn empty_plan(&self) -> ShardPlan {
        ShardPlan {
            shard: self.shard,
            ..ShardPlan::default()
        }
    }

    /// etcd's precheck of a put, against the state before the transaction.
    fn check_put(&self, number: usize, request: &PutRequest) -> Result<(), Stop> {
        let lease_exists = self.base != HEAD || self.store.admit_lease(request.lease, self.shard);
        put::check(request, lease_exists, || self.live(&request.key).is_some())
            .map_err(|error| Stop::Refused(number, error))
    }

    fn live(&self, key: &[u8]) -> Option<Cow<'a, Version>> {
        self.store.index.at(key, self.base)
    }

    /// Requests the page of a key's current value if watchers need previous values.
    fn note_previous(&mut self, key: &[u8]) {
        if let Some(bytes_max) = self.previous
            && let Some(version) = &self.live(key)
            && self.effort.loads_previous(version, bytes_max)
        {
            self.effort.value_for(Access::Once, self.store, version);
        }
    }

    /// The state of a key as this transaction sees it.
    fn current(&mut self, key: &Bytes, with_value: bool) -> Option<KeyValue> {
        if let Some(own) = self.own.get(key) {
            return own.as_ref().map(|put| own_pair(key, put));
        }
        let version = &self.live(key)?;
        let value = if with_value {
            self.effort.value(self.store, version)
        } else {
            Bytes::new()
        };
        Some(pair(key.clone(), version, value))
    }

    fn put(&mut self, op: usize, request: &PutRequest, plan: &mut ShardPlan) -> Result<(), Stop> {
        let before = self.current(&request.key, put::reads_value(request));
        // The precheck has found the lease.
        let put = put::next_state(request, true, before.as_ref())
            .map_err(|error| Stop::Refused(op, error))?;
        self.note_previous(&request.key);
        self.own.insert(request.key.clone(), Some(put.clone()));
        let change = Change {
            sub: 0,
            key: request.key.clone(),
            put: Some(put),
        };
        plan.changes.push(Planned { op, change });
        if let Some(prev) = before.filter(|_| request.prev_kv) {
            self.effort.charge(prev.key.len(), prev.value.len());
            plan.parts.push((op, Part::Put { prev }));
        }
        self.effort.done(0)
    }

    fn delete(
        &mut self,
        op: usize,
        request: &DeleteRequest,
        plan: &mut ShardPlan,
    ) -> Result<(), Stop> {
        let all = (usize::MAX, Filter::default());
        let found = self.collect(&request.range, HEAD, all, request.prev_kv, request.prev_kv)?;
        let deleted = found.len() as i64;
        for kv in &found {
            self.note_previous(&kv.key);
            self.own.insert(kv.key.clone(), None);
            let change = Change {
                sub: 0,
                key: kv.key.clone(),
                put: None,
            };
            plan.changes.push(Planned { op, change });
        }
        let prev = if request.prev_kv { found } else { Vec::new() };
        if deleted > 0 {
            plan.parts.push((op, Part::Delete { prev, deleted }));
        }
        self.effort.done(0)
    }
}

fn own_pair(key: &Bytes, put: &Put) -> KeyValue {
    KeyValue {
        key: key.clone(),
        value: put.value.clone(),
        create_revision: put.create_revision,
        mod_revision: PENDING,
        version: put.version,
        lease: put.lease,
    }
}

#[cfg(test)]
mod tests;
