//! What runs the cluster. All of it is on core 0, and `services` holds it together:
//!
//! - `leadership` times the elections, and keeps the `reign`: all that only a leader has
//! - `membership` tells the cores who the members are, and joins with a new data directory
//! - `checkpoints` writes checkpoints and copies them between members; `install` adopts a copy
//! - `compaction` carries out compactions, and `auto_compaction` asks for them
//! - `hash_checks` compares the members' data, and `full_members` tracks who lacks memory
//! - `witnessing` writes the witness, and stops a member that went back
//!
//! Each of them sees this member through `local_member`.

pub(crate) mod auto_compaction;
pub(crate) mod checkpoints;
pub(crate) mod compaction;
pub(crate) mod full_members;
pub(crate) mod hash_checks;
pub(crate) mod install;
pub(crate) mod leadership;
pub(crate) mod local_member;
pub mod markers;
pub(crate) mod membership;
pub(crate) mod reign;
pub(crate) mod scrubber;
pub(crate) mod services;
pub(crate) mod witnessing;
