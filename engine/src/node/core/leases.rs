//! Clients' lease requests. Core 0 keeps the leases, the shards know their keys, and any core
//! renews them.

use std::rc::Rc;

use bytes::Bytes;

use crate::env::Env;
use crate::error::Error;
use crate::ids::LeaseId;
use crate::node::check;
use crate::node::context::CoreContext;
use crate::node::core::quota;
use crate::node::core::read_index::ReadIndex;
use crate::node::counts;
use crate::node::message::{GrantLease, Lease, LeaseTimeLeft, ListLeases, RenewLease, RevokeLease};
use crate::node::shards::Shards;

/// Runs the lease requests of a core's clients.
pub struct Leases<E: Env> {
    context: Rc<CoreContext>,
    shards: Rc<Shards<E>>,
    read_index: Rc<ReadIndex<E>>,
}

impl<E: Env> Leases<E> {
    pub(super) fn new(shards: &Rc<Shards<E>>, read_index: Rc<ReadIndex<E>>) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
            read_index,
        }
    }

    /// Grants a lease. If `id` is 0, the server picks one.
    ///
    /// # Errors
    /// The TTL is too large, the id exists, or the store is out of space.
    pub async fn grant(&self, id: i64, ttl_s: i64) -> Result<Lease, Error> {
        quota::check(&self.shards, check::LEASE_COST_BYTES).await?;
        self.context.alarms.check_writable()?;
        self.context.ask_node(GrantLease { id, ttl_s }).await
    }

    /// Revokes a lease and deletes its keys in one revision, which it returns.
    ///
    /// # Errors
    /// The lease does not exist, or the request's authorization is stale.
    pub async fn revoke(&self, revoke: RevokeLease) -> Result<i64, Error> {
        self.context.alarms.check_writable()?;
        self.context.ask_node(revoke).await
    }

    /// Renews a lease. The returned TTL is 0 if the lease does not exist.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn keep_alive(&self, id: i64) -> Result<Lease, Error> {
        let context = &self.context;
        if context.deadlines.get(LeaseId(id)).is_some() {
            let revision = self.read_index.revision().await?;
            if let Some(ttl_s) = context.deadlines.renew(LeaseId(id), context.clock.now_ns()) {
                counts::add(&context.counts.leases_renewed, 1);
                return Ok(Lease::new(revision, id, ttl_s, ttl_s));
            }
        }
        context.ask_node(RenewLease(id)).await
    }

    /// Returns a lease's remaining TTL, or -1 if it does not exist. Includes its keys if `keys` is
    /// set.
    ///
    /// # Errors
    /// This node is not the leader, or cannot confirm that it still is.
    pub async fn time_to_live(&self, id: i64, keys: bool) -> Result<Lease, Error> {
        let epoch = self.context.order.epoch();
        // The keys first: if a revoke has deleted them, the lease is then found to be gone too.
        let attached = match keys {
            true => self.keys(id).await?,
            false => Vec::new(),
        };
        let mut lease = self.context.ask_node(LeaseTimeLeft(id)).await?;
        let mut read_at = lease.revision;
        if keys && lease.ttl_s >= 0 {
            lease.keys = attached;
            // Keys are attached before their put has settled.
            read_at = self.context.order.last();
        }
        // A successor may have granted, renewed or revoked the lease.
        self.context.confirm_read::<E>(read_at, epoch).await?;
        Ok(lease)
    }

    /// Returns the keys attached to a lease, sorted. Empty if the lease does not exist.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub async fn keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        self.shards.lease_keys(id).await
    }

    /// Returns the store's revision and all lease ids.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn list(&self) -> Result<(i64, Vec<i64>), Error> {
        let ids = self.context.ask_node(ListLeases).await?;
        Ok((self.context.order.settled(), ids))
    }
}
