//! Tuning profiles for classes of disk: the built-in profiles, their parser, and selection from a
//! measurement and the detected device. The server reads profiles at startup; the load generator
//! writes them.

mod choose;
pub mod device;
pub mod mounts;
mod profile;

pub use choose::{Choice, Durable};
pub use profile::{DurableWrites, Lanes, Profile, ProfileError, Raft, Runtime, Wal};
