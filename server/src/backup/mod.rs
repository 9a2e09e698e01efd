//! Snapshots in etcd's file format: export from a running node and restore into a new data
//! directory. `api/maintenance` streams exports; `main` passes `stoa snapshot` to [`cli`].

pub(crate) mod accounts;
pub mod bbolt;
pub mod cli;
pub mod etcd;
mod etcd_dir;
mod etcd_log;
mod etcd_peers;
pub mod export;
pub(crate) mod file;
mod fingerprint;
pub mod import;
pub(crate) mod records;
pub mod relocate;
pub(crate) mod restore;
mod restored_alone;
mod status;
pub mod term;
pub mod upgrade;
