//! `stoa snapshot save`: from a running cluster or from a stopped member's directory.

use std::path::PathBuf;

use clap::Args;
use server::fatal::Exit;
use server::snapshot::file::Progress;

use super::{status, stopped};
use crate::remote::{self, Members, Remote};
use crate::subcommand::ask_password;

/// The arguments of `stoa snapshot save`.
#[derive(Debug, Args)]
pub struct SaveArgs {
    /// Path to the snapshot file; an existing one is replaced once the new one is complete.
    file: PathBuf,
    /// Read this data directory of a stopped member instead of calling a server.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// That member's directory for the write-ahead log, if separate.
    #[arg(long, requires = "data_dir")]
    wal_dir: Option<PathBuf>,
    #[command(flatten)]
    cluster: client::Options,
}

/// Saves the snapshot and returns a summary.
pub fn run(mut args: SaveArgs) -> Result<String, Exit> {
    let mut warning = String::new();
    let bytes = match &args.data_dir {
        Some(dir) => {
            let wal = args.wal_dir.as_deref();
            let wal = wal.filter(|wal| !server::store_dir::is_default_wal(dir, wal));
            stopped::save(dir, wal, &args.file)?
        }
        None => remote::block_on(async {
            ask_password(&mut args.cluster);
            let any = Remote::new(args.cluster.clone())?;
            let mut members = Members::except(&args.cluster, &[]);
            let remote = match members.next().await.ok_or_else(|| members.failure()) {
                Ok(member) => member.remote,
                Err(why @ remote::Error::Alarmed { .. }) => {
                    warning = format!("warning: {why}, so the snapshot may hold wrong data\n");
                    // A member that is cut off would serve old data.
                    any.revision().await.map_err(|status| any.error(&status))?;
                    any
                }
                Err(other) => return Err(other.into()),
            };
            let progress = Progress::new("saving", 0);
            remote::save_snapshot(&remote, &args.file, |done, all| progress.set(done, all))
                .await
                .map_err(Exit::from)
        })?,
    };
    let size = status::human(bytes);
    Ok(format!("{}: saved {size}\n{warning}", args.file.display()))
}
