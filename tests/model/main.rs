//! Exhaustive searches, within bounds, of what Stoa adds to Raft (protocol.md, rules 3 to 13 and
//! 15). Each model is searched with all its safeguards, and then without each one to show that it
//! is needed.
//!
//! `STOA_MODEL=full` uses larger bounds. `--nocapture` shows state counts and counterexamples.
#![allow(clippy::print_stdout)]

mod claims;
mod confirmation;
mod disk_loss;
mod forwarding;
mod levels;
mod members;
mod order;
mod search;
