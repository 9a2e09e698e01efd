//! Compatibility between releases in one cluster. A release's level is the minor version of the
//! etcd API that it serves: 7 for 3.7. Any log, checkpoint or message format that the previous
//! release cannot read belongs to the new level, and is written only once all members support that
//! level (protocol.md, rule 13).

/// The level of this release.
pub const LEVEL: u16 = 7;

/// The level of the first release, with which every cluster begins.
pub const FIRST: u16 = 7;
