//! Combines a node's shards into one store, with a single revision order and multi-shard
//! transactions and ranges.
//!
//! - [`core`](mod@core) routes client requests to the shards and holds responses until they are
//!   settled
//! - [`shard`] evaluates one shard's writes, replicates them through its Raft group and applies
//!   them
//! - `txn` implements transaction semantics as plain functions
//! - [`coordinator`] does node-wide work on core 0: leadership, membership, multi-shard operations,
//!   leases, alarms, compaction, checkpoints
//! - `watching` delivers events to a core's watchers
//! - [`upkeep`] does a shard's background work: pages, checkpoints, disk space, dumps
//! - `install` transfers a checkpoint to a member that needs entries no log retains
//! - [`startup`] recovers from disk and starts the cores
//!
//! The server starts a node with [`startup`] and then calls [`core::Core`].

pub mod check;
pub mod coordinator;
pub mod core;
pub mod counts;
pub(crate) mod install;
pub mod message;
pub mod options;
pub mod order;
pub mod request;
pub mod route;
pub mod shard;
pub mod startup;
pub(crate) mod task;
pub mod transfers;
pub(crate) mod txn;
pub mod upkeep;
pub(crate) mod watching;
