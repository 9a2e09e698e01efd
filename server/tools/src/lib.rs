//! The subcommands of `stoa`. They call a cluster as its clients do, and use the server's library
//! for its files.
// Only the binary and its tests use this crate, so self-explanatory items need no docs.
#![allow(missing_docs)]

pub mod backup;
pub mod cli;
mod kubeadm;
mod migrate;
mod remote;
mod salvage;
mod snapshot;
mod subcommand;
mod usage;
