//! The report of `stoa salvage`, as text and as JSON.

use std::ops::RangeInclusive;
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use clap::ValueEnum;
use engine::limits::UNKNOWN_LEASE_TTL_S;
use engine::node::frontend::dump::NodeSnapshot;
use engine::node::salvage::{Authentication, Listed, Report};
use serde_json::{Value, json};

/// The text names this many items of a kind.
const SHOWN_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Form {
    /// Sentences.
    Simple,
    /// One JSON object.
    Json,
}

/// `password` is that of a new user root, if the salvage had to make one.
pub(super) fn render(
    file: &Path,
    report: &Report,
    state: &NodeSnapshot,
    password: Option<&str>,
    form: Form,
) -> String {
    match form {
        Form::Simple => text(file, report, state, password),
        Form::Json => format!("{}\n", object(file, report, state, password)),
    }
}

fn object(file: &Path, report: &Report, state: &NodeSnapshot, password: Option<&str>) -> Value {
    let keys = |keys: &Listed<Bytes>| {
        let first = keys.first.iter().map(|key| BASE64_STANDARD.encode(key));
        json!({ "count": keys.count, "keys": Vec::from_iter(first) })
    };
    let run = |it: &RangeInclusive<i64>| json!({ "first": it.start(), "last": it.end() });
    json!({
        "file": file.to_string_lossy(),
        "whole": report.is_whole,
        "revision": report.revision,
        "keys": report.keys,
        "leases": state.leases.len(),
        "users": state.accounts.users.len(),
        "roles": state.accounts.roles.len(),
        "authentication": match report.authentication {
            Authentication::On | Authentication::Lost => "on",
            Authentication::Off => "off",
            Authentication::Unknown => "unknown",
        },
        "rootPassword": password,
        "damage": report.damage.first,
        "lostRevisions": Vec::from_iter(report.lost_revisions.iter().map(run)),
        "revisionsBehindGap": report.revisions_behind_gap,
        "laterChangesMayBeLost": report.may_lack_later_changes,
        "walIsMissing": report.is_log_missing,
        "missingKeys": keys(&report.missing_keys),
        "outdatedKeys": keys(&report.outdated_keys),
        "deletedKeysMayBeBack": report.has_unknown_changes,
        "olderValuesMayBeBack": report.has_unknown_changes || report.outdated_keys.count > 0,
        "usersAndLeasesMayBeLost": report.may_lack_accounts,
        "regrantedLeases": report.regranted_leases,
    })
}

fn text(file: &Path, report: &Report, state: &NodeSnapshot, password: Option<&str>) -> String {
    let (file, revision) = (file.display(), report.revision);
    let kind = if report.is_whole { "whole" } else { "PARTIAL" };
    let (accounts, leases) = (&state.accounts, state.leases.len());
    let mut lines = vec![format!(
        "{file}: {kind} at revision {revision}; keys: {}, leases: {leases}, users: {}, roles: {}",
        report.keys,
        accounts.users.len(),
        accounts.roles.len(),
    )];
    match report.damage.count {
        0 => lines.push("No damage was found.".to_owned()),
        count => lines.extend(list("Damage:", report.damage.first.iter().cloned(), count)),
    }
    lines.extend(losses(report));
    lines.push(authentication(report.authentication).to_owned());
    lines.extend(password.map(|it| format!("The new password of root is {it}")));
    lines.push(format!(
        "To use the file, move the member's files aside, and restore it. Add the member's --name, \
         --wal-dir, --initial-cluster and --initial-advertise-peer-urls, if it has them:\n  \
         stoa snapshot restore {} --data-dir DIR",
        shell_word(&file.to_string())
    ));
    lines.join("\n") + "\n"
}

fn losses(report: &Report) -> Vec<String> {
    let (mut lines, lost) = (Vec::new(), &report.lost_revisions);
    let runs = lost.iter().map(|it| match it.start() == it.end() {
        true => it.start().to_string(),
        false => format!("{} to {}", it.start(), it.end()),
    });
    let heading = "Changes of these revisions are lost, or may be:";
    lines.extend(list(heading, runs, lost.len() as u64));
    if report.revisions_behind_gap > 0 {
        lines.push(format!(
            "{} of them are sound, but follow a gap. --newest adds them, though the store never \
             had them without the lost ones.",
            report.revisions_behind_gap
        ));
    }
    if report.may_lack_later_changes {
        lines.push("Later changes may be lost too, because the log may have gone on.".to_owned());
    }
    for (heading, keys) in [
        ("These keys are lost:", &report.missing_keys),
        ("These keys have an older value:", &report.outdated_keys),
    ] {
        let names = keys.first.iter().map(|key| key.escape_ascii().to_string());
        lines.extend(list(heading, names, keys.count));
    }
    let back = match (report.has_unknown_changes, report.outdated_keys.count) {
        (true, _) => {
            "Deleted keys may be back, and other keys may be missing or have older values."
        }
        (false, 0) => "As of this revision, no deleted key and no older value is back.",
        (false, _) => "As of this revision, no deleted key is back.",
    };
    lines.push(back.to_owned());
    if report.may_lack_accounts {
        lines.push("Users, roles and leases may be missing or outdated. Check them.".to_owned());
    }
    if report.regranted_leases > 0 {
        lines.push(format!(
            "The TTL of {} is lost, and is now {UNKNOWN_LEASE_TTL_S} s. Unless a client renews \
             such a lease, its keys then expire.",
            client::plural(report.regranted_leases, "lease")
        ));
    }
    lines
}

fn authentication(state: Authentication) -> &'static str {
    match state {
        Authentication::On => "Authentication is on.",
        Authentication::Off => "Authentication is off, as it was in the member.",
        Authentication::Unknown => {
            "WARNING: authentication is OFF in the snapshot, and a lost change may have turned it \
             on. If it was on, keep clients away until you have added the users and enabled it."
        }
        Authentication::Lost => {
            "Authentication stays on, but users are lost. Log in as root, and add them again."
        }
    }
}

/// A heading with the first of `count` items below it. Nothing if there are none.
fn list(heading: &str, items: impl Iterator<Item = String>, count: u64) -> Vec<String> {
    let mut lines = Vec::from_iter((count > 0).then(|| heading.to_owned()));
    lines.extend(items.take(SHOWN_MAX).map(|item| format!("  {item}")));
    if let Some(more @ 1..) = count.checked_sub(SHOWN_MAX as u64) {
        lines.push(format!("  and {more} more; see --write-out json"));
    }
    lines
}

/// Quotes `text` if a shell would not take it as one word.
fn shell_word(text: &str) -> String {
    match text
        .chars()
        .all(|it| it.is_alphanumeric() || "/._-".contains(it))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
