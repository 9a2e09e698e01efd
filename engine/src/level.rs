//! Compatibility between releases in one cluster. Any log, checkpoint or message format that the
//! previous release cannot read belongs to a new level, and is written only once all members
//! support that level (protocol.md, rule 13).

/// The level of this release.
pub const LEVEL: u16 = DELTAS;

/// The level of the first release, with which every cluster begins.
pub const FIRST: u16 = 7;

/// Adds index files with deltas, and the report of a member that lacks memory.
pub const DELTAS: u16 = 8;

/// The minor version of etcd by which clients know `level`. The first two levels are both 3.7.
pub fn minor_version(level: u16) -> u16 {
    level - u16::from(level >= DELTAS)
}
