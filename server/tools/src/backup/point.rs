//! `stoa backup restore`: finds the snapshot and the changes for a revision or a moment.

use std::collections::BTreeMap;

use clap::{Args, value_parser};
use engine::node::cores::shared::alarms::{ALARM_CORRUPT, ALARM_NO_SPACE};
use server::snapshot::records;
use server::snapshot::restore::{self, RestoreArgs};

use super::directory::{Directory, Entry};
use super::error::{Error, Refusal};
use super::later::Later;
use super::moment::Moment;
use super::replay::{self, Replay};
use super::sighting::{self, Sighting};
use super::{report, timelines};

/// What to restore.
#[derive(Debug, Args)]
pub struct Wanted {
    /// Restore this revision [default: the latest]
    #[arg(long, value_parser = value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Restore this moment, such as 2030-01-31T14:05:00Z.
    #[arg(long, value_parser = Moment::parse, conflicts_with = "revision")]
    time: Option<Moment>,
    /// The timeline to restore from, if several have the revision.
    #[arg(long)]
    timeline: Option<u32>,
    /// Keep the revisions, and compact the history at this one, or nowhere if 0 [default: as the
    /// cluster had]
    #[arg(long, value_name = "REVISION", value_parser = value_parser!(i64).range(0..))]
    #[arg(conflicts_with = "mark_compacted")]
    compact_revision: Option<i64>,
}

/// Where in a backup that is.
#[derive(Clone, Copy)]
struct Point {
    timeline: u32,
    revision: i64,
    moment: Option<(Moment, Sighting)>,
}

impl Point {
    fn follows(&self, snapshot: &Entry) -> bool {
        let is_later = |(time, seen): (Moment, Sighting)| {
            snapshot.sequence <= seen.place.0 || snapshot.time <= time
        };
        snapshot.timeline == self.timeline
            && snapshot.revision <= self.revision
            && self.moment.is_none_or(is_later)
    }
}

/// Restores from the newest snapshot that serves, and returns a summary.
pub fn restore(args: &RestoreArgs, wanted: &Wanted) -> Result<String, Error> {
    let args = &RestoreArgs {
        keep_revisions: args.keep_revisions || wanted.compact_revision.is_some(),
        ..args.clone()
    };
    let (directory, _hold) = Directory::read_and_hold(&args.file)?;
    let mut warnings = Vec::new();
    let point = wanted.find(&directory, &mut warnings)?;
    if wanted.compact_revision > Some(point.revision) {
        return Err(Refusal::CompactsAhead(point.revision).into());
    }
    warnings.extend(wanted.check_latest(&directory, point.timeline, point.revision)?);
    warnings.extend(timelines::suspicion(&directory, point.timeline));
    let mut skipped = Vec::new();
    for snapshot in directory.snapshots().rev().filter(|it| point.follows(it)) {
        match wanted.restore_from(args, &directory, snapshot, point) {
            Ok((summary, more)) => {
                let warnings = warnings
                    .iter()
                    .chain(&more)
                    .map(|it| format!("warning: {it}\n"));
                let notes = skipped.iter().map(|why| format!("skipped {why}\n"));
                return Ok(notes.chain([summary]).chain(warnings).collect());
            }
            Err(error) if error.is_damage() => skipped.push(error.to_string()),
            Err(other) => return Err(other),
        }
    }
    skipped.dedup();
    Err(Error::Faults(skipped))
}

impl Wanted {
    /// If the latest state is wanted, which is `revision` of timeline `latest`: warns of the
    /// timelines that it has replaced, and fails if one of them got further.
    fn check_latest(
        &self,
        directory: &Directory,
        latest: u32,
        revision: i64,
    ) -> Result<Vec<String>, Refusal> {
        if self.revision.is_some() || self.time.is_some() || self.timeline.is_some() {
            return Ok(Vec::new());
        }
        let check = |(timeline, last): (u32, i64)| {
            let what = format!(
                "the cluster was emptied, restored or replaced after revision {last} of timeline \
                 {timeline}; for the data from before that, give --timeline {timeline}"
            );
            match last > revision {
                true => Err(Refusal::WentBack {
                    what,
                    timeline: latest,
                    revision,
                }),
                false => Ok(what),
            }
        };
        timelines::replaced(directory)
            .into_iter()
            .rev()
            .map(check)
            .collect()
    }

    fn find(&self, directory: &Directory, warnings: &mut Vec<String>) -> Result<Point, Error> {
        let found = match self.time {
            Some(time) => Vec::from_iter(self.find_moment(directory, time, warnings)?),
            None => self.find_revision(directory)?,
        };
        let what = match (&found[..], self.revision, self.time) {
            ([only], ..) => return Ok(*only),
            ([], Some(revision), _) => format!("revision {revision} is not in the backup"),
            ([], _, Some(time)) => format!("{time} is not in the backup"),
            ([], ..) => "there is no such timeline".to_owned(),
            _ => "several timelines have this revision, so choose one with --timeline".to_owned(),
        };
        let windows = report::windows(directory)?
            .iter()
            .map(ToString::to_string)
            .collect();
        Err(Refusal::Outside { what, windows }.into())
    }

    fn may_use(&self, snapshot: &Entry) -> bool {
        self.timeline.is_none_or(|it| it == snapshot.timeline)
            && self.revision.is_none_or(|it| it >= snapshot.revision)
            && self.time.is_none_or(|it| it >= snapshot.time)
    }

    /// The wanted revision in each timeline that has it, or else the latest.
    fn find_revision(&self, directory: &Directory) -> Result<Vec<Point>, Error> {
        let usable = directory.snapshots().filter(|it| self.may_use(it));
        let newest: BTreeMap<_, _> = usable.map(|it| (it.timeline, it)).collect();
        let (mut found, wanted) = (Vec::new(), self.revision.unwrap_or(i64::MAX));
        for (timeline, snapshot) in newest.into_iter().rev() {
            let point = |revision| Point {
                timeline,
                revision,
                moment: None,
            };
            match seek(directory, snapshot, |it| it.revision >= wanted) {
                // Damage that ended an earlier timeline does not stand in the way of a later one.
                Err(error) if error.is_damage() && !found.is_empty() => {}
                last if self.revision.is_none() => return Ok(vec![point(last?)]),
                last => found.extend((last? >= wanted).then(|| point(wanted))),
            }
        }
        Ok(found)
    }

    fn find_moment(
        &self,
        directory: &Directory,
        time: Moment,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Point>, Error> {
        let seen = sighting::at(directory, time, self.timeline, warnings);
        let Ok(Some(seen)) = seen else {
            // Damage may be the cause.
            if let Some(snapshot) = directory.snapshots().rfind(|it| self.may_use(it)) {
                seek(directory, snapshot, |it| it.time >= time)?;
            }
            return seen.map(|_| None);
        };
        let point = Point {
            timeline: seen.timeline,
            revision: seen.revision,
            moment: Some((time, seen)),
        };
        let Some(snapshot) = directory.snapshots().rfind(|it| point.follows(it)) else {
            return Ok(None);
        };
        let last = seek(directory, snapshot, |it| it.revision >= seen.revision)?;
        Ok((last >= seen.revision).then_some(point))
    }

    /// Returns a summary and warnings.
    fn restore_from(
        &self,
        args: &RestoreArgs,
        directory: &Directory,
        snapshot: &Entry,
        Point {
            timeline,
            revision,
            moment,
        }: Point,
    ) -> Result<(String, Vec<String>), Error> {
        let file = replay::open_at(directory, snapshot, revision)?;
        let saved = records::read_end(&file)?;
        if self.compact_revision.is_some_and(|it| it < saved.compacted) {
            return Err(file
                .bad(&format!("it is compacted at {}", saved.compacted))
                .into());
        }
        let later = Later::read(
            Replay::after(directory, snapshot),
            &saved.leases,
            revision,
            moment,
        )?;
        let (is_enabled, mut warnings) = later.authentication(&saved.accounts);
        let is_exact = moment.is_none_or(|(time, seen)| time == seen.time);
        let leases = later
            .leases
            .settle(&file, is_exact.then_some(revision), &mut warnings)?;
        let mut summary = restore::run_from_backup(args, &file, |end| {
            (end.accounts.is_enabled, end.leases) = (is_enabled, leases);
            let compacted = self.compact_revision.unwrap_or(later.compacted);
            if compacted > end.compacted.max(0) {
                end.compacted = compacted;
            }
        })?;
        let name = snapshot.name();
        summary += &format!("restored revision {revision} of timeline {timeline}, from {name}\n");
        summary.extend(
            later
                .seen
                .map(|time| format!("that was the state at {time}\n")),
        );
        if self.revision.is_none() && moment.is_none() && later.reached > revision {
            let reached = later.reached;
            warnings.push(format!(
                "the cluster had reached revision {reached} when the backup ended"
            ));
        }
        if later.is_unconfirmed {
            let what = "the last changes come from a member with damaged pages, which could not \
                        prove by its hash that it had the same history";
            warnings.push(what.to_owned());
        }
        for (alarm, name) in [(ALARM_CORRUPT, "CORRUPT"), (ALARM_NO_SPACE, "NOSPACE")] {
            if saved.alarms.iter().any(|it| it.1 == alarm) {
                warnings.push(format!(
                    "that snapshot was taken under a {name} alarm, so writes are refused; check \
                     the data, then run `etcdctl alarm disarm`"
                ));
            }
        }
        Ok((summary, warnings))
    }
}

/// Reads the changes after `snapshot` until `is_there` or their end, and returns the last revision.
fn seek(
    directory: &Directory,
    snapshot: &Entry,
    is_there: impl Fn(&Replay<'_>) -> bool,
) -> Result<i64, Error> {
    let mut replay = Replay::after(directory, snapshot);
    while !is_there(&replay) {
        match replay.next() {
            Ok(Some(_)) => {}
            Ok(None) => break,
            Err(cause) if cause.is_damage() => {
                let (cause, timeline, revision) =
                    (cause.into(), snapshot.timeline, replay.revision);
                return Err(Error::EndsEarly {
                    cause,
                    timeline,
                    revision,
                });
            }
            Err(other) => return Err(other),
        }
    }
    Ok(replay.revision)
}
