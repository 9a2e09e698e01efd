//! `stoa backup run`: one session after another. Each continues the newest timeline if the members
//! prove by their hashes to have the same history, and otherwise begins a new one with a snapshot.

use std::convert::Infallible;
use std::fs::File;
use std::time::{Duration, Instant};

use server::config::{LogConfig, LogFormat, LogOutput};
use server::fatal::Exit;
use server::log;
use server::shutdown::Signals;
use tracing::Level;

use super::compare::{Copied, Verdict};
use super::directory::{self, Directory, Entry, Kind};
use super::metrics::Metrics;
use super::replay::{self, Replay};
use super::session::{Position, Session, Settings};
use super::{snapshot, timelines};
use crate::remote::{self, Member, Members, Remote};

/// The wait after a failure. It doubles if sessions keep failing after they have reached the
/// cluster, since each costs that a hash or a snapshot.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(60);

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
            let mut members = Members::except(&settings.cluster, &[]);
            let Some(first) = members.next().await else {
                return Err(members.failure());
            };
            was_reached = true;
            let at = find_position(settings, first, members).await?;
            let (timeline, revision) = (at.snapshot.timeline, at.revision);
            let session = Session::new(settings, metrics, at)?;
            tracing::info!(timeline, revision, "archiving changes");
            (has_worked, began) = (true, Some(Instant::now()));
            session.run().await
        });
        match &error {
            Exit::NewerFormat { .. } => return Err(error),
            Exit::BadConfig(_) if !has_worked => return Err(error),
            _ => metrics.failed(&error),
        }
        let tidied = Directory::read(&settings.dir).and_then(|mut directory| match error {
            Exit::Corruption(_) => directory.mark(Kind::Suspect),
            // Without space, no session gets as far as the pruning before a snapshot.
            Exit::NoSpace(_) => timelines::prune(&directory, settings.retention),
            _ => Ok(()),
        });
        if let Err(error) = tidied {
            tracing::warn!(%error, "failed to update the backup directory");
        }
        pause = match was_reached {
            true if began.is_some_and(|it| it.elapsed() > RETRY_MAX) => RETRY_MIN,
            true => RETRY_MAX.min(2 * pause),
            false => 2 * RETRY_MIN,
        };
        std::thread::sleep(pause);
    }
}

async fn find_position(
    settings: &Settings,
    first: Member,
    rest: Members,
) -> Result<Position, Exit> {
    let (mut directory, cluster) = (Directory::read(&settings.dir)?, &settings.cluster);
    let newest = directory.snapshots().next_back().copied();
    if let Some(newest) = newest {
        match resume(&mut directory, newest, first, rest).await {
            Err(Exit::BadSnapshot(reason) | Exit::DiskFailed(reason)) => {
                tracing::warn!(reason, "the backup has a gap; beginning a new timeline");
            }
            resumed => return resumed,
        }
    }
    let mut members = Members::except(cluster, &[]);
    while let Some(member) = members.next().await {
        let others = Members::except(cluster, &[member.id()]);
        match snapshot::take(&member, others, &settings.dir, settings.retention).await {
            Err(why @ Exit::Corruption(_)) => members.note(why),
            Err(other) => return Err(other),
            Ok(taken) => {
                return Ok(Position {
                    member,
                    differing: Vec::new(),
                    auth: taken.auth,
                    revision: taken.revision,
                    snapshot: taken.keep(&directory, directory.next_timeline())?,
                });
            }
        }
    }
    Err(members.failure())
}

/// Fails with `BadSnapshot` if the cluster cannot continue the timeline of `snapshot`, and then
/// marks what became of that. Unless all is well with the first member, the majority decides.
async fn resume(
    directory: &mut Directory,
    snapshot: Entry,
    first: Member,
    mut rest: Members,
) -> Result<Position, Exit> {
    // A killed process leaves writes that are not durable yet.
    if let Some(last) = directory.segments_after(&snapshot).last() {
        let path = directory.file(last);
        let synced = File::open(&path).and_then(|file| file.sync_data());
        synced.map_err(|error| directory::failed(&path, &error))?;
    }
    let mut replay = Replay::after(directory, &snapshot);
    replay.finish()?;
    let (revision, time, timeline) = (replay.revision, replay.time, snapshot.timeline);
    let mut copied = Copied::read(replay::open_at(directory, &snapshot, revision)?)?;
    let is_suspect = !first.corrupt.is_empty() || directory.find(Kind::Suspect, timeline).is_some();
    let (mut same, mut other, mut next) = (Vec::new(), Vec::new(), Some(first));
    while let Some(member) = next {
        match copied.compare(revision, &member.remote).await? {
            Ok(Verdict::Same) => same.push(member),
            Ok(verdict) => other.push((member, verdict)),
            Err(why) => rest.note(why),
        }
        let is_settled = !is_suspect && other.is_empty() && !same.is_empty();
        next = if is_settled { None } else { rest.next().await };
    }
    if !same.is_empty() && same.len() >= other.len() {
        let marks = [Kind::Suspect, Kind::Replaced].map(|kind| directory.find(kind, timeline));
        directory.remove(marks.into_iter().flatten())?;
        let differing: Vec<_> = other.iter().map(|it| it.0.id()).collect();
        if !differing.is_empty() {
            let members = format!("{differing:x?}");
            tracing::warn!(
                revision,
                members,
                "some members differ from the backup and the others"
            );
        }
        let (member, auth) = (same.remove(0), snapshot::auth_state(&copied.saved.accounts));
        return Ok(Position {
            member,
            differing,
            snapshot,
            auth,
            revision,
        });
    }
    let Some((member, verdict)) = other.first() else {
        return Err(rest.failure());
    };
    // A restore raises the term to the time, or begins it again; see `backup/term.rs`.
    let terms = copied.saved.term..=copied.saved.term.max(time.0);
    let is_restored = !terms.contains(&member.header.raft_term);
    let (mark, what) = explain(*verdict, is_suspect || !same.is_empty(), is_restored);
    mark.map_or(Ok(()), |kind| directory.mark(kind))?;
    let what = format!("the backup ends at revision {revision}, and the cluster {what}");
    Err(Exit::BadSnapshot(what))
}

/// The mark for a timeline that the cluster does not continue, and what the cluster did.
fn explain(verdict: Verdict, is_suspect: bool, is_restored: bool) -> (Option<Kind>, &'static str) {
    let (suspect, replaced) = (Some(Kind::Suspect), Some(Kind::Replaced));
    match verdict {
        Verdict::Differs if is_suspect && !is_restored => (
            suspect,
            "has another hash for it: a corrupt member was copied",
        ),
        Verdict::Differs => (
            replaced,
            "has another hash for it: it was restored or replaced",
        ),
        Verdict::Behind => (replaced, "has gone back: it was restored or replaced"),
        _ if is_restored => (replaced, "has compacted it, and was restored or replaced"),
        _ => (None, "has compacted it"),
    }
}
