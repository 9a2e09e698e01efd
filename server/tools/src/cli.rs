//! The table of subcommands. Each has its own parser, because the server's flags have Go's syntax.

use clap::{Command, CommandFactory};
use server::config::Flags;
use server::fatal::Exit;
use server::gateway;

use crate::{backup, kubeadm, migrate, salvage, snapshot, usage};

/// The first argument that selects a subcommand, its description, and the function that runs it.
type Entry = (
    &'static str,
    fn() -> Command,
    fn(&[String]) -> Result<(), Exit>,
);

const SUBCOMMANDS: &[Entry] = &[
    (
        backup::cli::WORD,
        backup::cli::Cli::command,
        backup::cli::run,
    ),
    (
        snapshot::cli::WORD,
        snapshot::cli::Cli::command,
        snapshot::cli::run,
    ),
    (salvage::WORD, salvage::Cli::command, salvage::run),
    (usage::WORD, usage::Cli::command, usage::run),
    (
        kubeadm::cli::WORD,
        kubeadm::cli::Cli::command,
        kubeadm::cli::run,
    ),
    (gateway::WORD, gateway::command, gateway::run),
    (
        migrate::cli::WORD,
        migrate::cli::Cli::command,
        migrate::cli::run,
    ),
];

/// Runs the subcommand that `args` begin with. `None` if they are the server's flags.
pub fn run(args: &[String]) -> Option<Result<(), Exit>> {
    let first = args.first()?;
    let (.., run) = SUBCOMMANDS.iter().find(|(word, ..)| word == first)?;
    Some(run(args))
}

/// Describes all flags and subcommands, for manual pages and completions.
pub fn command() -> Command {
    let named = |(word, command, _): &Entry| command().name(word);
    Flags::command().subcommands(SUBCOMMANDS.iter().map(named))
}
