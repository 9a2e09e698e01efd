//! `stoa backup`: the subcommands.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use server::fatal::Exit;
use server::snapshot::restore::RestoreArgs;

use super::directory::Directory;
use super::point::{self, Wanted};
use super::report::{self, Form};
use super::settings::Settings;
use super::verify::verify;
use crate::subcommand;

/// The first argument that selects these subcommands.
pub const WORD: &str = "backup";

#[derive(Debug, Parser)]
#[command(
    name = "stoa backup",
    bin_name = "stoa backup",
    about = "Back up a cluster continuously, and restore any revision or moment"
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Save snapshots on a schedule, and the changes between them, until stopped.
    Run(Box<Settings>),
    /// Show the revisions and times that can be restored.
    List {
        /// The backup directory.
        dir: PathBuf,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "simple")]
        write_out: Form,
    },
    /// Check every file, and that the changes lead from each snapshot to the next.
    Verify {
        /// The backup directory.
        dir: PathBuf,
    },
    /// Create a data directory at a revision or moment.
    ///
    /// Without the flags of a member, it is a copy to look at, which keeps its revisions.
    #[command(mut_arg("file", |arg| arg.value_name("DIR").help("The backup directory")))]
    #[command(mut_arg("skip_hash_check", |arg| arg.hide(true).conflicts_with("file")))]
    Restore {
        #[command(flatten)]
        wanted: Wanted,
        #[command(flatten)]
        args: Box<RestoreArgs>,
    },
}

/// Runs the subcommand in `args`, which begin with [`WORD`].
pub fn run(args: &[String]) -> Result<(), Exit> {
    let Some(cli) = subcommand::parse::<Cli>(args)? else {
        return Ok(());
    };
    let text = match cli.command {
        Command::Run(mut settings) => {
            subcommand::ask_password(&mut settings.cluster);
            match super::run::run(&settings)? {}
        }
        Command::List { dir, write_out } => {
            report::list(&Directory::read_and_hold(&dir)?.0, write_out)?
        }
        Command::Verify { dir } => {
            let (directory, _hold) = Directory::read_and_hold(&dir)?;
            verify(&directory, subcommand::print)?;
            match directory.entries.len() {
                1 => "1 file is intact\n".to_owned(),
                count => format!("{count} files are intact\n"),
            }
        }
        Command::Restore { wanted, args } => point::restore(&args, &wanted)?,
    };
    subcommand::print(&text);
    Ok(())
}
