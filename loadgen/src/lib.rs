//! `stoa-loadgen`: qualifies disks for a write-ahead log, benchmarks any etcd v3 server, finds a
//! cluster's capacity, simulates Kubernetes load and compares runs.
//!
//! Each command builds a [`report::Report`], which `report` renders as terminal text, JSON and
//! HTML. `machine` describes the host, `measured` has the shared histogram and error helpers, and
//! `progress` draws progress bars and handles Ctrl-C. `guard` keeps a run from harming the server.
//! `session` is the load engine, which runs on `threads`. All commands take a Kubernetes cluster's
//! demand from `model` and their verdicts from `judge`, and `search` finds the largest load.

#![allow(missing_docs)]

pub mod bench;
pub mod capacity;
pub mod client;
mod command;
pub mod compare;
pub mod disk;
mod guard;
mod judge;
pub mod kubernetes;
pub mod machine;
pub mod measured;
mod model;
mod objective;
pub mod progress;
pub mod report;
mod search;
pub mod server_process;
pub mod session;
mod shape;
pub mod threads;
mod typed;

pub use ::client::span;
