//! `stoa backup`: a directory of snapshots and of the changes between them, from which any revision
//! can be restored. `docs/internals/formats.md` describes the files.
//!
//! `run` keeps a `session` with the cluster, which appends to a `segment` and starts each
//! `snapshot` by the `schedule`. `replay` reads the changes that follow a snapshot, for a restore
//! `point`, for `verify` and for the `report`. `compare` checks the copied data against the
//! members, and `timelines` decides what is kept.

pub mod cli;
mod compare;
pub mod directory;
mod error;
pub(crate) mod hash;
mod later;
mod leases;
mod listing;
pub mod metrics;
mod moment;
mod point;
mod position;
mod replay;
mod report;
mod run;
mod schedule;
pub mod segment;
mod session;
mod settings;
mod sighting;
mod snapshot;
mod timelines;
mod verify;
