//! What runs a request across the shards, from whichever core took it. `shards` reaches the shards
//! of all cores. Through it, `read` runs ranges, `write` runs transactions, deletes and revokes,
//! and `hashes` runs HashKV. `confirmation` makes sure of the leader for an answer that commits
//! nothing.

pub(crate) mod confirmation;
pub(crate) mod hashes;
pub(crate) mod read;
pub mod shards;
pub(crate) mod usage;
pub(crate) mod write;
