//! Compatibility between releases in one cluster. Any log, checkpoint or message format that the
//! previous release cannot read belongs to a new level, and is written only once all members
//! support that level (protocol.md, rule 13).

/// The level of this release.
pub const LEVEL: u16 = WITNESSES;

/// The level of the previous release: the lowest at which this one runs, and the target of a
/// downgrade. A cluster of unknown level, or with a lower one on record, runs at this level.
pub const OLDEST: u16 = DELTAS;

/// Data format 4, whose index files have deltas.
pub const DELTAS: u16 = 8;

/// Data format 5.
pub const WITNESSES: u16 = 9;

/// The number by which the manual knows the data format of `level`.
pub fn data_format(level: u16) -> u16 {
    level.saturating_sub(DELTAS - 4)
}

/// The minor version of etcd by which clients know `level`. All up to [`WITNESSES`] are 3.7.
pub fn minor_version(level: u16) -> u16 {
    7 + level.saturating_sub(WITNESSES)
}
