//! Where a session begins. It continues the newest timeline if the members prove by their hashes to
//! have the same history, and otherwise begins a new one with a snapshot.

use client::Status;
use proto::etcdserverpb as pb;

use super::compare::{Copied, Verdict};
use super::directory::{Directory, Entry, Kind};
use super::error::Error;
use super::replay::{self, Replay};
use super::schedule::Schedule;
use super::settings::Settings;
use super::snapshot::{self, AuthState};
use crate::remote::{Member, Members};

/// A restore begins the term again, or raises it to the time in milliseconds, which rises faster
/// than by this many elections; see `server/src/snapshot/term.rs`.
const ELECTIONS_MAX: u64 = 1000;

/// The end of a timeline, which the cluster is known to continue.
pub struct Position {
    /// The member to follow, as it was before that was checked.
    pub member: Member,
    /// The members that were found to have other data.
    pub differing: Vec<u64>,
    /// The newest snapshot, its users and its leases.
    pub snapshot: Entry,
    pub auth: AuthState,
    pub leases: Vec<(i64, i64)>,
    /// The last revision in the backup.
    pub revision: i64,
    /// No member could compute its hash.
    pub is_unconfirmed: bool,
}

impl Position {
    pub fn check_same(&self, now: &pb::ResponseHeader) -> Result<(), Status> {
        let known = self.member.header;
        match now.cluster_id == known.cluster_id && is_elected(known.raft_term, now.raft_term) {
            true => Ok(()),
            false => Err(Status::unavailable("the cluster was restored or replaced")),
        }
    }
}

/// Whether elections alone explain a change of term. The snapshots of etcd 3.4 have term 0.
fn is_elected(before: u64, now: u64) -> bool {
    (before..before.max(u32::MAX.into()).saturating_add(ELECTIONS_MAX)).contains(&now)
}

pub async fn find(
    settings: &Settings,
    schedule: &mut Schedule,
    first: Member,
    rest: Members,
) -> Result<Position, Error> {
    let (mut directory, cluster) = (Directory::read(&settings.dir)?, &settings.cluster);
    let newest = directory.snapshots().next_back().copied();
    if let Some(newest) = newest {
        match resume(&mut directory, newest, first, rest).await {
            Err(reason) if reason.is_damage() || matches!(reason, Error::Gap { .. }) => {
                tracing::warn!(%reason, "the backup has a gap; beginning a new timeline");
            }
            Ok(at) if at.snapshot != newest => {
                schedule.hurry();
                return Ok(at);
            }
            resumed => return resumed,
        }
    }
    schedule.hurry();
    let (mut members, mut contradicted) = (Members::except(cluster, &[]), None);
    while let Some(member) = members.next().await {
        let others = Members::except(cluster, &[member.id()]);
        match snapshot::take(&member, others, settings, schedule.saved_at).await {
            Err(Error::Remote(why)) => members.note(why),
            Err(why @ Error::Contradicted { .. }) => contradicted = Some(why),
            Err(other) => return Err(other),
            Ok(mut taken) => {
                schedule.saved();
                return Ok(Position {
                    member,
                    differing: Vec::new(),
                    auth: taken.auth,
                    leases: std::mem::take(&mut taken.leases),
                    revision: taken.revision,
                    is_unconfirmed: false,
                    snapshot: taken.keep(&directory, directory.next_timeline())?,
                });
            }
        }
    }
    Err(contradicted.unwrap_or_else(|| members.failure().into()))
}

/// The last intact snapshot in the timeline of `newest`, and its data at the last revision.
fn read_end(directory: &Directory, newest: &Entry) -> Result<(Entry, i64, Copied), Error> {
    // A killed process leaves writes that are not durable yet.
    if let Some(last) = directory.segments_after(newest).last() {
        let synced = directory.open(last)?.0.sync_data();
        synced.map_err(|error| Error::unreadable(&directory.file(last), error))?;
    }
    let (mut replay, mut faults) = (Replay::after(directory, newest), Vec::new());
    replay.finish()?;
    for snapshot in directory
        .snapshots()
        .rev()
        .filter(|it| it.timeline == newest.timeline)
    {
        match replay::open_at(directory, snapshot, replay.revision).and_then(Copied::read) {
            Ok(copied) => return Ok((*snapshot, replay.revision, copied)),
            Err(error @ Error::Io { .. }) => return Err(error),
            Err(error) => faults.push(error.to_string()),
        }
    }
    Err(Error::Faults(faults))
}

/// Fails with `Gap` if the cluster cannot continue the timeline of `newest`, and then marks what
/// became of that. Unless all is well with the first member, the majority decides.
async fn resume(
    directory: &mut Directory,
    newest: Entry,
    first: Member,
    mut rest: Members,
) -> Result<Position, Error> {
    let (snapshot, revision, mut copied) = read_end(directory, &newest)?;
    let (timeline, term) = (snapshot.timeline, copied.saved.term);
    let is_suspect = !first.corrupt.is_empty() || directory.find(Kind::Suspect, timeline).is_some();
    let (mut same, mut other, mut next) = (Vec::new(), Vec::new(), Some(first));
    let mut unreadable = None;
    while let Some(member) = next {
        match copied.compare(revision, &member.remote).await? {
            Ok(Verdict::Same) => same.push(member),
            Ok(Verdict::Unreadable) if is_elected(term, member.header.raft_term) => {
                unreadable = Some(member)
            }
            Ok(verdict) => other.push((member, verdict)),
            Err(why) => rest.note(why),
        }
        let is_settled = !is_suspect && other.is_empty() && !same.is_empty();
        next = if is_settled { None } else { rest.next().await };
    }
    let position = |member, differing, is_unconfirmed| Position {
        member,
        differing,
        snapshot,
        auth: snapshot::auth_state(&copied.saved.accounts),
        leases: copied.saved.leases,
        revision,
        is_unconfirmed,
    };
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
        return Ok(position(same.remove(0), differing, false));
    }
    let Some((member, verdict)) = other.first() else {
        // A snapshot would fail too, and a restore may soon need the latest writes.
        let member = unreadable.ok_or_else(|| rest.failure())?;
        tracing::warn!(
            revision,
            "no member can compute its hash; going on without that check"
        );
        return Ok(position(member, Vec::new(), true));
    };
    let is_restored = !is_elected(term, member.header.raft_term);
    let (mark, what) = explain(*verdict, is_suspect || !same.is_empty(), is_restored);
    mark.map_or(Ok(()), |kind| directory.mark(kind))?;
    Err(Error::Gap { revision, what })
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
        _ if is_restored => (replaced, "was restored or replaced"),
        _ => (None, "has compacted it"),
    }
}
