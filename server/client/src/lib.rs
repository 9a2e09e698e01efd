//! A low-overhead, single-threaded gRPC client with etcdctl's options, shared by the load generator
//! and the server's discovery and subcommands. It uses tokio's I/O traits but no runtime: the
//! caller supplies one as a [`Net`], and sets the timeouts of calls.

mod dial;
mod endpoint;
pub mod http1;
mod message;
mod options;
mod plural;
pub mod span;
mod status;
pub mod text;
mod tls;
mod transport;
mod userinfo;

pub use dial::{Dialler, Net, Socket};
pub use endpoint::Endpoint;
pub use message::frame;
pub use options::{DEFAULT_ENDPOINT, Options, read_password};
pub use plural::plural;
pub use status::Status;
pub use transport::{Body, Keep, Pipeline, Transport, open};
pub use userinfo::without_userinfo;
