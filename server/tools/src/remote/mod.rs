//! A client of a running etcd or Stoa cluster, for the subcommands that back it up or migrate it.
//! It runs on one of the server's executors, inside [`block_on`].

mod changes;
mod cluster;
mod error;
mod members;
mod snapshot;

use std::time::Duration;

use runtime::local::Executor;
use server::fatal::Exit;

pub use self::changes::{Changes, Revision};
pub use self::cluster::Remote;
pub use self::error::{Error, is_transient, needs_root};
pub use self::members::{Member, Members};
pub use self::snapshot::{download, save_snapshot};

/// Runs `work` on a new executor. A restore makes its own, so it must not run inside.
pub fn block_on<T, E: From<Exit>>(work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let executor = Executor::new(Duration::ZERO);
    let executor = executor.map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
    executor.block_on(work)
}
