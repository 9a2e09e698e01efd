//! The Stoa node: everything between the sockets and the engine. The binary in `server/tools`
//! starts it; its subcommands and whole-system tests use its parts.
// Only the binary and its tests use this crate, so self-explanatory items need no docs.
#![allow(missing_docs)]

pub mod admission;
pub mod api;
pub mod auth;
pub mod config;
pub mod discovery;
pub mod fatal;
pub mod gateway;
pub mod grpc;
mod healing;
pub mod http;
mod import;
pub mod listen;
pub mod log;
pub mod metrics;
pub mod net;
pub mod node;
pub mod peer;
pub mod reexec;
mod resolver;
pub mod rpc;
pub mod shutdown;
pub mod sizing;
pub mod snapshot;
pub mod store_dir;
pub mod tls;
pub mod whole_file;
mod workers;

pub use engine::node::frontend::Core;

#[cfg(test)]
mod testing;
