//! Tuning profiles for classes of disk: the built-in profiles, their parser, and selection from a
//! measurement. The server reads profiles at startup; the load generator writes them.

mod choose;
mod profile;

pub use choose::{Choice, DeviceInfo, Durable};
pub use profile::{DurableWrites, Lanes, Profile, ProfileError, Raft, Runtime, Wal};
