//! Snapshots in etcd's file format: export from a running node and restore into a new data
//! directory. `api/maintenance` streams exports; `main` passes `stoa snapshot` to [`cli`].
//! [`archive`] is `stoa backup`.

pub(crate) mod accounts;
pub mod archive;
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
mod save;
mod status;
mod stopped;
pub mod term;
pub mod upgrade;
