//! `stoa snapshot`: saves, inspects and restores single files in etcd's format.

pub mod cli;
mod save;
pub mod status;
mod stopped;
