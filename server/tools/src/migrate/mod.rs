//! `stoa migrate`: turns a running etcd cluster into a running Stoa cluster. The commands keep no
//! state of their own, so any of them can be killed and run again (protocol.md, "Standby").

mod backlog;
pub mod cli;
mod copy;
mod cut;
mod error;
mod follow;
mod pair;
mod progress;
mod rehearse;
mod renewals;
mod renewer;
mod source;
mod standby;
mod start;
mod status;
mod verify;
