//! The arguments of `stoa backup run`.

use std::path::PathBuf;
use std::time::Duration;

use client::span;

#[derive(Clone, Debug, clap::Args)]
pub struct Settings {
    /// The backup directory; created if it is missing.
    pub dir: PathBuf,
    /// Time between snapshots.
    #[arg(long, env = "STOA_BACKUP_INTERVAL", value_name = "TIME")]
    #[arg(default_value = "1h", value_parser = at_least_a_second)]
    pub interval: Duration,
    /// How far back a restore must be able to go.
    #[arg(long, env = "STOA_BACKUP_RETENTION", value_name = "TIME")]
    #[arg(default_value = "24h", value_parser = at_least_a_second)]
    pub retention: Duration,
    /// Time between verifications of all files.
    #[arg(long, env = "STOA_BACKUP_VERIFY_INTERVAL", value_name = "TIME")]
    #[arg(default_value = "6h", value_parser = at_least_a_second)]
    pub verify_interval: Duration,
    /// Serve /metrics on this address.
    #[arg(long, env = "STOA_BACKUP_LISTEN_METRICS", value_name = "HOST:PORT")]
    pub listen_metrics: Option<String>,
    #[command(flatten)]
    pub cluster: client::Options,
}

fn at_least_a_second(text: &str) -> Result<Duration, String> {
    let time = match text.strip_suffix('d').map(str::parse::<u16>) {
        Some(Ok(days)) => Duration::from_hours(24 * u64::from(days)),
        _ => span::parse(text)?,
    };
    let time = Some(time).filter(|time| time.as_secs() > 0);
    time.ok_or_else(|| "must be at least 1s".to_owned())
}
