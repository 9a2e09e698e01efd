//! Revokes leases, on request and when they expire. Each revoke is a write of its own on the shards
//! that hold the lease's keys (protocol.md, rules 3 and 8).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use crate::env::task::sleep;
use crate::error::{AuthError, Error};
use crate::ids::{LeaseId, ShardMask};
use crate::keys::KeyRange;
use crate::limits::STEP_KEYS;
use crate::node::cluster::reign::leases::Leases;
use crate::node::cluster::reign::proposals::Proposal;
use crate::node::cluster::reign::term::Term;
use crate::node::cores::context::counts;
use crate::node::execution::write::across::Claimed;
use crate::node::execution::write::commit::{Parts, Preconditions};
use crate::node::execution::write::large_delete::LargeDelete;
use crate::node::shard::selection::Selection;
use crate::node::shard::store::LeaseSample;
use crate::request::RevokeLease;
use crate::request::cost::ReadCost;
use crate::request::footprint::{Access, Footprint, Resource};
use crate::request::route::ShardList;
use crate::request::txn::job::Work;

/// The pause between two rounds of revoking expired leases, as in etcd.
const EXPIRE_EVERY: Duration = Duration::from_millis(500);

/// A wake-up this late counts as a stall. Shorter delays are too small to cost a client its lease.
const STALL_NS: u64 = 250_000_000;

pub(crate) struct Revokes {
    term: Rc<Term>,
    leases: Rc<Leases>,
    /// Expiries that are not proposed yet.
    expiring: Cell<usize>,
}

/// The revision that deletes a lease's keys, and its removal.
type Proposed = (i64, Proposal);

impl Revokes {
    pub fn new(term: &Rc<Term>, leases: &Rc<Leases>) -> Self {
        Self {
            term: term.clone(),
            leases: leases.clone(),
            expiring: Cell::new(0),
        }
    }

    /// Revokes a lease, and returns the revision that deletes its keys.
    pub async fn revoke(&self, revoke: RevokeLease) -> Result<i64, Error> {
        let id = revoke.id;
        match self
            .term
            .during(self.propose(&revoke, || self.term.has_lease(id)))
            .await?
        {
            Ok((revision, removal)) => self.leases.outcome(id, removal).await.map(|()| revision),
            // It may not be granted yet, or be revoked by a proposal that is still open.
            Err(Error::LeaseNotFound) => self
                .leases
                .wait_for_outcome(id)
                .await
                .and(Err(Error::LeaseNotFound)),
            Err(error) => Err(error),
        }
    }

    /// Task that begins the revokes of expired leases.
    pub async fn expire_leases(self: Rc<Self>) {
        let (term, context) = (&self.term, &self.term.context);
        while context.stopped().is_none() {
            let began_ns = context.clock.now_ns();
            sleep(EXPIRE_EVERY).await;
            let (now, most) = (context.clock.now_ns(), term.limits.expire_max);
            let leases = &mut term.state.borrow_mut().leases;
            let late_ns = now.saturating_sub(began_ns + EXPIRE_EVERY.as_nanos() as u64);
            if late_ns >= STALL_NS {
                // This core could not process renewals.
                leases.extend_deadlines(began_ns, late_ns);
            }
            // Let earlier ones finish first, or the same leases would be taken repeatedly.
            // Expire nothing while the order is closed: renewals wait during a transfer.
            if self.expiring.get() < most && context.order.is_open() {
                for lease in leases.expired(now, most) {
                    counts::add(&context.counts.leases_expired, 1);
                    self.expiring.update(|count| count + 1);
                    term.spawn(self.clone().expire(lease));
                }
            }
        }
    }

    async fn expire(self: Rc<Self>, lease: LeaseId) {
        let (state, clock) = (&self.term.state, &self.term.context.clock);
        // It may be revoked meanwhile, and its id granted again.
        let is_expired = || state.borrow().leases.is_expired(lease, clock.now_ns());
        let proposed = self
            .propose(&RevokeLease::by_node(lease.0), is_expired)
            .await;
        self.expiring.update(|count| count - 1);
        // If it fails, the lease comes up again.
        if let Ok((_, removal)) = proposed {
            let _ = self.leases.outcome(lease.0, removal).await;
        }
    }

    /// Proposes the revoke if it `is_due` by then. It claims the keys that the lease has now, and
    /// all keys if the lease gains one meanwhile.
    async fn propose(
        &self,
        revoke: &RevokeLease,
        is_due: impl Fn() -> bool,
    ) -> Result<Proposed, Error> {
        let many = self.term.limits.large_delete_keys;
        let keys = self.term.shards.sample_lease(revoke.id, many).await?;
        if let Some(proposed) = self.attempt(revoke, Some(&keys), &is_due).await? {
            return Ok(proposed);
        }
        let proposed = self.attempt(revoke, None, &is_due).await?;
        Ok(proposed.expect("nothing escapes a claim on all keys"))
    }

    /// `None` if the lease has, or is about to get, a key outside the `known` ones.
    async fn attempt(
        &self,
        revoke: &RevokeLease,
        known: Option<&LeaseSample>,
        is_due: impl Fn() -> bool,
    ) -> Result<Option<Proposed>, Error> {
        let (context, id) = (&self.term.context, revoke.id);
        let (preconditions, holders) = (
            Preconditions::begin(context, revoke.warrant)?,
            &context.writes.leases,
        );
        let visited = known.map_or(ShardMask::ALL, |_| holders.shards(LeaseId(id)));
        let shards: ShardList = visited.among(context.shards).collect();
        let claimed = Claimed::new(&self.term.participant, &shards, footprint(id, known));
        let is_small = known.is_some_and(|it| it.is_whole);
        let work = if is_small {
            Work::Revoke(id)
        } else {
            Work::Claim
        };
        let mut plans = claimed.plan(work, ReadCost::TURN).await?;
        let (mut is_permitted, mut is_claimed) = (true, true);
        let mut check = |key: &Bytes| {
            let is_among = |keys: &[Bytes]| keys.binary_search(key).is_ok();
            is_permitted &= revoke.keys.as_deref().is_none_or(is_among);
            is_claimed &= known.is_none_or(|known| match span(known) {
                Some((first, last)) => (first..=last).contains(&key),
                None => is_among(&known.keys),
            });
        };
        plans
            .iter()
            .flat_map(|plan| &plan.changes)
            .for_each(|it| check(&it.change.key));
        let many = if is_small {
            Some(Vec::new())
        } else {
            let large = LargeDelete::prepare(
                &self.term.shards,
                &shards,
                Selection::Lease(id),
                (0, 0),
                &mut check,
            );
            large.await?.map(|it| vec![it])
        };
        preconditions.check(context)?;
        if !is_due() || self.leases.is_in_flight(id) {
            return Err(Error::LeaseNotFound);
        }
        // More keys may have been attached since the permission check.
        if !is_permitted {
            return Err(AuthError::StalePermit.into());
        }
        let Some(many) = many.filter(|_| is_claimed) else {
            return Ok(None);
        };
        let mut parts = Parts::of(context, &mut plans, many, None)?;
        if !holders.revoke(LeaseId(id), visited) {
            return Ok(None);
        }
        // The removal enters log 0 ahead of a part of the revision, which is staged as the claims
        // drop. So the deletion of the keys cannot settle without it (rule 8).
        parts.include_log_0(context);
        let revision = parts.send(context);
        counts::add(&context.counts.leases_revoked, 1);
        let origin = revoke.warrant.origin;
        let removal = self.leases.propose_revoke(id, revision, origin);
        Ok(Some((revision, removal)))
    }
}

/// The first and the last key, if they are too many to claim one by one.
fn span(known: &LeaseSample) -> Option<(&Bytes, &Bytes)> {
    let ends = known.keys.first().zip(known.keys.last());
    ends.filter(|_| !known.is_whole || known.keys.len() > STEP_KEYS)
}

fn footprint(lease: i64, known: Option<&LeaseSample>) -> Footprint {
    let mut resources = vec![Resource::Lease(lease)];
    match known.map(|it| (&it.keys, span(it))) {
        None => resources.push(Resource::Keys(KeyRange::From(Bytes::new()))),
        Some((_, Some((first, last)))) if first < last => resources.extend([
            Resource::Keys(KeyRange::Span(first.clone(), last.clone())),
            Resource::Keys(KeyRange::One(last.clone())),
        ]),
        Some((few, _)) => {
            resources.extend(few.iter().cloned().map(KeyRange::One).map(Resource::Keys))
        }
    }
    Footprint(
        resources
            .into_iter()
            .map(|it| (it, Access::Write))
            .collect(),
    )
}
