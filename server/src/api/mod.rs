//! etcd's gRPC services on top of the engine. One [`Api`] per core serves all calls on that core's
//! connections. Each service has its own file, which validates requests as etcd does, converts
//! them, calls the engine and encodes the response.

pub mod convert;
pub mod forwarded;

mod audit;
mod auth;
mod caller;
mod classify;
mod client;
mod cluster;
mod election;
mod forward;
mod health;
mod keep_alive;
mod kv;
mod leader_watch;
mod lease;
mod lock;
mod long_caller;
mod maintenance;
mod migration;
mod plain_write;
mod queue;
mod queue_watch;
mod recovered;
mod relay;
pub mod removal;
mod store;
mod usage;
pub mod waiter;
mod watch;

use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::env::prefetch::prefetched;
use engine::env::task::{boxed, spawn};
use engine::error::Error;
use engine::ids::MemberId;
use engine::node::frontend::leader::CallFailure;
use engine::node::frontend::writes::Staged;
use engine::node::resources::in_flight::Load;
use engine::request::wait::Wait;
use futures::future::LocalBoxFuture;
use futures::lock::Mutex;
use prost::Message;
use proto::etcdserverpb as pb;

use self::forward::proposal_lost;
use crate::Core;
use crate::admission::{CallKind, Cluster};
use crate::auth::Authenticator;
use crate::grpc::status::UNDECODABLE;
use crate::grpc::wire::{Header, HeaderBase};
use crate::grpc::{Code, Get, Inbound, Metadata, Method, Outbound, Reply, Service, Status};
use crate::metrics::CoreMetrics;
use crate::peer::dial::Paths;
use crate::rpc::method::Audit;

#[derive(Clone)]
pub struct Api {
    core: Rc<Core>,
    /// ID of the member that the client is connected to. Goes in every response header.
    member: MemberId,
    header: HeaderBase,
    /// Connections for forwarding calls to the leader. `None` in an `Api` that serves forwarded
    /// calls.
    links: Option<Rc<relay::Relay>>,
    removal: Arc<removal::Removal>,
    queues: Rc<queue_watch::QueueWatches>,
    winners: Option<Arc<waiter::RecentWinners>>,
    auth: Arc<Authenticator>,
    /// Streams that end when there is no leader.
    leader_watch: Rc<leader_watch::LeaderWatch>,
    /// The batches of renewals in flight on this core.
    renewal_batches: Rc<Load>,
    /// Held by the one stream that may encode in steps, so that the others find shared events done.
    event_encoder: Rc<Mutex<()>>,
    metrics: Option<Arc<CoreMetrics>>,
    limits: RequestLimits,
}

/// The limits that the member which takes a call applies to it.
#[derive(Clone, Copy)]
struct RequestLimits {
    bytes: usize,
    txn_ops: usize,
}

/// For forwarded calls, which have passed the limits of the member that took them.
const FORWARDED: RequestLimits = RequestLimits {
    bytes: engine::limits::REQUEST_BYTES_MAX,
    txn_ops: u32::MAX as usize,
};

impl Api {
    pub fn new(core: Rc<Core>, request_bytes_max: usize, auth: Arc<Authenticator>) -> Self {
        let about = core.about();
        Self {
            queues: queue_watch::QueueWatches::new(core.clone()),
            member: about.member,
            header: HeaderBase::new(about.cluster, about.member.0),
            links: None,
            winners: None,
            removal: Arc::default(),
            auth,
            leader_watch: Rc::default(),
            renewal_batches: Load::new(keep_alive::CORE_BATCHES_MAX),
            event_encoder: Rc::default(),
            metrics: None,
            limits: RequestLimits {
                bytes: request_bytes_max,
                txn_ops: core.writes.txn_ops_max(),
            },
            core,
        }
    }

    /// Enables forwarding to the leader and spawns the task that detects leader loss.
    #[must_use]
    pub fn with_links(mut self, links: Rc<dyn Paths>, removal: Arc<removal::Removal>) -> Self {
        self.links = Some(relay::Relay::new(self.core.clone(), links));
        self.removal = removal;
        spawn(self.leader_watch.clone().watch(self.core.clone()));
        self
    }

    /// Shares the recent winners of locks and elections with the member's other cores.
    #[must_use]
    pub fn with_winners(mut self, winners: Arc<waiter::RecentWinners>) -> Self {
        self.winners = Some(winners);
        self
    }

    /// Times the sending of watch responses in the metrics of this core.
    #[must_use]
    pub fn with_metrics(mut self, metrics: Option<Arc<CoreMetrics>>) -> Self {
        self.metrics = metrics;
        self
    }

    /// Serves the calls that `member` forwards: puts its ID in response headers and leaves the
    /// request limits to it.
    #[must_use]
    pub fn on_behalf_of(mut self, member: MemberId) -> Self {
        self.member = member;
        self.limits = FORWARDED;
        self.header = HeaderBase::new(self.core.about().cluster, member.0);
        self
    }

    fn is_alone(&self) -> bool {
        self.core.context().is_alone()
    }

    fn header(&self, revision: i64) -> Header<'_> {
        self.header.at(revision, self.core.context().status.term())
    }

    /// Builds the header of a prost-encoded response. The revision is 0 for calls that do not touch
    /// keys.
    fn pb_header(&self, revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            cluster_id: self.core.about().cluster,
            member_id: self.member.0,
            revision,
            raft_term: self.core.context().status.term(),
        })
    }

    async fn dispatch(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        // Every call's future is as large as the largest unboxed branch.
        match method {
            Method::KvPut => self.put(message, meta).await,
            Method::KvTxn => boxed(|| self.txn(message, meta)).await,
            Method::KvDeleteRange => boxed(|| self.delete(message, meta)).await,
            _ => boxed(|| self.dispatch_rare(method, message, meta)).await,
        }
    }

    /// Dispatches infrequent calls. Separate so that the future of a hot call stays small.
    async fn dispatch_rare(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        match method {
            Method::KvRange => self.range(message, meta).await,
            Method::KvCompact => self.compact(message, meta).await,
            Method::LeaseGrant => self.lease_grant(message, meta).await,
            Method::LeaseRevoke => self.lease_revoke(message, meta).await,
            Method::LeaseTimeToLive => self.lease_time_to_live(message, meta).await,
            Method::LeaseLeases => self.leases(message, meta).await,
            Method::LeaseKeepAlive => keep_alive::renew(self, message, meta).await,
            Method::MemberList => self.member_list(message, meta).await,
            Method::MemberUpdate => self.member_update(message, meta).await,
            Method::MemberAdd => self.member_add(message, meta).await,
            Method::MemberRemove => self.member_remove(message, meta).await,
            Method::MemberPromote => self.member_promote(message, meta).await,
            Method::Alarm => self.alarm(message, meta).await,
            Method::Status => self.status(message, meta).await,
            Method::Defragment => self.defragment(message, meta).await,
            Method::Hash => self.hash(message, meta).await,
            Method::HashKv => self.hash_kv(message, meta).await,
            Method::MoveLeader => self.move_leader(message, meta).await,
            Method::Downgrade => self.downgrade(message, meta).await,
            Method::ElectionCampaign => self.campaign(message, meta).await,
            Method::ElectionProclaim => self.proclaim(message, meta).await,
            Method::ElectionLeader => self.leader(message, meta).await,
            Method::ElectionResign => self.resign(message, meta).await,
            Method::LockLock => self.lock(message, meta).await,
            Method::LockUnlock => self.unlock(message, meta).await,
            Method::AuthEnable => self.auth_enable(message, meta).await,
            Method::AuthDisable => self.auth_disable(message, meta).await,
            Method::AuthStatus => self.auth_status(message, meta).await,
            Method::Authenticate => self.authenticate(message).await,
            Method::UserAdd => self.user_add(message, meta).await,
            Method::UserGet => self.user_get(message, meta).await,
            Method::UserList => self.user_list(message, meta).await,
            Method::UserDelete => self.user_delete(message, meta).await,
            Method::UserChangePassword => self.user_change_password(message, meta).await,
            Method::UserGrantRole => self.user_grant(message, meta).await,
            Method::UserRevokeRole => self.user_revoke(message, meta).await,
            Method::RoleAdd => self.role_add(message, meta).await,
            Method::RoleGet => self.role_get(message, meta).await,
            Method::RoleList => self.role_list(message, meta).await,
            Method::RoleDelete => self.role_delete(message, meta).await,
            Method::RoleGrantPermission => self.role_grant(message, meta).await,
            Method::RoleRevokePermission => self.role_revoke(message, meta).await,
            Method::MigrationStep => self.migration_step(message, meta).await,
            Method::Usage => self.usage(message, meta).await,
            Method::HealthCheck => health::check(&self.core, message),
            Method::HealthList => Ok(health::list(&self.core)),
            Method::KvPut
            | Method::KvTxn
            | Method::KvDeleteRange
            | Method::KvRangeStream
            | Method::Watch
            | Method::Snapshot
            | Method::ElectionObserve
            | Method::HealthWatch => Err(unserved(method)),
        }
    }
}

impl Cluster for Api {
    fn base_latency_ns(&self) -> u64 {
        runtime::seam::ns(self.core.leader.write_latency())
    }
}

impl Service for Api {
    fn relieve_memory(&self) {
        self.core.relieve_memory();
    }

    fn is_auth_enabled(&self) -> bool {
        self.core
            .context()
            .guard
            .permit_if_auth_disabled()
            .is_none()
    }

    fn user(&self, meta: &Metadata) -> Option<Arc<str>> {
        self.user_of(meta)
    }

    fn classify(&self, method: Method, message: &[u8]) -> CallKind {
        classify::kind(method, message)
    }

    fn write_timeout(&self) -> Duration {
        self.core.context().timing.request()
    }

    fn timed_out(&self, method: Method) -> Status {
        self.leader_timeout_status(method)
    }

    async fn refusal(&self, meta: &Metadata) -> Status {
        if !meta.require_leader {
            return std::future::pending().await;
        }
        self.leader_watch.wait_until_missing(&self.core).await;
        Error::NoLeader.into()
    }

    fn is_leader_missing(&self) -> bool {
        self.leader_watch.is_missing(&self.core)
    }

    fn as_get(&self, message: &Bytes, meta: &Metadata) -> Option<Get> {
        self.allowed_get(message, meta)
    }

    async fn confirm_gets(&self) -> Result<i64, Status> {
        Ok(self.core.reads.confirm().await?)
    }

    fn get_each(&self, gets: &[&Get], current: i64) -> LocalBoxFuture<'_, Vec<Option<Reply>>> {
        Box::pin(self.read_gets(gets, current))
    }

    async fn unary(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        if self.links.is_some() && method.audit() == Audit::Audited {
            return Box::pin(self.route_audited(method, message, meta)).await;
        }
        self.route(method, message, meta).await
    }

    async fn stream(
        &self,
        method: Method,
        inbound: Inbound,
        outbound: Outbound,
        meta: &Metadata,
    ) -> Result<(), Status> {
        if self.lacks_leader(meta) {
            Box::pin(self.leader_watch.wait_for_leader(&self.core)).await?;
        }
        if self.links.is_some() && method != Method::Snapshot && self.is_learner() {
            return Err(cluster::not_for_learners());
        }
        let stream = pin!(async {
            let call = || self.dispatch_stream(method, inbound, outbound, meta);
            match method.audit() {
                Audit::Silent => call().await,
                Audit::Audited => {
                    Box::pin(self.audited(method, &Bytes::new(), meta, boxed(call))).await
                }
            }
        });
        match meta.require_leader {
            true => self.leader_watch.run(stream).await,
            false => stream.await,
        }
    }
}

impl Api {
    /// [`Api::route`] with audit logging. Separate so that the future of other calls stays small.
    async fn route_audited(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let call = Box::pin(self.route(method, message.clone(), meta));
        self.audited(method, &message, meta, call).await
    }

    /// Serves a call locally or forwards it to the leader.
    async fn route(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        if self.lacks_leader(meta) {
            Box::pin(self.leader_watch.wait_for_leader(&self.core)).await?;
        }
        if method == Method::KvRange {
            return self.range(message, meta).await;
        }
        let was_here = self.core.context().order.is_open() || !self.can_forward();
        if was_here {
            match self.run_here(method, &message, meta).await {
                // The call has done nothing, so another member may run it.
                Err(status) if status.is_no_leader() && self.can_forward() => {}
                answer => return answer.map_err(|it| proposal_lost(method, it)),
            }
        }
        prefetched(|| self.route_as_follower(was_here, method, message, meta))
            .await
            .map_err(|it| proposal_lost(method, it))
    }

    /// False at a sole member, and for a call that another member has forwarded.
    fn can_forward(&self) -> bool {
        self.links.is_some() && !self.is_alone()
    }

    /// Runs a call on a node that believes it is the leader.
    async fn run_here(
        &self,
        method: Method,
        message: &Bytes,
        meta: &Metadata,
    ) -> Result<Reply, Status> {
        let reign = self.core.context().status.reign();
        let staged = plain_write::is_likely(self, method, message)
            .then(|| plain_write::stage(self, method, message, &self.permit(meta)?, None));
        let answer = match staged.flatten() {
            Some(Ok(Staged::Unanswered(_))) => unreachable!("the write has no origin"),
            Some(Ok(Staged::Awaited(staged))) => {
                let _waiting = Wait::Commit.begin();
                let response = |put| plain_write::response(self, method, put);
                staged.await.map(response).map_err(Status::from)
            }
            Some(Err(error)) => Err(error.into()),
            None => boxed(|| self.dispatch_as_leader(method, message.clone(), meta)).await,
        };
        if forward::is_recoverable(method) {
            self.core.leader.count_own_write(reign, &answer);
        }
        answer
    }

    /// Whether the call has `hasleader`, and no leader is known.
    fn lacks_leader(&self, meta: &Metadata) -> bool {
        meta.require_leader && self.core.context().status.leader().is_none()
    }

    /// Ends a stream of events once this member gets none, so that its client turns to another.
    async fn while_fit(
        &self,
        meta: &Metadata,
        stream: Pin<&mut impl Future<Output = Result<(), Status>>>,
    ) -> Result<(), Status> {
        match self.core.context().fitness.while_fit(stream).await {
            // A client with one endpoint has to learn that what it has seen is stale.
            Err(_) if meta.require_leader => Err(Error::NoLeader.into()),
            ended => ended?,
        }
    }

    async fn dispatch_stream(
        &self,
        method: Method,
        inbound: Inbound,
        outbound: Outbound,
        meta: &Metadata,
    ) -> Result<(), Status> {
        match method {
            Method::Watch => {
                self.while_fit(meta, boxed(|| self.watch(inbound, outbound, meta)).as_mut())
                    .await
            }
            Method::KvRangeStream => self.range_stream(inbound, outbound, meta).await,
            Method::LeaseKeepAlive => keep_alive::serve(self, inbound, outbound, meta).await,
            Method::ElectionObserve => {
                self.while_fit(
                    meta,
                    boxed(|| self.observe(inbound, outbound, meta)).as_mut(),
                )
                .await
            }
            Method::Snapshot => Box::pin(self.snapshot(inbound, outbound, meta)).await,
            Method::HealthWatch => health::watch(&self.core, inbound, outbound).await,
            _ => Err(unserved(method)),
        }
    }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    let text = |error| format!("{UNDECODABLE}: {error}");
    M::decode(message).map_err(|error| Status::new(Code::Internal, text(error)))
}

/// The error for an etcd method that this node does not implement.
fn unserved(method: Method) -> Status {
    let text = format!("method {} not implemented", method.name());
    Status::new(Code::Unimplemented, text)
}

#[cfg(test)]
mod tests {
    use runtime::listen::LocalTime;

    use super::Api;
    use crate::grpc::call_bytes;

    /// Every open call holds one.
    #[test]
    fn call_future_is_small() {
        let bytes = call_bytes::<Api, LocalTime>();
        assert!(bytes <= 2048, "{bytes}: box what is rare or long");
    }
}
