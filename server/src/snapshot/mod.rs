//! Snapshots in etcd's file format: export from a running node and restore into a new data
//! directory. `api/maintenance` streams exports.

pub(crate) mod accounts;
pub mod bbolt;
pub mod copy;
pub mod etcd;
pub mod export;
pub mod file;
pub(crate) mod fingerprint;
pub mod pace;
pub mod records;
pub mod reshard;
pub mod restore;
pub mod scan;
pub mod term;
