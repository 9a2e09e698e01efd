//! One member of a cluster: its shards on their cores, as one store with one revision order. Each
//! part answers one question, and uses only the parts after it:
//!
//! | part | question |
//! |---|---|
//! | [`salvage`] | What is left in the files of a member that cannot start? |
//! | [`startup`] | How does a member start? |
//! | [`frontend`] | What takes a request? |
//! | [`cluster`] | What runs the cluster? |
//! | [`execution`] | What runs a request across the shards? |
//! | [`shard`] | What is a shard? |
//! | [`cores`] | What do cores share, and how do they talk? |
//! | [`resources`] | What rations memory, disk space and time? |
//!
//! All of them read the [`options`]. The server starts a node with [`startup`], and then calls a
//! [`frontend::Core`] on each executor.

pub mod cluster;
pub mod cores;
pub mod execution;
pub mod frontend;
pub mod options;
pub mod resources;
pub mod salvage;
pub mod shard;
pub mod startup;

#[cfg(test)]
mod tests;
