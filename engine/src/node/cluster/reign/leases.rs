//! Lease grants, renewals, TTL queries and checkpoints. Revocation and expiry delete keys on
//! several shards and are in `revokes`. Deadlines are kept in `lease/table.rs`.

use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;

use crate::env::task::sleep;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::lease::Renewal;
use crate::limits::STEP_KEYS;
use crate::node::cluster::reign::proposals::{InFlight, Proposal};
use crate::node::cluster::reign::term::Term;
use crate::node::cores::context::counts;
use crate::node::shard::admission::{admit_log, admit_to_index};
use crate::request::Lease;
use crate::request::origin::Origin;

/// Poll interval while an expired lease waits for its revoke to begin.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The pause between two rounds of checkpoints over all leases, and between the steps of one.
const ROUND_PAUSE: Duration = Duration::from_secs(5);
const STEP_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Leases {
    term: Rc<Term>,
    /// Grants and revokes. Nothing else is decided about a lease until its outcome is known.
    in_flight: InFlight,
}

impl Leases {
    pub(super) fn new(term: &Rc<Term>) -> Self {
        let (term, in_flight) = (term.clone(), InFlight::default());
        Self { term, in_flight }
    }

    pub async fn grant(&self, id: i64, ttl_s: i64, origin: Option<Origin>) -> Result<Lease, Error> {
        admit_to_index(&self.term.context)?;
        match self.term.context.alarms.no_space() {
            true => Err(Error::NoSpace),
            false => self.commit_grant(id, ttl_s, origin).await,
        }
    }

    /// Returns once puts on all cores can use the lease.
    pub async fn commit_grant(
        &self,
        id: i64,
        ttl_s: i64,
        origin: Option<Origin>,
    ) -> Result<Lease, Error> {
        let (term, context) = (&self.term, &self.term.context);
        let id = match id {
            0 => term.state.borrow().leases.pick_id(&*context.entropy).0,
            id => id,
        };
        self.wait_for_outcome(id).await?;
        let ttl_s = (term.state.borrow().leases).check_grant(LeaseId(id), ttl_s)?;
        let proposal = term.propose(Meta::Grant { id, ttl_s }, origin)?;
        self.in_flight.insert(id, &proposal);
        self.outcome(id, proposal).await?;
        counts::add(&context.counts.leases_granted, 1);
        (context.counts).sample(counts::Sample::LeaseTtl, ttl_s.unsigned_abs());
        Ok(Lease::new(context.order.settled(), id, ttl_s, ttl_s))
    }

    /// Proposes the removal of a lease whose keys `revision` deletes. The caller must pass the
    /// result to [`Leases::outcome`].
    pub(super) fn propose_revoke(
        &self,
        id: i64,
        revision: i64,
        origin: Option<Origin>,
    ) -> Proposal {
        // From here on a renewal has to wait for the outcome.
        self.term.state.borrow_mut().leases.recall(LeaseId(id));
        let proposal = self
            .term
            .propose_after(revision, Meta::Revoke { id }, origin);
        self.in_flight.insert(id, &proposal);
        proposal
    }

    pub(super) async fn outcome(&self, id: i64, proposal: Proposal) -> Result<(), Error> {
        let outcome = self.term.outcome(proposal).await;
        self.in_flight.forget(id);
        outcome
    }

    pub(super) fn is_in_flight(&self, id: i64) -> bool {
        self.in_flight.get(id).is_some()
    }

    /// Waits until no grant or revoke of the lease is in flight.
    ///
    /// # Errors
    /// The term ended first.
    pub(super) async fn wait_for_outcome(&self, id: i64) -> Result<(), Error> {
        while let proposal @ Some(_) = self.in_flight.get(id) {
            self.term.wait_for(proposal).await?;
        }
        Ok(())
    }

    /// Moves the deadlines of leases. Returns their TTLs, 0 for a missing one.
    pub async fn renew(&self, ids: &[i64]) -> Result<Vec<i64>, Error> {
        self.term.context.alarms.check_not_standby()?;
        let mut ttls = try_join_all(ids.iter().map(|id| self.renew_unless_expired(*id))).await?;
        // As in etcd, delay the response until the expired leases are revoked.
        for (id, ttl_s) in ids.iter().zip(&mut ttls) {
            while ttl_s.is_none() {
                *ttl_s = self.renew_unless_expired(*id).await?;
                if ttl_s.is_none() {
                    sleep(EXPIRY_POLL_INTERVAL).await;
                }
            }
        }
        Ok(ttls.into_iter().flatten().collect())
    }

    async fn renew_unless_expired(&self, id: i64) -> Result<Option<i64>, Error> {
        let (term, context) = (&self.term, &self.term.context);
        loop {
            self.wait_for_outcome(id).await?;
            let now = context.clock.now_ns();
            let renewal = term.state.borrow_mut().leases.renew(LeaseId(id), now);
            match renewal {
                Renewal::Renewed(ttl_s) => {
                    counts::add(&context.counts.leases_renewed, 1);
                    return Ok(Some(ttl_s));
                }
                Renewal::NotFound => return Ok(Some(0)),
                Renewal::NotLeader => return Err(Error::NoLeader),
                // The lease must have its full TTL again in the log too.
                Renewal::Checkpointed => {
                    let cleared = term.propose(Meta::LeaseCheckpoint { id, left_s: 0 }, None)?;
                    term.wait_for(Some(cleared)).await?;
                }
                Renewal::Expired => return Ok(None),
            }
        }
    }

    pub async fn time_left(&self, id: i64) -> Result<Lease, Error> {
        self.wait_for_outcome(id).await?;
        let context = &self.term.context;
        let found =
            (self.term.state.borrow().leases).remaining(LeaseId(id), context.clock.now_ns());
        let (ttl_s, granted_s) = found.map_or((-1, 0), |left| {
            (left.left_s.unwrap_or(left.granted_s), left.granted_s)
        });
        Ok(Lease::new(context.order.settled(), id, ttl_s, granted_s))
    }

    /// Task that logs the time that long leases have left, if that is enabled, so that a new leader
    /// does not start them afresh (protocol.md, "Lease checkpoints").
    pub(super) async fn log_checkpoints(self: Rc<Self>) {
        let mut from = None;
        while self.term.limits.checkpoints_leases && self.term.context.stopped().is_none() {
            sleep(from.map_or(ROUND_PAUSE, |_| STEP_PAUSE)).await;
            from = self.log_checkpoints_from(from.unwrap_or(LeaseId(i64::MIN)));
        }
    }

    /// Returns the lease to go on with. Must not yield: a renewal's entry has to follow these.
    fn log_checkpoints_from(&self, from: LeaseId) -> Option<LeaseId> {
        let (term, now) = (&self.term, self.term.context.clock.now_ns());
        let (due, next) = (term.state.borrow().leases).due_for_checkpoint(from, STEP_KEYS, now);
        // Behind a revoke, a replay could apply it to a later lease with the same id.
        for id in due.into_iter().filter(|id| !self.is_in_flight(id.0)) {
            admit_log(&term.shard).ok()?;
            let left_s = term.state.borrow_mut().leases.begin_checkpoint(id, now)?;
            let meta = Meta::LeaseCheckpoint { id: id.0, left_s };
            drop(term.propose_after(term.context.order.settled(), meta, None));
        }
        next
    }
}
