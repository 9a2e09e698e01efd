//! The subcommands and flags of `stoa migrate`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use client::Options;
use server::backup::restore::{self, RestoreArgs};
use server::config::duration;
use server::fatal::{Exit, UNAVAILABLE_AFTER};
use server::shutdown::Signals;

use super::follower::Follower;
use super::source::Source;
use super::standby::{self, Standby};
use super::{cut, rehearse, start};
use crate::remote::block_on;
use crate::subcommand::{self, print};

/// The first argument that selects these subcommands.
pub const WORD: &str = "migrate";

#[derive(Debug, Parser)]
#[command(
    name = "stoa migrate",
    bin_name = "stoa migrate",
    about = "Move a running etcd cluster to Stoa"
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Try a migration into a temporary server, changing nothing.
    Rehearse {
        /// Where to keep the temporary files; needs three times the size of etcd's database
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        #[command(flatten)]
        etcd: Options,
    },
    /// Save etcd's snapshot, wait for the standby, and follow etcd.
    Start {
        /// The snapshot file to create
        file: PathBuf,
        #[command(flatten)]
        clusters: Clusters,
    },
    /// Create a standby's data directory from that snapshot.
    Restore {
        #[command(flatten)]
        args: RestoreArgs,
        #[arg(long, hide = true)]
        without_auth: bool,
    },
    /// Resume copying etcd's changes to the standby.
    Follow(Clusters),
    /// Show which cluster takes writes, and the lag.
    Status(Clusters),
    /// Verify the standby, make etcd refuse writes, and let Stoa take them.
    Cut {
        /// Give up and let etcd go on if writes would pause for longer
        #[arg(long, value_name = "TIME", value_parser = duration::parse, default_value = "30s")]
        max_pause: Duration,
        #[command(flatten)]
        clusters: Clusters,
    },
    /// Let etcd take writes again after an unfinished cut.
    Abort(Clusters),
}

#[derive(Debug, Args)]
struct Clusters {
    /// Stoa's members, in the form of --endpoints, which names etcd's
    #[arg(
        long,
        value_name = "ENDPOINTS",
        value_delimiter = ',',
        required = true,
        env = "STOA_MIGRATE_TO"
    )]
    to: Vec<String>,
    /// CA bundle for Stoa [default: --cacert]
    #[arg(long, value_name = "FILE")]
    to_cacert: Option<PathBuf>,
    /// Client certificate for Stoa [default: --cert]
    #[arg(long, value_name = "FILE", requires = "to_key")]
    to_cert: Option<PathBuf>,
    /// Client key for Stoa [default: --key]
    #[arg(long, value_name = "FILE", requires = "to_cert")]
    to_key: Option<PathBuf>,
    /// Login for Stoa, if the password has changed in etcd [default: --user]
    #[arg(long, value_name = "NAME:PASSWORD")]
    to_user: Option<String>,
    #[command(flatten)]
    etcd: Options,
}

impl Clusters {
    fn follower(self, patience: Duration) -> Result<Follower, Exit> {
        let same = self.etcd.clone();
        let stoa = Options {
            endpoints: self.to,
            cacert: self.to_cacert.or(same.cacert),
            cert: self.to_cert.or(same.cert),
            key: self.to_key.or(same.key),
            password: same.password.filter(|_| self.to_user.is_none()),
            password_from_file: same.password_from_file.filter(|_| self.to_user.is_none()),
            user: self.to_user.or(same.user),
            ..same
        };
        Ok(Follower::new(
            Source::new(self.etcd)?,
            Standby::new(stoa)?,
            patience,
        ))
    }
}

/// Runs the subcommand in `args`, which begin with [`WORD`].
pub fn run(args: &[String]) -> Result<(), Exit> {
    let Some(cli) = subcommand::parse::<Cli>(args)? else {
        return Ok(());
    };
    let unchanged = "etcd is unchanged";
    let resume = "etcd is unchanged, and `stoa migrate follow` goes on once the standby runs";
    match cli.command {
        Command::Restore { args, without_auth } => restore_standby(&args, without_auth),
        Command::Rehearse { dir, etcd } => {
            until_stopped(unchanged, rehearse::rehearse(Source::new(etcd)?, &dir))
        }
        Command::Start { file, clusters } => until_stopped(
            resume,
            start::start(&clusters.follower(Duration::MAX)?, &file),
        ),
        Command::Follow(clusters) => until_stopped(resume, async {
            let pair = clusters.follower(Duration::MAX)?;
            pair.bind().await?;
            pair.follow().await
        }),
        Command::Cut { max_pause, .. } if max_pause.is_zero() => Err(Exit::BadConfig(
            "--max-pause: give a duration above 0".to_owned(),
        )),
        Command::Cut {
            max_pause,
            clusters,
        } => {
            let signals = block_signals()?;
            block_on(cut::cut(
                &clusters.follower(UNAVAILABLE_AFTER)?,
                max_pause,
                &signals,
            ))
        }
        Command::Status(clusters) => block_on(cut::status(&clusters.follower(Duration::ZERO)?)),
        Command::Abort(clusters) => block_on(cut::abort(&clusters.follower(Duration::ZERO)?)),
    }
}

fn restore_standby(args: &RestoreArgs, without_auth: bool) -> Result<(), Exit> {
    if args.bump_revision > 0 || args.mark_compacted {
        let text = "a standby keeps etcd's revisions; remove --bump-revision and --mark-compacted";
        return Err(Exit::BadConfig(text.to_owned()));
    }
    print(&restore::run(args, |end| {
        standby::mark(end);
        end.accounts.is_enabled &= !without_auth;
    })?);
    print("it starts as a standby; use `stoa migrate restore` on every member\n");
    Ok(())
}

fn block_signals() -> Result<Signals, Exit> {
    Signals::block().map_err(|error| Exit::ExecutorsFailed(error.to_string()))
}

/// Runs `work`. A stop signal drops it, which removes its temporary files, and reports `outcome`.
fn until_stopped(outcome: &str, work: impl Future<Output = Result<(), Exit>>) -> Result<(), Exit> {
    let signals = block_signals()?;
    let interrupted = || Err(Exit::MigrationFailed(format!("interrupted; {outcome}")));
    block_on(async {
        signals
            .unless_stopped(work)
            .await
            .unwrap_or_else(interrupted)
    })
}
