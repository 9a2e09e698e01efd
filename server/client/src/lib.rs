//! A low-overhead, single-threaded gRPC client, shared by the load generator and the server's
//! discovery. It uses tokio's I/O traits but no runtime: the caller connects the stream, polls the
//! future that [`open`] returns, and sets timeouts.

mod message;
mod status;
mod transport;

pub use message::frame;
pub use status::Status;
pub use transport::{Body, Keep, Transport, open};
