//! Reads the settings that bear on a server's speed from what its members publish.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::client::metrics;
use crate::report::saved::{items, text};

/// The starts of the flags that are recorded from a command line. Other flags may hold secrets.
const FLAGS: [&str; 12] = [
    "auto-compaction-",
    "backend-b",
    "election-timeout",
    "feature-gates",
    "heartbeat-interval",
    "max-request-bytes",
    "page-cache-bytes",
    "pin-cores",
    "runtime",
    "snapshot-count",
    "tuning-profile",
    "wal-dir",
];

/// Whether the member with this `/metrics` page was started with `--unsafe-no-fsync`.
pub fn skips_syncs(page: &str) -> Option<bool> {
    if super::samples(page, "stoa_build_info").next().is_some() {
        return Some(metrics::value(page, "stoa_unsafe_no_fsync") > Some(0.0));
    }
    // etcd then times only the two syncs that create its WAL, however much it writes.
    let syncs = metrics::value(page, "etcd_disk_wal_fsync_duration_seconds_count")?;
    Some(syncs <= 2.0 && metrics::value(page, "etcd_mvcc_put_total") >= Some(100.0))
}

/// The settings on the members' `/debug/vars` pages. Where they differ, all values are listed.
pub fn of<'a>(members: impl Iterator<Item = &'a Value>) -> BTreeMap<String, String> {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, value) in members.flat_map(of_member) {
        all.entry(name).or_default().insert(value);
    }
    let joined = |(name, values)| (name, Vec::from_iter(values).join(", "));
    all.into_iter().map(joined).collect()
}

/// Stoa tells what is in effect. Of etcd, only the command line is known.
fn of_member(variables: &Value) -> Vec<(String, String)> {
    if let Some(settings) = variables["stoa.settings"].as_object() {
        return Vec::from_iter(settings.iter().map(|(name, it)| (name.clone(), text(it))));
    }
    let (mut words, mut found) = (items(&variables["cmdline"]).iter().map(text), Vec::new());
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix('-').map(|it| it.trim_start_matches('-')) else {
            continue;
        };
        if FLAGS.iter().any(|start| flag.starts_with(start)) {
            found.push(match flag.split_once('=') {
                Some((name, value)) => (format!("--{name}"), value.to_owned()),
                None => (format!("--{flag}"), words.next().unwrap_or_default()),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn only_harmless_flags_are_recorded_with_the_values_of_all_members() {
        let one = ["etcd", "--discovery-password", "x", "-snapshot-count", "5"];
        let members = [
            json!({ "cmdline": one }),
            json!({ "cmdline": ["--snapshot-count=7"] }),
        ];
        let settings = json!(super::of(members.iter()));
        assert_eq!(settings, json!({ "--snapshot-count": "5, 7" }));
    }
}
