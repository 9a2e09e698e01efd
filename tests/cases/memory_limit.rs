//! Real members under cgroup memory limits. Whatever does not fit is refused with its cause, nobody
//! is killed, and the documented remedy ends the refusals.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod cache;
mod campaign;
mod cluster;
mod commands;
mod connections;
mod executors;
mod full;
pub(crate) mod keys;
mod leases;
mod member;
mod reads;
mod refusal;
mod replay;
mod restore;
mod shared;
mod steps;
pub(crate) mod streams;
mod tmpfs;
mod unequal;
mod watchers;

/// The least memory that a member supports, and so the cheapest to fill.
const SMALL_MIB: u64 = 128;
/// More than any of these tests fills.
const ROOMY_MIB: u64 = 2048;
