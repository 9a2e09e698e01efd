//! `stoa kubeadm`: the steps of the manual that depend on how kubeadm has set up a node.

pub mod cli;
mod manifest;
mod standby;
