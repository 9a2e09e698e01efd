//! Transaction semantics on one shard, as plain functions. Nothing here awaits, takes a revision or
//! modifies the store.

pub(crate) mod deletes;
mod duplicates;
pub(crate) mod effort;
pub(crate) mod evaluate;
pub(crate) mod job;
pub mod plan;
pub(crate) mod program;
pub(crate) mod range_reply;
pub(crate) mod unread;
