//! What a salvage has got back, and what it has not.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::keys::Found;
use super::listed::Listed;
use super::sources::Sources;
use super::state::Replayed;
use crate::format::identity::Identity;
use crate::ids::LeaseId;
use crate::limits::UNKNOWN_LEASE_TTL_S;
use crate::node::cluster::local_member::{GroupStatus, NodeSnapshot};
use crate::node::options::WAL_DIR;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub identity: Identity,
    pub revision: i64,
    /// The keys, leases and users are proven to be the store's at `revision`.
    pub is_whole: bool,
    pub keys: u64,
    /// One line for each damaged or missing file.
    pub damage: Listed<String>,
    /// The revisions of which the result lacks changes, or may.
    pub lost_revisions: Vec<RangeInclusive<i64>>,
    /// How many of those are sound, but follow a gap.
    pub revisions_behind_gap: i64,
    /// Still later changes may be lost without a trace.
    pub may_lack_later_changes: bool,
    /// No log was found, perhaps because it is in another directory.
    pub is_log_missing: bool,
    /// The member's last `--wal-dir`, or that it had none, if a witness tells.
    pub wal_dir: Option<Option<String>>,
    /// Keys that existed, of which no value is sound.
    pub missing_keys: Listed<Bytes>,
    /// Keys that are known to have an older value.
    pub outdated_keys: Listed<Bytes>,
    /// A key that was deleted by `revision` may be back, and any other may be missing or older.
    pub has_unknown_changes: bool,
    /// Leases that keys have, whose grant is lost. They get [`UNKNOWN_LEASE_TTL_S`].
    pub regranted_leases: usize,
    /// Changes of leases, users or roles from before `revision` may be lost.
    pub may_lack_accounts: bool,
    pub authentication: Authentication,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication {
    On,
    Off,
    /// It is off in the result, and a lost change may have enabled it.
    Unknown,
    /// It was on, but is off in the state, because the user root or a later change is lost.
    Lost,
}

/// Returns the state without a revision for the snapshot, and the report.
pub(super) fn conclude(
    sources: &Sources<'_>,
    found: &Found,
    replayed: Replayed,
) -> (NodeSnapshot, Report) {
    let (revisions, revision, state) = (sources.revisions, found.revision, &replayed.state);
    let granted = |id: LeaseId| Some((id.0, state.leases.remaining(id, 0)?.granted_s));
    let mut leases = Vec::from_iter(state.leases.list().into_iter().filter_map(granted));
    let known = leases.len();
    let lacking = (found.leases.iter()).filter(|id| !state.leases.contains(LeaseId(**id)));
    leases.extend(lacking.map(|id| (*id, UNKNOWN_LEASE_TTL_S)));

    let is_proven = revisions.proven().is_some_and(|it| it >= revision);
    let may_lack_accounts = !replayed.is_unbroken || !is_proven && !replayed.is_latest;
    let witness = sources.checkpoint.witness.as_ref();
    let witnessed = witness.filter(|_| sources.log.has_loss());
    let newest = (found.newest_seen).max(witnessed.map_or(0, |it| it.timeline.settled));
    let left_out = revision + 1..=newest;
    let authentication = authentication(&replayed);
    // A store that has lost all its writes, or its users, is not whole in any useful sense.
    let is_void = (revision == 1 && newest > 1) || authentication == Authentication::Lost;
    let count = |it: &RangeInclusive<i64>| (it.end() - it.start() + 1).max(0);
    let unsound: i64 = revisions
        .incomplete(left_out.clone())
        .iter()
        .map(count)
        .sum();
    let mut lost_revisions = revisions.incomplete(sources.checkpoint.revision() + 1..=revision);
    lost_revisions.extend((!left_out.is_empty()).then(|| left_out.clone()));
    let report = Report {
        identity: sources.checkpoint.identity,
        revision,
        is_whole: is_proven && !may_lack_accounts && found.has_all_values() && !is_void,
        keys: found.records.len() as u64,
        damage: damage(sources, found),
        lost_revisions,
        revisions_behind_gap: count(&left_out) - unsound,
        may_lack_later_changes: sources.log.has_loss(),
        is_log_missing: sources.log.is_missing,
        wal_dir: witness.map(|it| it.wal_dir.clone()),
        missing_keys: found.missing.clone(),
        outdated_keys: found.outdated.clone(),
        has_unknown_changes: revisions.unbroken().is_none_or(|it| it < revision),
        regranted_leases: leases.len() - known,
        may_lack_accounts,
        authentication,
    };
    let last = sources.log.groups[0]
        .entries
        .last()
        .map(|it| it.id)
        .unwrap_or_default();
    let snapshot = NodeSnapshot {
        revision,
        leases,
        alarms: state.visible_alarms().collect(),
        accounts: state.accounts.clone(),
        group: GroupStatus {
            leader: None,
            term: last.term,
            committed: last.index,
            applied: last.index,
        },
        member: Default::default(),
    };
    (snapshot, report)
}

fn authentication(replayed: &Replayed) -> Authentication {
    if replayed.state.accounts.is_enabled {
        Authentication::On
    } else if replayed.is_enabled_later() {
        Authentication::Lost
    } else if replayed.is_unbroken && replayed.is_latest {
        Authentication::Off
    } else {
        Authentication::Unknown
    }
}

fn damage(sources: &Sources<'_>, found: &Found) -> Listed<String> {
    let gaps = sources.log.gaps.iter().map(|it| it.cause.to_string());
    let no_log = (sources.log.is_missing).then(|| format!("{WAL_DIR}: the log is missing"));
    let files = sources
        .checkpoint
        .damage
        .iter()
        .chain(&found.damage)
        .cloned();
    let mut listed = Listed::default();
    files
        .chain(no_log)
        .chain(gaps)
        .for_each(|line| listed.push(|| line));
    listed
}
