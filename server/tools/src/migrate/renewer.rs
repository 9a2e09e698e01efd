//! The process that a cut leaves behind for [`super::renewals`]. The cut itself has to end, since
//! scripts stop etcd only after that. The process gets its orders on its standard input, where no
//! other user sees the passwords.

use std::cell::Cell;
use std::io::{self, Write};
use std::process::{ChildStdin, Command, Stdio};

use client::Options;
use serde::{Deserialize, Serialize};

use super::error::{Error, Result};
use super::pair::Pair;

/// The hidden subcommand of `stoa migrate` that the process runs.
pub const WORD: &str = "renew";

#[derive(Deserialize, Serialize)]
pub struct Orders {
    /// With the endpoints of all members.
    pub etcd: Options,
    pub etcd_cluster: Option<u64>,
    pub stoa: Options,
    /// The process ID of the cut.
    pub cut: u32,
}

/// The cut's side of the process. If this is dropped before [`Self::start`], the process ends.
pub struct Renewer(Cell<Option<(ChildStdin, String)>>);

impl Renewer {
    /// Spawns the process, which waits for [`Self::start`].
    pub async fn spawn(pair: &Pair) -> Result<Self> {
        let etcd = Options {
            endpoints: pair.retry(async || pair.etcd.endpoints().await).await?,
            ..pair.etcd.remote.options().clone()
        };
        let orders = serde_json::to_string(&Orders {
            etcd,
            etcd_cluster: pair.etcd.remote.cluster_id(),
            stoa: pair.stoa.remote.options().clone(),
            cut: std::process::id(),
        });
        let orders = orders.map_err(|error| Error::Renewer(error.into()))?;
        let spawn = || {
            let mut command = Command::new(std::env::current_exe()?);
            command.args([super::cli::WORD, WORD]).stdin(Stdio::piped());
            // A caller that reads the cut's output waits until all have closed it.
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()
        };
        let input = spawn().map_err(Error::Renewer)?.stdin;
        let input = input.expect("the input is piped");
        Ok(Self(Cell::new(Some((input, orders)))))
    }

    /// Call it before asking for the promotion, after which the cut may be killed at any moment.
    /// Further calls do nothing.
    pub fn start(&self) -> Result<()> {
        match self.0.take() {
            Some((mut input, orders)) => input.write_all(orders.as_bytes()).map_err(Error::Renewer),
            None => Ok(()),
        }
    }
}

/// The process's side: leaves the cut's terminal and process group, and waits for the orders.
/// `None` if the cut has ended without them.
pub fn receive() -> Result<Option<Orders>> {
    // This fails only for the leader of a process group, which a cut does not spawn.
    let _ = rustix::process::setsid();
    let read = || {
        let text = io::read_to_string(io::stdin())?;
        if text.is_empty() {
            return Ok(None);
        }
        Ok(Some(serde_json::from_str(&text)?))
    };
    read().map_err(Error::Renewer)
}
