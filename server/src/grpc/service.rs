//! The interface between gRPC and the API. `call` dispatches every call to a [`Service`]. `api`
//! implements etcd's; benchmarks and tests supply their own.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::request::RangeRequest;
use futures::future::LocalBoxFuture;

use super::message::Reply;
use super::metadata::Metadata;
use super::method::Method;
use super::status::Status;
use super::stream::{Inbound, Outbound};
use crate::admission::{CallKind, Cluster};

/// A linearizable read of one key, which its caller may make.
pub struct Get {
    pub request: RangeRequest,
    /// The version of the users and roles that allowed it.
    pub version: u64,
}

/// Handles calls. There is one instance per core, shared by all of its connections.
///
/// The futures are dropped when the client cancels, the deadline passes or the connection closes,
/// so work that is not cancel-safe belongs in the engine. They run in the connection's task, so a
/// long computation blocks the other calls on the core.
pub trait Service: Cluster + 'static {
    /// What a unary call is. It is asked before the call begins.
    fn classify(&self, _method: Method, _message: &[u8]) -> CallKind {
        CallKind::default()
    }

    /// How long a write may take while none succeeds.
    fn write_timeout(&self) -> Duration {
        Duration::MAX
    }

    /// The error of a write that has taken that long.
    fn timed_out(&self, _method: Method) -> Status {
        engine::error::Error::Timeout.into()
    }

    /// Resolves once a call that has not begun is sure to be refused, so that it need wait no more.
    fn refusal(&self, _meta: &Metadata) -> impl Future<Output = Status> {
        std::future::pending()
    }

    /// Whether no leader has been known for so long that calls may be refused for that.
    fn is_leader_missing(&self) -> bool {
        false
    }

    /// Called after each turn of a connection, whose buffers may have grown.
    fn relieve_memory(&self) {}

    /// Whether authentication is enabled.
    fn is_auth_enabled(&self) -> bool {
        false
    }

    /// The name of the caller, if it has proved one.
    fn user(&self, meta: &Metadata) -> Option<Arc<str>> {
        meta.certified_user().cloned()
    }

    /// The get that the `message` of a range asks for, if it may be answered in a batch.
    fn as_get(&self, _message: &Bytes, _meta: &Metadata) -> Option<Get> {
        None
    }

    /// The current revision for the gets that have arrived so far.
    fn confirm_gets(&self) -> impl Future<Output = Result<i64, Status>> {
        std::future::ready(Ok(0))
    }

    /// The response to each of `gets`, or `None` for one that needs [`Service::unary`].
    fn get_each(&self, gets: &[&Get], _current: i64) -> LocalBoxFuture<'_, Vec<Option<Reply>>> {
        Box::pin(std::future::ready(gets.iter().map(|_| None).collect()))
    }

    /// Handles a [`super::Kind::Unary`] call. `message` is the encoded request, without its prefix.
    fn unary(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> impl Future<Output = Result<Reply, Status>>;

    /// Runs a streaming call and returns its final status, which is sent after everything written
    /// to `outbound`.
    fn stream(
        &self,
        method: Method,
        inbound: Inbound,
        outbound: Outbound,
        meta: &Metadata,
    ) -> impl Future<Output = Result<(), Status>>;
}
