//! `stoa backup restore`: finds the snapshot and the changes for a revision or a moment.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use clap::{Args, value_parser};
use engine::auth::{Accounts, ROOT};
use engine::node::shared::alarms::ALARM_CORRUPT;
use server::backup::records;
use server::backup::restore::{self, RestoreArgs};
use server::fatal::Exit;

use super::directory::{Directory, Entry};
use super::moment::Moment;
use super::replay::{self, Replay};
use super::snapshot::{AuthState, auth_state};
use super::{report, timelines};

/// A moment is refused if the cluster was last seen this long before, and has changed since.
const UNSEEN_MAX: Duration = Duration::from_secs(3);

/// For a lease that ended before the backup could ask for its TTL.
const UNKNOWN_TTL_S: i64 = 60;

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
    /// Compact the history at this revision, or nowhere if 0 [default: as the cluster had]
    #[arg(long, value_name = "REVISION", value_parser = value_parser!(i64).range(0..))]
    #[arg(conflicts_with = "mark_compacted")]
    compact_revision: Option<i64>,
}

/// Restores from the newest snapshot that serves, and returns a summary.
pub fn restore(args: &RestoreArgs, wanted: &Wanted) -> Result<String, Exit> {
    let (directory, _hold) = Directory::read_and_hold(&args.file)?;
    let (timeline, revision) = wanted.find(&directory)?;
    if wanted.compact_revision > Some(revision) {
        let what = format!("--compact-revision is above the revision to restore, {revision}");
        return Err(Exit::BadConfig(what));
    }
    let mut warnings = wanted.check_latest(&directory, timeline, revision)?;
    warnings.extend(timelines::suspicion(&directory, timeline));
    let mut skipped = Vec::new();
    let serves = |it: &&Entry| it.timeline == timeline && wanted.may_use(it);
    for snapshot in directory.snapshots().rev().filter(serves) {
        match wanted.restore_from(args, &directory, snapshot, revision) {
            Ok((summary, more)) => {
                let warnings = warnings
                    .iter()
                    .chain(&more)
                    .map(|it| format!("warning: {it}\n"));
                let notes = skipped.iter().map(|why| format!("skipped {why}\n"));
                return Ok(notes.chain([summary]).chain(warnings).collect());
            }
            Err(Exit::BadSnapshot(why)) => skipped.push(why),
            Err(other) => return Err(other),
        }
    }
    skipped.dedup();
    Err(Exit::BadSnapshot(skipped.join("; ")))
}

impl Wanted {
    fn may_use(&self, snapshot: &Entry) -> bool {
        self.timeline.is_none_or(|it| it == snapshot.timeline)
            && self.revision.is_none_or(|it| it >= snapshot.revision)
            && self.time.is_none_or(|it| it >= snapshot.time)
    }

    /// If the latest state is wanted, which is `revision` of timeline `latest`: warns of the
    /// timelines that it has replaced, and fails if one of them got further.
    fn check_latest(
        &self,
        directory: &Directory,
        latest: u32,
        revision: i64,
    ) -> Result<Vec<String>, Exit> {
        if self.revision.is_some() || self.time.is_some() || self.timeline.is_some() {
            return Ok(Vec::new());
        }
        let check = |(timeline, last): (u32, i64)| {
            let what = format!(
                "the cluster was emptied, restored or replaced after revision {last} of timeline \
                 {timeline}; for the data from before that, give --timeline {timeline}"
            );
            match last > revision {
                true => Err(Exit::BadConfig(format!(
                    "{what}; for its later data, at revision {revision}, give --timeline {latest}"
                ))),
                false => Ok(what),
            }
        };
        timelines::replaced(directory)
            .into_iter()
            .rev()
            .map(check)
            .collect()
    }

    /// The timeline and the revision.
    fn find(&self, directory: &Directory) -> Result<(u32, i64), Exit> {
        let usable = directory.snapshots().filter(|it| self.may_use(it));
        let newest: BTreeMap<_, _> = usable.map(|it| (it.timeline, it)).collect();
        let mut found = Vec::new();
        for (timeline, snapshot) in newest.into_iter().rev() {
            let mut replay = Replay::after(directory, snapshot);
            match self.seek(&mut replay) {
                // Damage that ended an earlier timeline does not stand in the way of a later one.
                Err(Exit::BadSnapshot(_)) if !found.is_empty() => {}
                Err(Exit::BadSnapshot(why)) => {
                    return Err(Exit::BadSnapshot(format!(
                        "{why}; the last before that is --timeline {timeline} --revision {}",
                        replay.revision
                    )));
                }
                revision => found.extend(revision?.map(|revision| (timeline, revision))),
            }
            if self.revision.is_none() {
                break;
            }
        }
        let what = match (&found[..], self.revision, self.time) {
            ([only], ..) => return Ok(*only),
            ([], Some(revision), _) => format!("revision {revision} is not in the backup"),
            ([], _, Some(time)) => format!("{time} is not in the backup"),
            ([], ..) => "there is no such timeline".to_owned(),
            _ => "several timelines have this revision, so choose one with --timeline".to_owned(),
        };
        let windows = report::windows(directory)?;
        let windows: Vec<_> = windows.iter().map(ToString::to_string).collect();
        Err(Exit::BadConfig(format!("{what}; {}", windows.join("; "))))
    }

    /// The wanted revision, if `replay` reaches it.
    fn seek(&self, replay: &mut Replay<'_>) -> Result<Option<i64>, Exit> {
        let revision = match (self.revision, self.time) {
            (None, None) => return replay.finish().map(|()| Some(replay.revision)),
            (None, Some(time)) => revision_at(replay, time)?,
            (revision, _) => revision,
        };
        while Some(replay.revision) < revision && replay.next()?.is_some() {}
        Ok(revision.filter(|it| *it <= replay.revision))
    }

    /// Returns a summary and warnings.
    fn restore_from(
        &self,
        args: &RestoreArgs,
        directory: &Directory,
        snapshot: &Entry,
        revision: i64,
    ) -> Result<(String, Vec<String>), Exit> {
        let file = replay::open_at(directory, snapshot, revision)?;
        let saved = records::read_end(&file)?;
        if self.compact_revision.is_some_and(|it| it < saved.compacted) {
            return Err(file.bad(&format!("it is compacted at {}", saved.compacted)));
        }
        let later = Later::read(Replay::after(directory, snapshot), revision, self.time)?;
        let (is_enabled, mut warnings) = later.authentication(&saved.accounts);
        let mut summary = restore::run_from(args, &file, |end| {
            end.accounts.is_enabled = is_enabled;
            let compacted = self.compact_revision.unwrap_or(later.compacted);
            if compacted > end.compacted.max(0) {
                end.compacted = compacted;
            }
            let mut leases: BTreeMap<_, _> = end.leases.drain(..).collect();
            for id in &later.leases {
                let ttl = later.ttls.get(id).or(leases.get(id)).copied();
                leases.insert(*id, ttl.unwrap_or(UNKNOWN_TTL_S));
            }
            end.leases.extend(leases);
        })?;
        let (timeline, name) = (snapshot.timeline, snapshot.name());
        summary += &format!("restored revision {revision} of timeline {timeline}, from {name}\n");
        if saved.alarms.iter().any(|it| it.1 == ALARM_CORRUPT) {
            let what = "that snapshot was taken under a CORRUPT alarm, so writes are refused; \
                        check the data, then run `etcdctl alarm disarm`";
            warnings.push(what.to_owned());
        }
        Ok((summary, warnings))
    }
}

/// The revision at which the cluster was last seen up to `time`. `None` if the timeline ends first.
fn revision_at(replay: &mut Replay<'_>, time: Moment) -> Result<Option<i64>, Exit> {
    let (mut seen, mut revision) = (replay.time, replay.revision);
    while seen < time {
        let Some(batch) = replay.next()? else {
            return Ok(None);
        };
        if replay.time <= time {
            (seen, revision) = (replay.time, revision.max(batch.revision));
        } else if batch.revision <= revision || time.since(seen) <= UNSEEN_MAX {
            break;
        } else {
            return Err(Exit::BadConfig(format!(
                "the backup did not see the cluster between {seen} (revision {revision}) and {} \
                 (revision {}); give one of these times, or a --revision",
                replay.time, batch.revision
            )));
        }
    }
    Ok(Some(revision))
}

/// What changed after a snapshot, beside the keys.
#[derive(Default)]
struct Later {
    compacted: i64,
    /// As in `Batch`: when last seen, and when next seen if the state in question lies between.
    auth: Vec<(u64, Option<bool>)>,
    /// The leases of the keys that were written since and still exist.
    leases: BTreeSet<i64>,
    ttls: BTreeMap<i64, i64>,
}

impl Later {
    /// The last state that was seen up to `revision` and `time`.
    fn read(mut replay: Replay<'_>, revision: i64, time: Option<Moment>) -> Result<Self, Exit> {
        let (mut later, mut attached) = (Self::default(), HashMap::new());
        // Stands for the snapshot.
        later.auth.push((0, Some(false)));
        while replay.revision <= revision {
            let (is_behind, seen) = (replay.revision < revision, replay.time);
            let batch = match replay.next() {
                Ok(Some(batch)) => batch,
                Err(error) if replay.revision < revision => return Err(error),
                _ => break,
            };
            let auth = (batch.auth_revision, batch.auth_enabled);
            let is_unseen = time.is_some_and(|time| time.since(seen) > UNSEEN_MAX);
            if batch.revision <= revision && time.is_none_or(|time| replay.time <= time) {
                later.compacted = later.compacted.max(batch.compacted);
                later.auth = vec![auth];
            } else if is_behind || is_unseen || (time.is_none() && batch.events.is_empty()) {
                later.auth.push(auth);
            }
            let pairs = batch.events.iter().filter_map(|event| event.kv.as_ref());
            for kv in pairs.take_while(|kv| kv.mod_revision <= revision) {
                match kv.lease {
                    0 => attached.remove(&kv.key[..]),
                    lease => attached.insert(kv.key.to_vec(), lease),
                };
                later.ttls.extend(batch.leases.get_key_value(&kv.lease));
            }
        }
        later.leases = attached.into_values().collect();
        Ok(later)
    }

    /// Whether to enable authentication over the snapshot's users, and what that gets wrong.
    fn authentication(&self, saved: &Accounts) -> (bool, Vec<String>) {
        let then = auth_state(saved);
        // The first batches may be older than the snapshot.
        let state = |it: &(u64, Option<bool>)| then.max((it.0, it.1.unwrap_or(then.1)));
        let states: Vec<AuthState> = self.auth.iter().map(state).collect();
        let is_unknown = |it: &(u64, Option<bool>)| {
            it.1.is_none() && (it.0 == 0 || it.0 > then.0 || saved.users.contains_key(ROOT))
        };
        // In doubt, it is on.
        let was_on = states.iter().any(|it| it.1);
        let root = saved.users.get(ROOT);
        let can_be_on = root.is_some_and(|it| it.roles.iter().any(|role| role == ROOT));
        let is_on = was_on && (then.1 || can_be_on);
        let warnings = [
            (
                states.iter().any(|it| it.0 > then.0),
                "users and roles are that snapshot's, and had changed since",
            ),
            (
                was_on && !is_on,
                "authentication was on, but is OFF, since that snapshot has no root user; add one \
                 and run `etcdctl auth enable` before clients connect",
            ),
            (
                is_on != then.1,
                match is_on {
                    true => "authentication is on: it was enabled after that snapshot",
                    false => "authentication is off: it was disabled after that snapshot",
                },
            ),
            (
                !was_on && self.auth.last().is_some_and(is_unknown),
                "authentication is off as in that snapshot; the backup does not know whether it \
                 was enabled since",
            ),
        ];
        let warnings = warnings.into_iter().filter(|it| it.0);
        (is_on, warnings.map(|it| it.1.to_owned()).collect())
    }
}
