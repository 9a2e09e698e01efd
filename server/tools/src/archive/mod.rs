//! `stoa backup`: a directory of snapshots and of the changes between them, from which any revision
//! can be restored. `docs/internals/formats.md` describes the files.
//!
//! `run` keeps a `session` with the cluster, which appends to a `segment` and starts each
//! `snapshot`. `replay` reads the changes that follow a snapshot, for a restore `point` and for the
//! `report`s. `compare` checks the copied data against the members, and `timelines` decides what is
//! kept.

pub mod cli;
mod compare;
mod directory;
pub(crate) mod hash;
mod metrics;
mod moment;
mod point;
mod replay;
mod report;
mod run;
mod segment;
mod session;
mod snapshot;
mod timelines;
