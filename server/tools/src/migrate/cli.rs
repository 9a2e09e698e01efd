//! The subcommands and flags of `stoa migrate`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use client::Options;
use client::span;
use server::fatal::{Exit, UNAVAILABLE_AFTER};
use server::shutdown::{Signals, ignore_job_control};
use server::snapshot::restore::{self, RestoreArgs};

use super::error::{Error, Result, Usage};
use super::pair::Pair;
use super::source::Source;
use super::standby::{self, Standby};
use super::{cut, follow, rehearse, renewals, renewer, start, status};
use crate::remote::block_on;
use crate::subcommand::{self, ask_password, print};

/// The first argument that selects these subcommands.
pub const WORD: &str = "migrate";

/// How long `status` and `abort` wait for a cluster: enough for an election and for a restart.
const STATUS_PATIENCE: Duration = Duration::from_secs(5);
const ABORT_PATIENCE: Duration = Duration::from_secs(15);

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
    #[command(mut_arg("keep_revisions", |arg| arg.hide(true)))]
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
        #[arg(long, value_name = "TIME", value_parser = span::parse, default_value = "30s")]
        max_pause: Duration,
        #[command(flatten)]
        clusters: Clusters,
    },
    /// Let etcd take writes again after an unfinished cut.
    Abort(Clusters),
    #[command(name = renewer::WORD, hide = true)]
    Renew,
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
    /// File whose one line is the password of --to-user
    #[arg(long = "to-password-file", value_name = "FILE", requires = "to_user")]
    #[arg(value_parser = client::read_password)]
    to_password: Option<String>,
    #[command(flatten)]
    etcd: Options,
}

impl Clusters {
    fn pair(mut self, patience: Duration) -> Result<Pair> {
        ask_password(&mut self.etcd);
        let same = self.etcd.clone();
        let mut stoa = Options {
            endpoints: self.to,
            cacert: self.to_cacert.or(same.cacert),
            cert: self.to_cert.or(same.cert),
            key: self.to_key.or(same.key),
            ..same
        };
        if self.to_user.is_some() {
            (stoa.user, stoa.password) = (self.to_user, None);
            stoa.password_from_file = self.to_password;
            ask_password(&mut stoa);
        }
        let (etcd, stoa) = (Source::new(self.etcd)?, Standby::new(stoa)?);
        Ok(Pair::new(etcd, stoa, patience))
    }
}

/// Runs the subcommand in `args`, which begin with [`WORD`].
pub fn run(args: &[String]) -> Result<(), Exit> {
    let cli = subcommand::parse::<Cli>(args)?;
    Ok(cli.map_or(Ok(()), |cli| execute(cli.command))?)
}

fn execute(command: Command) -> Result<()> {
    match command {
        Command::Restore { args, without_auth } => restore_standby(args, without_auth),
        Command::Rehearse { dir, mut etcd } => {
            ask_password(&mut etcd);
            let etcd = Source::new(etcd)?;
            until_stopped(Error::Unchanged, rehearse::rehearse(etcd, &dir))
        }
        Command::Start { file, clusters } => {
            let pair = clusters.pair(UNAVAILABLE_AFTER)?;
            until_stopped(Error::Resumable, start::start(&pair, &file))
        }
        Command::Follow(clusters) => {
            let pair = clusters.pair(UNAVAILABLE_AFTER)?;
            until_stopped(Error::Resumable, follow::follow(&pair))
        }
        Command::Cut { max_pause, .. } if max_pause.is_zero() => Err(Usage::NoPause.into()),
        Command::Cut {
            max_pause,
            clusters,
        } => {
            let (pair, signals) = (clusters.pair(UNAVAILABLE_AFTER)?, block_signals()?);
            ignore_job_control();
            block_on(cut::cut(&pair, max_pause, &signals))
        }
        Command::Status(clusters) => block_on(status::status(&clusters.pair(STATUS_PATIENCE)?)),
        Command::Abort(clusters) => {
            // Writes wait for this command, so no signal stops it.
            let (pair, _) = (clusters.pair(ABORT_PATIENCE)?, block_signals()?);
            block_on(cut::abort(&pair))
        }
        Command::Renew => match renewer::receive()? {
            Some(orders) => until_stopped(Error::Unchanged, renewals::pass_on(orders)),
            None => Ok(()),
        },
    }
}

fn restore_standby(mut args: RestoreArgs, without_auth: bool) -> Result<()> {
    if args.bump_revision > Some(0) || args.mark_compacted == Some(true) {
        return Err(Usage::BumpedRevision.into());
    }
    args.keep_revisions = true;
    print(&restore::run(&args, |end| {
        standby::mark(end);
        end.accounts.is_enabled &= !without_auth;
    })?);
    print("it starts as a standby; run the same command on every member\n");
    Ok(())
}

fn block_signals() -> Result<Signals> {
    Signals::block_for_cleanup().map_err(Error::Thread)
}

/// Runs `work`. A stop signal drops it, which removes its temporary files, and reports `outcome`.
fn until_stopped(
    outcome: fn(Box<Error>) -> Error,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let signals = block_signals()?;
    let interrupted = outcome(Error::Interrupted.into());
    block_on(async { signals.unless_stopped(work).await.ok_or(interrupted)? })
}
