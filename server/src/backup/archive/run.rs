//! `stoa backup run`: one session after another. Each continues the newest timeline if the cluster
//! proves by its hash to have the same history, and otherwise begins a new one with a snapshot.

use std::convert::Infallible;
use std::fs::File;
use std::time::{Duration, Instant};

use client::Status;
use tracing::Level;

use super::directory::{self, Directory, Entry};
use super::metrics::Metrics;
use super::replay::{self, Replay};
use super::session::{Position, Session, Settings};
use super::{hash, snapshot};
use crate::backup::records;
use crate::config::{LogConfig, LogFormat, LogOutput};
use crate::fatal::Exit;
use crate::log;
use crate::remote::{self, Remote};
use crate::shutdown::Signals;

/// The wait after a failure. It doubles if sessions keep failing after they have reached the
/// cluster, since each costs that a hash or a snapshot.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// gRPC's status code.
const DATA_LOSS: u32 = 15;

/// Runs until a signal arrives. The files are valid at every instant, so that needs no cleanup.
pub fn run(settings: &Settings) -> Result<Infallible, Exit> {
    let signals = Signals::block().map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
    let installed = log::install(&LogConfig {
        level: Level::INFO,
        format: LogFormat::Json,
        outputs: vec![LogOutput::Stderr],
        rotation: None,
    });
    installed.map_err(Exit::BadConfig)?;
    Remote::new(settings.cluster.clone())?;
    let _lock = directory::lock_for_writing(&settings.dir)?;
    let metrics = Metrics::new(&settings.dir);
    if let Some(address) = &settings.listen_metrics {
        metrics.serve(address)?;
    }
    signals.exit_on_signal_during(|| repeat_sessions(settings, &metrics))
}

fn repeat_sessions(settings: &Settings, metrics: &Metrics) -> Result<Infallible, Exit> {
    let (mut has_worked, mut pause) = (false, RETRY_MIN);
    loop {
        let (mut was_reached, mut began) = (false, None);
        let Err(error) = remote::block_on(async {
            let remote = Remote::new(settings.cluster.clone())?;
            let reached = remote.revision().await;
            reached.map_err(|status| match status.code {
                // The CORRUPT alarm passes without a change of these settings.
                DATA_LOSS => Exit::Unavailable(status.message),
                _ => remote.exit(&status),
            })?;
            was_reached = true;
            let at = find_position(settings, &remote).await?;
            let (timeline, revision) = (at.snapshot.timeline, at.revision);
            let session = Session::new(settings, metrics, remote, at)?;
            tracing::info!(timeline, revision, "archiving changes");
            (has_worked, began) = (true, Some(Instant::now()));
            session.run().await
        });
        match &error {
            Exit::NewerFormat { .. } => return Err(error),
            Exit::BadConfig(_) if !has_worked => return Err(error),
            _ => metrics.failed(&error),
        }
        if matches!(error, Exit::NoSpace(_)) {
            // Without space, no session gets as far as the pruning before a snapshot.
            let _ = Directory::read(&settings.dir).and_then(|it| it.prune(settings.retention));
        }
        pause = match was_reached {
            true if began.is_some_and(|it| it.elapsed() > RETRY_MAX) => RETRY_MIN,
            true => RETRY_MAX.min(2 * pause),
            false => 2 * RETRY_MIN,
        };
        std::thread::sleep(pause);
    }
}

async fn find_position(settings: &Settings, remote: &Remote) -> Result<Position, Exit> {
    let directory = Directory::read(&settings.dir)?;
    if let Some(newest) = directory.snapshots().next_back() {
        match resume(remote, &directory, newest).await {
            Err(Exit::BadSnapshot(reason) | Exit::DiskFailed(reason)) => {
                tracing::warn!(reason, "the backup has a gap; beginning a new timeline");
            }
            resumed => return resumed,
        }
    }
    let dials = remote.dials();
    let taken = snapshot::take(remote, &settings.dir, settings.retention).await?;
    Ok(Position {
        header: taken.header,
        dials,
        auth: taken.auth,
        revision: taken.revision,
        snapshot: taken.keep(&directory, directory.next_timeline())?,
    })
}

/// Fails with `BadSnapshot` if the cluster cannot continue the timeline of `snapshot`.
async fn resume(
    remote: &Remote,
    directory: &Directory,
    snapshot: &Entry,
) -> Result<Position, Exit> {
    // A killed process leaves writes that are not durable yet.
    if let Some(last) = directory.segments_after(snapshot).last() {
        let path = directory.file(last);
        let synced = File::open(&path).and_then(|file| file.sync_data());
        synced.map_err(|error| directory::failed(&path, &error))?;
    }
    let mut replay = Replay::after(directory, snapshot);
    replay.finish()?;
    let revision = replay.revision;
    let gap = |what: &str| {
        let what = format!("the backup ends at revision {revision}, and the cluster {what}");
        Exit::BadSnapshot(what)
    };
    let lost = |status: Status| match status.code {
        Status::OUT_OF_RANGE => gap("has compacted it"),
        _ => remote.exit(&status),
    };
    let header = remote.header().await.map_err(lost)?;
    let dials = remote.dials();
    if header.revision < revision {
        return Err(gap("has gone back: it was restored or replaced"));
    }
    if remote.is_compacted(revision).await.map_err(lost)? {
        return Err(gap("has compacted it"));
    }
    let file = replay::open_at(directory, snapshot, revision)?;
    let saved = records::read_end(&file)?;
    // Asked for by number, the revision of a compaction has the hash from before that.
    let is_idle = saved.compacted == revision && header.revision == revision;
    let theirs = remote.hash(if is_idle { 0 } else { revision }).await;
    let theirs = theirs.map_err(lost)?;
    if hash::of(&file, theirs.compact_revision)?.hash != theirs.hash {
        return Err(gap(match saved.compacted == revision {
            true => "has compacted it",
            false => "has another hash for it: it was restored or replaced",
        }));
    }
    Ok(Position {
        header,
        dials,
        snapshot: *snapshot,
        auth: snapshot::auth_state(&saved.accounts),
        revision,
    })
}
