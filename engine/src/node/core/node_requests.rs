//! Client requests other than key access: leases, compaction, alarms and watches.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use crate::env::Env;
use crate::error::Error;
use crate::node::check;
use crate::node::core::Core;
use crate::node::core::context::CoreContext;
use crate::node::counts;
use crate::node::message::{
    ChangeAccounts, CompactHistory, DefragmentNode, GrantLease, Lease, LeaseTimeLeft, ListLeases,
    LogInUser, RenewLease, RevokeLease, SetAlarm,
};
use crate::watch::{CreateRequest, Hub, Response, StreamId};

/// Responses taken from a watch stream at a time.
const WATCH_DRAIN_MAX: usize = 128;

impl<E: Env> Core<E> {
    /// Grants a lease. If `id` is 0, the server picks one.
    ///
    /// # Errors
    /// The TTL is too large, the id exists, or the store is out of space.
    pub async fn lease_grant(&self, id: i64, ttl_s: i64) -> Result<Lease, Error> {
        self.check_quota(check::LEASE_COST_BYTES).await?;
        self.check_not_corrupt()?;
        self.ask_node(GrantLease { id, ttl_s }).await
    }

    /// Revokes a lease and deletes its keys in one revision, which it returns.
    ///
    /// # Errors
    /// The lease does not exist, or the request's authorization is stale.
    pub async fn lease_revoke(&self, revoke: RevokeLease) -> Result<i64, Error> {
        self.check_not_corrupt()?;
        self.ask_node(revoke).await
    }

    /// Renews a lease. The returned TTL is 0 if the lease does not exist.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<Lease, Error> {
        self.ask_node(RenewLease(id)).await
    }

    /// Returns a lease's remaining TTL, or -1 if it does not exist. Includes its keys if `keys` is
    /// set.
    ///
    /// # Errors
    /// This node is not the leader, or cannot confirm that it still is.
    pub async fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<Lease, Error> {
        let epoch = self.context.order.epoch();
        // The keys first: if a revoke has deleted them, the lease is then found to be gone too.
        let attached = match keys {
            true => self.lease_keys(id).await?,
            false => Vec::new(),
        };
        let mut lease = self.ask_node(LeaseTimeLeft(id)).await?;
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
    pub async fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        self.shards.lease_keys(id).await
    }

    /// Changes users or roles. Returns once the change is in effect on every core of this node.
    ///
    /// # Errors
    /// The change is invalid by etcd's rules, this node is not the leader, or the request's
    /// authorization is stale.
    pub async fn change_accounts(&self, request: ChangeAccounts) -> Result<(), Error> {
        self.ask_node(request).await
    }

    /// Issues a token for `user`, whose password the caller verified at auth revision `revision`.
    ///
    /// # Errors
    /// Users or roles have changed since, or this node is not the leader.
    pub async fn log_in(&self, user: String, revision: u64) -> Result<String, Error> {
        self.ask_node(LogInUser { user, revision }).await
    }

    /// Returns the store's revision and all lease ids.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn leases(&self) -> Result<(i64, Vec<i64>), Error> {
        let ids = self.ask_node(ListLeases).await?;
        Ok((self.revision(), ids))
    }

    /// Compacts the history below `revision` and returns the store's revision. With `physical`,
    /// waits for the sweep to finish.
    ///
    /// # Errors
    /// `revision` is already compacted or in the future.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<i64, Error> {
        self.check_not_corrupt()?;
        self.ask_node(CompactHistory { revision, physical }).await
    }

    /// Raises (`on`) or clears alarms and returns those affected. When clearing, a `member` or
    /// `kind` of 0 matches all.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn alarm_set(
        &self,
        kind: u8,
        member: u64,
        on: bool,
    ) -> Result<Vec<(u64, u8)>, Error> {
        self.ask_node(SetAlarm { member, kind, on }).await
    }

    /// Rewrites fragmented pages now and releases the freed disk space.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub async fn defragment(&self) -> Result<(), Error> {
        self.ask_node(DefragmentNode).await
    }

    /// Resolves after `duration`.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + use<E> {
        E::sleep(duration)
    }

    /// Spawns a task on this core that outlives a canceled caller. Use it for work that needs
    /// cleanup on cancellation.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        E::spawn(task);
    }

    /// Opens a watch stream for connection `owner`. A connection's watchers share one limit. The
    /// server's internal watchers use owner 0.
    pub fn watch_open(self: &Rc<Self>, owner: u64) -> WatchStream<E> {
        let random = self.context.entropy.next_u64();
        let id = self.context.watching.open_stream(owner, random);
        WatchStream {
            core: self.clone(),
            id,
        }
    }
}

/// One client's watches. The stream closes on drop.
pub struct WatchStream<E: Env> {
    core: Rc<Core<E>>,
    id: StreamId,
}

impl<E: Env> WatchStream<E> {
    /// Adds a watcher. Its responses arrive through [`WatchStream::next`].
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn create(&self, request: &CreateRequest) -> Result<(), Error> {
        let _coming = self.core.context.watching.coming();
        self.core.want_events(request.prev_kv).await?;
        let settled = self.core.revision();
        let CoreContext {
            watching,
            order,
            core,
            ..
        } = &*self.core.context;
        let elsewhere = order.watched_elsewhere(*core);
        watching.create(self.id, request, settled, elsewhere);
        order.set_watched(*core, watching.held_bytes());
        Ok(())
    }

    /// Rejects a create request with etcd's `reason`, in order with the other responses.
    pub fn refuse(&self, reason: String) {
        let refuse = |hub: &mut Hub| hub.refuse(self.id, reason);
        self.core.context.watching.with(refuse);
    }

    /// Cancels a watcher.
    pub fn cancel(&self, watch_id: i64) {
        let settled = self.core.revision();
        self.core
            .context
            .watching
            .with(|hub| hub.cancel(self.id, watch_id, settled));
        self.note_held();
    }

    /// Publishes the memory held by this core's watchers.
    fn note_held(&self) {
        let context = &self.core.context;
        context
            .order
            .set_watched(context.core, context.watching.held_bytes());
    }

    /// Requests a progress notification.
    pub fn progress(&self) {
        self.core
            .context
            .watching
            .with(|hub: &mut Hub| hub.progress_request(self.id));
    }

    /// Waits for the next batch of responses.
    pub async fn next(&self) -> Vec<Response> {
        let context = &self.core.context;
        let responses = context.watching.next(self.id, WATCH_DRAIN_MAX).await;
        let events = responses.iter().map(Response::event_count).sum::<usize>();
        counts::add(&context.counts.events, events as u64);
        responses
    }
}

impl<E: Env> Drop for WatchStream<E> {
    fn drop(&mut self) {
        self.core.context.watching.close_stream(self.id);
        self.note_held();
    }
}
