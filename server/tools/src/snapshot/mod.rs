//! `stoa snapshot`: saves, inspects and restores single files in etcd's format.

pub mod cli;
pub(crate) mod output;
mod save;
pub mod status;
mod stopped;
