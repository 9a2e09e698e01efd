//! Clients' lease requests. Core 0 keeps the leases, the shards know their keys, and any core
//! renews them.

use std::rc::Rc;

use bytes::Bytes;
use futures::future::try_join;

use crate::error::Error;
use crate::ids::LeaseId;
use crate::node::cluster::reign::Reign;
use crate::node::cluster::services::Services;
use crate::node::cores::context::{CoreContext, counts};
use crate::node::cores::message::Vouch;
use crate::node::execution::shards::Shards;
use crate::node::frontend::quota;
use crate::request::budget::Demand;
use crate::request::origin::Origin;
use crate::request::{Lease, RevokeLease, check};

/// What a lease takes in the response that lists all.
const LISTED_LEASE_BYTES: usize = 13;

/// Runs the lease requests of a core's clients.
pub struct Leases {
    context: Rc<CoreContext>,
    shards: Rc<Shards>,
}

impl Leases {
    pub(super) fn new(shards: &Rc<Shards>) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
        }
    }

    /// Grants a lease. If `id` is 0, the server picks one.
    ///
    /// # Errors
    /// The TTL is too large, the id exists, or the store is out of space.
    pub async fn grant(&self, id: i64, ttl_s: i64, origin: Option<Origin>) -> Result<Lease, Error> {
        quota::check(&self.shards, check::LEASE_COST_BYTES).await?;
        self.context.alarms.check_writable()?;
        Reign::remote(&self.context)
            .limited(0)
            .call(async move |reign| reign.leases.grant(id, ttl_s, origin).await)
            .await
    }

    /// Revokes a lease and deletes its keys in one revision, which it returns.
    ///
    /// # Errors
    /// The lease does not exist, or the request's authorization is stale.
    pub async fn revoke(&self, revoke: RevokeLease) -> Result<i64, Error> {
        self.context.alarms.check_writable()?;
        Reign::remote(&self.context)
            .limited(0)
            .call(async move |reign| reign.revokes.revoke(revoke).await)
            .await
    }

    /// Renews leases under one confirmation of the leader. Returns the store's revision and their
    /// TTLs, with 0 for a lease that does not exist.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn renew(&self, ids: &[i64], vouch: Option<Vouch>) -> Result<(i64, Vec<i64>), Error> {
        let context = &self.context;
        context.check_running()?;
        let reign = context.status.reign().ok_or(Error::NoLeader)?;
        // The deadlines move first, or a lease could run out while its renewal waits for a quorum.
        let arrived_at = context.order.is_open().then(|| context.order.settled());
        let confirmed = self.shards.confirmation.confirm(vouch);
        let (ttls, position) = try_join(self.move_deadlines(ids), confirmed).await?;
        if context.status.reign() != Some(reign) {
            // It has confirmed its successor, whose deadlines count.
            return Err(Error::NoLeader);
        }
        Ok((arrived_at.unwrap_or(position.revision), ttls))
    }

    async fn move_deadlines(&self, ids: &[i64]) -> Result<Vec<i64>, Error> {
        let context = &self.context;
        let now_ns = context.clock.now_ns();
        let renew_lent = |id: &i64| context.deadlines.renew(LeaseId(*id), now_ns).unwrap_or(0);
        let mut ttls: Vec<i64> = ids.iter().map(renew_lent).collect();
        let open = ids.iter().zip(&mut ttls).filter(|(_, ttl_s)| **ttl_s == 0);
        let (rest, open): (Vec<i64>, Vec<&mut i64>) = open.map(|(id, it)| (*id, it)).unzip();
        counts::add(
            &context.counts.leases_renewed,
            (ids.len() - rest.len()) as u64,
        );
        if !rest.is_empty() {
            // Not limited: other clients' load must not cost anybody a lease.
            let decided = Reign::remote(context)
                .call(async move |reign| reign.term.during(reign.leases.renew(&rest)).await?)
                .await?;
            (open.into_iter().zip(decided)).for_each(|(ttl_s, decided)| *ttl_s = decided);
        }
        Ok(ttls)
    }

    /// [`Leases::renew`] for one lease.
    #[cfg(any(test, feature = "testing"))]
    pub async fn keep_alive(&self, id: i64) -> Result<Lease, Error> {
        let (revision, ttls) = self.renew(&[id], None).await?;
        Ok(Lease::new(revision, id, ttls[0], ttls[0]))
    }

    /// Returns a lease's remaining TTL, or -1 if it does not exist. Includes its keys if `keys` is
    /// set.
    ///
    /// # Errors
    /// This node is not the leader, or cannot confirm that it still is.
    pub async fn time_to_live(
        &self,
        id: i64,
        keys: bool,
        vouch: Option<Vouch>,
    ) -> Result<Lease, Error> {
        let epoch = self.context.order.epoch();
        // The keys first: if a revoke has deleted them, the lease is then found to be gone too.
        let attached = match keys {
            true => self.keys(id).await?,
            false => Vec::new(),
        };
        let mut lease = Reign::remote(&self.context)
            .limited(0)
            .call(async move |reign| reign.term.during(reign.leases.time_left(id)).await?)
            .await?;
        let mut read_at = lease.revision;
        if keys && lease.ttl_s >= 0 {
            lease.keys = attached;
            // Keys are attached before their put has settled.
            read_at = self.context.order.last();
        }
        // A successor may have granted, renewed or revoked the lease.
        let confirmation = &self.shards.confirmation;
        confirmation.confirm(vouch).await?;
        confirmation.wait_settled_in(epoch, read_at).await?;
        Ok(lease)
    }

    /// Returns the keys attached to a lease, sorted. Empty if the lease does not exist.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        self.shards.lease_keys(id).await
    }

    /// As [`Leases::keys`] for several leases, in no order.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn keys_of_all(&self, ids: &[i64]) -> Result<Vec<Bytes>, Error> {
        self.shards.keys_of_leases(ids).await
    }

    /// Returns the store's revision and all lease ids.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn list(&self) -> Result<(i64, Vec<i64>), Error> {
        let mut demand = Demand::ALLOWANCE;
        loop {
            let grant = self.context.caller().admit(demand, 0).await?;
            let bytes_max = grant.bytes();
            let list = move |services: &Services| match services.local.lease_ids() {
                ids if ids.len() * LISTED_LEASE_BYTES <= bytes_max => Ok(ids),
                ids => Err(ids.len() * LISTED_LEASE_BYTES),
            };
            let services = Services::remote(&self.context).limited(0);
            match services.with(move |it| list(it)).await? {
                Ok(ids) => return Ok((self.context.order.settled(), ids)),
                // More leases may have been granted by the next attempt.
                Err(bytes) => demand = Demand::response(bytes + bytes / 4),
            }
        }
    }
}
