//! A transaction as plain data: its checks, its plan, and the assembly of its response. Nothing
//! here sees a store; `shard/evaluate.rs` runs the plan against one.

pub(crate) mod deletes;
mod duplicates;
pub(crate) mod job;
pub mod plan;
pub(crate) mod program;
pub(crate) mod range_reply;
pub(crate) mod unread;
