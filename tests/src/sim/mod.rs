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
//! - `cluster`, `network`: several nodes, their network and their faults.

pub mod audit;
pub mod cancel;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod exec;
pub mod executor;
pub mod faults;
pub mod invariants;
pub mod model;
pub mod network;
pub mod node;
pub mod run;
pub mod stream;
pub mod tasks;
pub mod workload;
pub mod world;
