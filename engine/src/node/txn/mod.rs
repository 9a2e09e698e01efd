//! Transaction semantics on one shard, as plain functions. Nothing here awaits, takes a revision or
//! modifies the store.

pub(crate) mod deletes;
pub(crate) mod effort;
pub(crate) mod evaluate;
pub mod job;
pub(crate) mod program;
pub(crate) mod range_reply;
pub mod unread;
