//! The Stoa node: everything between the sockets and the engine. `main.rs` starts it; whole-system
//! tests use its parts.
// Only the binary and its tests use this crate, so self-explanatory items need no docs.
#![allow(missing_docs)]

pub mod api;
pub mod auth;
pub mod backup;
pub mod cli;
pub mod config;
pub mod discovery;
pub mod fatal;
pub mod gateway;
pub mod grpc;
pub mod http;
pub mod listen;
pub mod log;
pub mod metrics;
pub mod migrate;
pub mod net;
pub mod node;
pub mod peer;
pub mod reexec;
pub mod remote;
mod resolver;
pub mod rpc;
pub mod shutdown;
mod sizing;
mod store_dir;
mod subcommand;
pub mod tls;
mod whole_file;
mod workers;

/// A core of the engine on this server's runtime.
type Core = engine::node::core::Core<runtime::NodeEnv>;

#[cfg(test)]
mod testing;
