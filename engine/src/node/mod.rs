//! Combines a node's shards into one store, with a single revision order and multi-shard
//! transactions and ranges. From the top down, each part uses only those after it:
//!
//! - [`startup`] recovers from disk and starts the cores
//! - [`core`](mod@core) takes clients' requests and routes them to the shards
//! - `services` runs the node-wide work on core 0: `leadership`, which keeps the `reign` of a
//!   leader, and `membership`, `checkpoints`, `compaction`, `hash_checks`, `full_members` and
//!   `permits`
//! - `install` holds the files of a checkpoint that is copied from another member
//! - `read` and `write` run ranges and transactions on the shards that may have their keys
//! - `confirmation` makes sure of the leader before a read, a renewal or a refusal is answered
//! - [`shard`] stages one shard's writes, replicates them through its Raft group, applies them,
//!   and does its background work
//! - [`context`] holds responses and watch events until their revision is settled
//! - [`message`] has what cores and members send each other
//! - `txn` implements transaction semantics as plain functions, at a [`cost`]
//! - [`shared`] is what all cores read directly, such as the [`order`] and the disk [`space`]
//!
//! The server starts a node with [`startup`] and then calls [`core::Core`].

mod auto_compaction;
mod budget;
pub mod check;
pub(crate) mod checkpoints;
pub(crate) mod claims;
pub(crate) mod compaction;
pub(crate) mod confirmation;
pub mod connection;
pub mod context;
pub mod core;
pub mod cost;
pub mod counts;
mod full_members;
pub(crate) mod hash_checks;
pub(crate) mod hashes;
pub(crate) mod install;
pub mod layout;
pub(crate) mod leadership;
pub mod load;
pub(crate) mod local_member;
pub mod markers;
pub(crate) mod membership;
pub mod message;
pub mod options;
pub mod order;
mod pacer;
pub(crate) mod peer_requests;
pub(crate) mod permits;
mod pressure;
pub(crate) mod read;
pub(crate) mod reign;
pub mod replies;
pub mod request;
pub mod route;
pub(crate) mod services;
pub mod shard;
pub mod shards;
pub mod shared;
pub mod space;
pub mod startup;
pub(crate) mod state;
pub(crate) mod steps;
pub(crate) mod store;
pub(crate) mod task;
pub mod transfers;
pub mod txn;
pub mod wait;
pub(crate) mod watching;
pub(crate) mod write;
