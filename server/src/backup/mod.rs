//! Snapshots in etcd's file format: export from a running node and restore into a new data
//! directory. `api/maintenance` streams exports.

pub(crate) mod accounts;
pub mod bbolt;
pub mod etcd;
mod etcd_dir;
mod etcd_log;
mod etcd_peers;
pub mod export;
pub mod file;
mod fingerprint;
pub mod import;
pub mod records;
pub mod relocate;
pub mod restore;
mod restored_alone;
pub mod term;
pub mod upgrade;
