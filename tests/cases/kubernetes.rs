//! Replays the requests and options that kube-apiserver's storage layer (1.37) sends to etcd.
//!
//! | file | job |
//! |---|---|
//! | `api` | the requests |
//! | `shapes` | one of each in a row, to real etcd and to Stoa, every answer compared |
//! | `cache` | a watch cache: list, watch, reads that are consistent, and what it must not see |
//! | `cluster` | controllers, kubelets, events, compactors and caches at once, with restarts |
//!
//! Features that the apiserver never uses (keep-alives, sorts, filters, nested transactions) are
//! tested elsewhere.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod api;
mod cache;
mod cluster;
mod shapes;

use std::time::Duration;

/// Response timeout; long because the machine may be busy.
const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;
