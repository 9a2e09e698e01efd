//! Peer transport. Each core connects to the core with the same number on every other member:
//! `redial` opens connections, `accept` takes them, and `link` uses both kinds in both directions.
//! They carry engine messages (elections, logs) and client calls forwarded to the leader.

pub mod accept;
pub(crate) mod admission;
pub(crate) mod ask;
pub mod backup_heartbeat;
pub mod call_head;
pub(crate) mod callers;
pub mod connection;
pub mod dial;
pub mod founders;
pub mod frame;
mod frame_queue;
mod greeting;
pub mod hello;
pub mod home;
pub(crate) mod introduction;
pub mod join;
pub mod link;
pub mod offer;
pub mod others;
pub mod outbox;
pub(crate) mod pages;
mod redial;
pub mod refusal;
mod sentinel;
pub mod split;
pub(crate) mod stream;
pub mod upgrade;
