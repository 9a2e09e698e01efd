//! Lease grants, renewals, TTL queries and expiry. Revocation deletes keys on several shards and is
//! in `multi_shard`. Deadlines are kept in `lease/table.rs`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::ids::LeaseId;
use crate::lease::Renewal;
use crate::node::coordinator::Coordinator;
use crate::node::counts;
use crate::node::message::{GrantLease, Lease, PublishLeases, Request, Responder, RevokeLease};

/// The pause between two rounds of revoking expired leases, as in etcd.
const EXPIRE_EVERY: Duration = Duration::from_millis(500);

/// Poll interval while waiting for the revoke of a lease.
const REVOKE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A wake-up this late counts as a stall. Shorter delays are too small to cost a client its lease.
const STALL_NS: u64 = 250_000_000;

impl<E: Env> Coordinator<E> {
    /// Commits a new lease and publishes it to all cores.
    pub(super) async fn grant_lease(&self, grant: GrantLease) -> Result<Lease, Error> {
        let GrantLease { id, ttl_s } = grant;
        if self.context.alarms.no_space() {
            return Err(Error::NoSpace);
        }
        let (id, ttl_s) = {
            let mut node_state = self.state.borrow_mut();
            let id = if id == 0 {
                node_state.leases.pick_id(&*self.context.entropy).0
            } else {
                id
            };
            let ttl_s = node_state.leases.check_grant(LeaseId(id), ttl_s)?;
            if !node_state.granting.insert(id) {
                return Err(Error::LeaseExists);
            }
            (id, ttl_s)
        };
        let logged = self.log(Meta::Grant { id, ttl_s }).await;
        self.state.borrow_mut().granting.remove(&id);
        logged?;
        let counts = &self.context.counts;
        counts::add(&counts.leases_granted, 1);
        counts.sample(counts::Sample::LeaseTtl, ttl_s.unsigned_abs());
        self.publish_leases(&[id], false).await?;
        let revision = self.context.order.settled();
        Ok(Lease::new(revision, id, ttl_s, ttl_s))
    }

    /// Makes `leases` available to puts on all cores. With `is_all`, replaces the known set.
    pub(crate) async fn publish_leases(&self, leases: &[i64], is_all: bool) -> Result<(), Error> {
        let leases: Arc<[i64]> = leases.into();
        let show = || PublishLeases {
            leases: leases.clone(),
            is_all,
        };
        self.shards.ask_cores(show).await.map(drop)
    }

    pub(super) async fn renew_lease(&self, id: i64) -> Result<Lease, Error> {
        let revision = self.context.leader_revision::<E>().await?;
        self.context.alarms.check_not_standby()?;
        loop {
            self.wait_for_revoke(id).await?;
            let now = self.context.clock.now_ns();
            let renewal = self.state.borrow_mut().leases.renew(LeaseId(id), now);
            let ttl_s = match renewal {
                Renewal::Renewed(ttl_s) => {
                    counts::add(&self.context.counts.leases_renewed, 1);
                    ttl_s
                }
                Renewal::Checkpointed => {
                    self.clear_lease_checkpoint(id).await?;
                    continue;
                }
                Renewal::NotFound => 0,
                Renewal::NotLeader => return Err(Error::NoLeader),
                // As in etcd, delay the response until the expired lease is revoked.
                Renewal::Expired => {
                    E::sleep(REVOKE_POLL_INTERVAL).await;
                    continue;
                }
            };
            return Ok(Lease::new(revision, id, ttl_s, ttl_s));
        }
    }

    pub(super) fn is_revoking(&self, id: i64) -> bool {
        self.state.borrow().revoking.contains(&id)
    }

    /// Waits until a revoke of the lease that is in flight has been applied. The shards have
    /// already deleted its keys.
    ///
    /// # Errors
    /// This node lost leadership meanwhile, so the lease may still exist.
    pub(super) async fn wait_for_revoke(&self, id: i64) -> Result<(), Error> {
        let (order, epoch) = (&self.context.order, self.context.order.epoch());
        while self.is_revoking(id) {
            E::sleep(REVOKE_POLL_INTERVAL).await;
            self.context.check_running()?;
            if self.own_term().is_none() || order.epoch() != epoch {
                return Err(Error::NoLeader);
            }
        }
        Ok(())
    }

    pub(super) async fn time_left(&self, id: i64) -> Result<Lease, Error> {
        self.wait_for_revoke(id).await?;
        let revision = self.context.order.settled();
        let now = self.context.clock.now_ns();
        let found = self.state.borrow().leases.remaining(LeaseId(id), now);
        let (ttl_s, granted_s) = found.map_or((-1, 0), |left| {
            (left.left_s.unwrap_or(left.granted_s), left.granted_s)
        });
        Ok(Lease::new(revision, id, ttl_s, granted_s))
    }

    pub(crate) fn lease_is_granted(&self, id: i64) -> bool {
        self.state.borrow().leases.contains(LeaseId(id))
    }

    pub(super) fn lease_ids(&self) -> Result<Vec<i64>, Error> {
        let ids = self.state.borrow().leases.list();
        Ok(ids.into_iter().map(|id| id.0).collect())
    }

    /// Task that revokes expired leases.
    pub async fn expire_leases(self: Rc<Self>) {
        loop {
            let began_ns = self.context.clock.now_ns();
            E::sleep(EXPIRE_EVERY).await;
            if self.context.stopped().is_some() {
                return;
            }
            self.extend_leases_after_stall(began_ns);
            // Let queued revokes drain first, or the same leases would be queued repeatedly.
            // Expire nothing while the order is closed: renewals wait during a transfer.
            let most = self.limits.expire_max;
            if self.multi_shard.borrow().deletes() >= most || !self.context.order.is_open() {
                continue;
            }
            let now = self.context.clock.now_ns();
            let expired = self.state.borrow_mut().leases.expired(now, most);
            counts::add(&self.context.counts.leases_expired, expired.len() as u64);
            for lease in expired {
                let revoke = RevokeLease::by_node(lease.0);
                self.serve(revoke.erase(), Responder::Nobody);
            }
        }
    }

    /// Extends lease deadlines after a stall, during which this core could not process renewals.
    fn extend_leases_after_stall(&self, slept_since_ns: u64) {
        let now = self.context.clock.now_ns();
        let late_ns = now.saturating_sub(slept_since_ns + EXPIRE_EVERY.as_nanos() as u64);
        if late_ns < STALL_NS {
            return;
        }
        let leases = &mut self.state.borrow_mut().leases;
        leases.extend_deadlines(slept_since_ns, late_ns);
    }
}
