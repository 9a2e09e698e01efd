//! `stoa snapshot`: the subcommands, with the names and flags of etcdutl.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use server::fatal::Exit;
use server::snapshot::restore::{self, RestoreArgs};

use super::save::{self, SaveArgs};
use super::status::{self, Form};
use crate::subcommand::{self, print};

/// The first argument that selects these subcommands.
pub const WORD: &str = "snapshot";

#[derive(Debug, Parser)]
#[command(
    name = "stoa snapshot",
    bin_name = "stoa snapshot",
    about = "Save, inspect or restore a snapshot of etcd or Stoa"
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Save a snapshot of a running cluster or of a stopped member.
    Save(Box<SaveArgs>),
    /// Show a summary of a snapshot file.
    Status {
        /// Path to the snapshot file.
        file: PathBuf,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "simple")]
        write_out: Form,
    },
    /// Create a data directory from a snapshot file.
    Restore(Box<RestoreArgs>),
}

/// Runs the subcommand in `args`, which begin with [`WORD`].
pub fn run(args: &[String]) -> Result<(), Exit> {
    let Some(cli) = subcommand::parse::<Cli>(args)? else {
        return Ok(());
    };
    let text = match cli.command {
        Command::Save(args) => save::run(*args)?,
        Command::Status { file, write_out } => status::run(&file, write_out)?,
        Command::Restore(args) => restore::run(&args, |_| ())?,
    };
    print(&text);
    Ok(())
}
