//! The simulator: runs the production engine on one thread from one seed, with virtual time and a
//! disk that loses, tears and reorders unsynced writes. A *life* is one process lifetime of a node.
//! `tests/cases/sim.rs` and the `sim` command call [`run::run`].
//!
//! - `stream`: independent random streams, one per use.
//! - `executor`: seeded task scheduling and virtual timers.
//! - `tasks`, `clock`: the engine's environment on that executor.
//! - `node`: boots a node's cores and delivers messages between them.
//! - `workload`, `client`, `cancel`: generate requests, send them and give them up.
//! - `model`, `exec`: record the responses, and compute the expected ones.
//! - `invariants`: the checks.
//! - `audit`: compares a recovered node with the model.
//! - `faults`: the classes of syncs that can be disabled.
//! - `world`, `run`: the lives, crashes and audits of one run.
//! - `member`, `boot`, `links`, `network`, `pipe`: members with their API, and their network.
//! - `grpc`, `session`, `balancer`, `wire`: a client of those members that behaves like etcd's.
//! - `store`: what a workload calls, be that such a client or the engine.
//! - `clients`: what a cluster's clients do, one kind in each file.
//! - `cluster`: a cluster's limits and faults. `coverage` names what they should reach.
//! - `heap`: the memory that members hold.

pub mod audit;
pub mod balancer;
pub mod boot;
pub mod cancel;
pub mod client;
mod clients;
pub mod clock;
pub mod cluster;
pub mod coverage;
pub mod exec;
pub mod executor;
pub mod faults;
pub mod grpc;
pub mod heap;
pub mod invariants;
pub mod links;
pub mod member;
pub mod model;
pub mod network;
pub mod node;
mod pipe;
pub mod run;
pub mod salvage;
mod scaled_heap;
pub mod session;
pub mod store;
pub mod stream;
pub mod tasks;
pub mod wire;
pub mod workload;
pub mod world;
