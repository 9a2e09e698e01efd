//! The differential test: several servers get the same seeded random requests and must respond
//! identically, field by field. Used by the `same_answers` test and the `differ` command.
//!
//! `script` generates the steps, `contest` sends them to all servers in lockstep, `session` talks
//! to one server, and `known` lists the known differences from etcd. `shrink` minimizes a failing
//! run and prints it in the format of `step`. Fixed bugs are kept as `golden` scripts, which need
//! no etcd.

pub mod contest;
mod contest_kills;
mod contest_watches;
pub mod golden;
pub mod known;
pub mod outcome;
pub mod peers;
pub mod queues;
pub mod script;
pub mod session;
pub mod shrink;
pub mod step;
pub mod text;
pub mod ties;
pub mod watches;
