//! A fact's label is also its key in the JSON's `summary.facts`. Scripts may read the keys of
//! released builds, so those stay there although no page shows them.

use serde_json::{Map, Value};

use super::Report;

/// A key, where the report has its value, and the decimals of a number.
type Fact = (&'static str, &'static str, usize);

const CAPACITY: &[Fact] = &[
    (
        "asked for, operations a second",
        "/question/operations_per_second",
        0,
    ),
    ("of these writes", "/question/writes_per_second", 0),
    ("bytes of its objects", "/question/object_bytes", 0),
    ("held for, seconds", "/hold_seconds", 0),
    ("keys", "/searches/0/keys", 0),
];

const KUBERNETES: &[Fact] = &[
    ("server", "/server_version", 0),
    ("changes of pods a second", "/changes_per_second", 1),
    ("bytes of all objects", "/object_bytes", 0),
    ("seconds to make them", "/fill_seconds", 1),
    ("seconds measured", "/measured_seconds", 1),
];

const DISK: &[Fact] = &[
    (
        "Rotational, as the kernel says",
        "/disks/0/device/rotational",
        0,
    ),
    ("Not found out", "/disks/0/device/unknown", 0),
];

pub(super) fn of(report: &Report) -> Map<String, Value> {
    let json = &report.json;
    let mut all = Map::new();
    let facts = match (report.command, json["disks"].as_array().map(Vec::as_slice)) {
        ("capacity", _) => CAPACITY,
        ("kubernetes", _) => KUBERNETES,
        ("disk", Some([disk])) => {
            let size = |kind| text(&disk["device"][format!("{kind}_block_bytes")], 0);
            let sizes = format!("{} logical, {} physical", size("logical"), size("physical"));
            all.insert("Sector bytes".to_owned(), sizes.into());
            DISK
        }
        _ => &[],
    };
    for (key, place, decimals) in facts {
        if let Some(value) = json.pointer(place) {
            all.insert((*key).to_owned(), text(value, *decimals).into());
        }
    }
    all
}

fn text(value: &Value, decimals: usize) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(is_so) => if *is_so { "yes" } else { "no" }.to_owned(),
        Value::Array(all) => Vec::from_iter(all.iter().map(|one| text(one, decimals))).join("; "),
        _ => value
            .as_f64()
            .map_or("unknown".to_owned(), |it| format!("{it:.decimals$}")),
    }
}
