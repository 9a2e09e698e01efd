//! The interface between gRPC and the API. `call` dispatches every call to a [`Service`]. `api`
//! implements etcd's; benchmarks and tests supply their own.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::message::Reply;
use super::metadata::Metadata;
use super::method::Method;
use super::reservation::Cost;
use super::status::Status;
use super::stream::{Inbound, Outbound};

/// Handles calls. There is one instance per core, shared by all of its connections.
///
/// The futures are dropped when the client cancels, the deadline passes or the connection closes,
/// so work that is not cancel-safe belongs in the engine. They run in the connection's task, so a
/// long computation blocks the other calls on the core.
pub trait Service: 'static {
    /// Estimates the response size of a unary call. Used to reserve memory before the call starts,
    /// which keeps unread responses bounded.
    fn cost(&self, method: Method, message: &[u8]) -> Cost {
        let _ = (method, message);
        Cost::Small
    }

    /// Estimates the response size of a unary call in bytes, from the data. Asked only if a
    /// response of its [`Service::cost`] would have to wait.
    fn measure(
        &self,
        method: Method,
        message: Bytes,
        meta: &Metadata,
    ) -> impl Future<Output = usize> {
        let _ = (method, message, meta);
        std::future::ready(usize::MAX)
    }

    /// Whether a unary call certainly changes nothing, so that it may be run again.
    fn is_read_only(&self, method: Method, message: &[u8]) -> bool {
        let _ = message;
        method == Method::KvRange
    }

    /// The operations of a write beyond those of a put. `None` if it skips the queue of writes.
    fn write_operations(&self, method: Method, message: &[u8]) -> Option<usize> {
        let _ = (method, message);
        None
    }

    /// Called as such a write begins. The result is dropped when it ends.
    fn begin_write(&self, was_queued: bool) -> impl Sized {
        let _ = was_queued;
    }

    /// How long such a write may wait while none succeeds.
    fn write_patience(&self) -> Duration {
        Duration::MAX
    }

    /// Rises whenever another member takes over the writes.
    fn leader_changes(&self) -> u64 {
        0
    }

    /// Whether a read waits for other members, and [`Service::confirm`] can do that first.
    fn needs_confirmation(&self, method: Method, message: &[u8]) -> bool {
        let _ = (method, message);
        false
    }

    /// Waits for the other members on behalf of a read, which then no longer does.
    fn confirm(&self, meta: &Metadata) -> impl Future<Output = Result<(), Status>> {
        let _ = meta;
        std::future::ready(Ok(()))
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
