//! Peer transport. Each core connects to the core with the same number on every other member:
//! `dial` connects and sends, `accept` receives. The links carry engine messages (elections, logs)
//! and client calls forwarded to the leader.

pub mod accept;
mod admission;
pub mod backup_heartbeat;
pub mod call_head;
mod callers;
mod claims;
mod connection;
pub mod dial;
pub mod frame;
mod greeting;
pub mod hello;
mod introduction;
pub mod join;
mod link;
pub(crate) mod pages;
pub mod refusal;
pub mod split;
mod stream;
