//! `stoa snapshot`: the subcommands, with the names and flags of etcdutl.

use std::io::Write;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};

use super::restore::{self, RestoreArgs};
use super::status::{self, Form};
use crate::fatal::Exit;

/// The first argument that selects these subcommands.
pub const WORD: &str = "snapshot";

#[derive(Debug, Parser)]
#[command(
    name = "stoa snapshot",
    bin_name = "stoa snapshot",
    about = "Inspect or restore a snapshot of etcd or Stoa"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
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
    let cli = match Cli::try_parse_from(args) {
        Ok(cli) => cli,
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            print(&error.to_string());
            return Ok(());
        }
        Err(error) => return Err(Exit::BadConfig(one_line(&error))),
    };
    let text = match cli.command {
        Command::Status { file, write_out } => status::run(&file, write_out)?,
        Command::Restore(args) => restore::run(&args)?,
    };
    print(&text);
    Ok(())
}

/// Reduces clap's error to one line, without the usage text.
fn one_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines = text
        .lines()
        .map(str::trim)
        .take_while(|line| !line.is_empty());
    let mut text = lines.collect::<Vec<_>>().join(" ");
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        text = "missing subcommand: `status` or `restore`".to_owned();
    }
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    format!("{text}; see `stoa snapshot --help`")
}

/// Writes to stdout, ignoring errors such as a closed pipe.
fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
