//! `stoa backup run`: one session after another, and a verification beside them.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use server::config::LogConfig;
use server::fatal::Exit;
use server::log;
use server::shutdown::Signals;

use super::directory::{self, Directory, Kind};
use super::error::Error;
use super::metrics::Metrics;
use super::moment::Clock;
use super::schedule::Schedule;
use super::session::Session;
use super::settings::Settings;
use super::{position, timelines, verify};
use crate::remote::{self, Members, Remote};

/// The wait after a failure. It doubles if sessions keep failing without progress after they have
/// reached the cluster, since each costs that a hash or a snapshot.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// After a passing fault, the wait is at most this many times as long as the attempt was.
const WAIT_PER_ATTEMPT: u32 = 4;

/// Runs until a signal arrives. The files are valid at every instant, so that needs no cleanup.
pub fn run(settings: &Settings) -> Result<Infallible, Error> {
    let signals = Signals::block().map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
    log::install(&LogConfig::default()).map_err(Exit::BadConfig)?;
    Remote::new(settings.cluster.clone())?;
    let _lock = directory::lock_for_writing(&settings.dir)?;
    let metrics = Metrics::new(&settings.dir);
    if let Some(address) = &settings.listen_metrics {
        metrics.serve(address)?;
    }
    let newest = Directory::read(&settings.dir)?
        .snapshots()
        .next_back()
        .map(|it| it.time);
    let ((damage, damaged), shared) = (flume::bounded(1), (settings.clone(), metrics.clone()));
    let started = runtime::background::start(move || verify::repeat(&shared.0, &shared.1, &damage));
    started.map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
    let schedule = Schedule::new(settings.interval, newest.unwrap_or_default(), damaged);
    signals.exit_on_signal_during(|| repeat_sessions(settings, &metrics, schedule))
}

fn repeat_sessions(
    settings: &Settings,
    metrics: &Metrics,
    mut schedule: Schedule,
) -> Result<Infallible, Error> {
    let (mut has_worked, mut pause, mut clock) = (false, RETRY_MIN, Clock::default());
    loop {
        let (mut reached_at, mut has_caught_up) = (None, false);
        let Err(error) = remote::block_on(async {
            let mut members = Members::except(&settings.cluster, &[]);
            let Some(first) = members.next().await else {
                return Err(members.failure().into());
            };
            reached_at = Some(Instant::now());
            let at = position::find(settings, &mut schedule, first, members).await?;
            let (timeline, revision) = (at.snapshot.timeline, at.revision);
            let mut session = Session::new(settings, metrics, &mut schedule, &mut clock, at)?;
            tracing::info!(timeline, revision, "archiving changes");
            let ended = session.run().await;
            (has_worked, has_caught_up) = (true, session.complete.is_some());
            ended
        });
        if matches!(error, Error::NewerFormat { .. }) || !has_worked && error.is_misconfiguration()
        {
            return Err(error);
        }
        metrics.failed(&error);
        let tidied = match error {
            // Without space, no session gets as far as the pruning before a snapshot.
            Error::NoSpace { .. } => timelines::prune(settings, schedule.saved_at),
            _ if error.is_corruption() => {
                Directory::read(&settings.dir).and_then(|mut it| it.mark(Kind::Suspect))
            }
            _ => Ok(()),
        };
        if let Err(error) = tidied {
            tracing::warn!(%error, "failed to update the backup directory");
        }
        let is_passing = matches!(&error, Error::Remote(error) if error.is_transient());
        pause = match reached_at.map(|it| it.elapsed()) {
            Some(took) if has_caught_up && (is_passing || took > RETRY_MAX) => RETRY_MIN,
            Some(took) if is_passing => (2 * pause).min(WAIT_PER_ATTEMPT * took),
            Some(_) => 2 * pause,
            None => 2 * RETRY_MIN,
        };
        pause = pause.clamp(RETRY_MIN, RETRY_MAX);
        std::thread::sleep(pause);
    }
}
