//! gRPC on the `http2` crate: the layer between a byte stream and the API services.
//!
//! `listen` passes each connection that starts with the HTTP/2 preface to [`conn::serve`], which
//! runs all of its calls in the connection's task and dispatches them to the [`Service`].
//!
//! A connection works in *turns*. Each turn reads the available frames, starts their calls, polls
//! each call as far as it can go, encodes the responses and writes them together. There is no task
//! per call and no flush per response.
//!
//! What may begin, and how much memory a peer can take, is decided in [`crate::admission`].

pub mod conn;
pub mod context;
pub mod http_request;
pub mod message;
pub mod metadata;
pub mod service;
pub mod stream;
pub mod summary;
pub mod wire;

mod answered;
mod call;
mod fairness;
mod gets;
mod http_proxy;
mod large_requests;
mod liveness;
mod phases;
mod receiving;
mod sending;
mod slow_log;
mod transport;
mod writes;

pub use crate::admission::Limits;
pub use crate::rpc::{Code, Kind, Method, Status, method, status};
#[cfg(test)]
pub use call::call_bytes;
pub use message::Reply;
pub use metadata::{Credentials, Metadata};
pub use service::{Get, Service};
pub use stream::{Inbound, Outbound};
