//! Sans-I/O HTTP/2 (RFC 9113) and HPACK (RFC 7541). The caller feeds in received bytes, gets events
//! through a [`Handler`] and writes out the bytes collected in an [`Output`]. The server's gRPC
//! layer and the load generator both use it, each on its own executor.
//!
//! It is optimized for many small calls: frames are parsed in place, header lists are decoded into
//! a reused buffer, a response's headers, data and trailers are appended to one buffer, and there
//! is no per-frame allocation. Server push and priorities (both deprecated) and upgrades from
//! HTTP/1 are not supported.
//!
//! Every resource that a peer can grow is limited by a field of [`Config`] or by a constant next to
//! its use.

mod config;
mod connection;
mod error;
#[allow(missing_docs)]
pub mod frame;
mod hpack;
mod output;
mod pieces;
mod poll_send;

pub use config::Config;
pub use connection::{Block, Closed, Connection, Encoded, Handler, Role};
pub use error::{Code, ConnectionError};
pub use hpack::{Field, Fields};
pub use output::Output;
pub use pieces::Pieces;
pub use poll_send::{poll_send, poll_send_paced};
