//! Finds what differed between two runs: their settings, machines and servers.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use serde::Serialize;
use serde_json::Value;

use crate::report::saved::{items, text};
use crate::{bench, capacity, kubernetes};

/// Flags and properties that do not bear on a result, or that are listed by their parts.
const IGNORED: [&str; 10] = [
    "--json",
    "--html",
    "--with-hostname",
    "--profile-out",
    "--start-at",
    "--share",
    "cluster_id",
    "settings",
    "booted",
    "unknown",
];

/// Flags that leave the work of a figure as it is, or whose effect a report's own keys tell better.
const NOT_LOAD: &str = "endpoints cacert cert key insecure-skip-tls-verify insecure-transport user \
    password dial-timeout wipe keep-keys quota-backend-bytes threads conns connections seed warmup \
    duration objective workload clients rate steps ramp value-size trial first-rate max-rate \
    within member-down read-percent rounds nodes max-nodes find-nodes";

type Properties = BTreeMap<String, String>;

#[derive(Serialize)]
pub struct Difference {
    pub section: &'static str,
    pub name: String,
    /// `None` for a flag that was not given, or a property that was not recorded.
    pub a: Option<String>,
    pub b: Option<String>,
}

pub fn differences(runs: [&Value; 2]) -> Vec<Difference> {
    let mut all = Vec::new();
    for (section, [a, b]) in [
        ("settings", runs.map(settings)),
        ("machine", runs.map(machine)),
        ("server", runs.map(server)),
    ] {
        for name in a.keys().chain(b.keys()).collect::<BTreeSet<_>>() {
            let (a, b) = (a.get(name).cloned(), b.get(name).cloned());
            if a != b {
                all.push(Difference {
                    section,
                    name: name.clone(),
                    a,
                    b,
                });
            }
        }
    }
    all
}

fn add(to: &mut Properties, name: &str, value: &Value) {
    if !value.is_null() {
        to.insert(name.to_owned(), text(value));
    }
}

fn add_all(to: &mut Properties, prefix: &str, object: &Value) {
    for (name, value) in object.as_object().into_iter().flatten() {
        if !IGNORED.contains(&name.as_str()) {
            add(to, &format!("{prefix}{name}"), value);
        }
    }
}

/// For a merged report its first generator, since the merge itself bears on no result.
fn generator(json: &Value) -> &Value {
    items(&json["generators"]).first().unwrap_or(json)
}

/// The flags that shape a run's load, unless they repeat a default.
pub fn load_flags(json: &Value) -> String {
    let command = clap::Command::new("run");
    let command = match json["command"].as_str() {
        Some("bench") => bench::Args::augment_args(command),
        Some("capacity") => capacity::Args::augment_args(command),
        Some("kubernetes") => kubernetes::Args::augment_args(command),
        _ => command,
    };
    let settings = settings(json);
    let given = |flag: &clap::Arg| {
        let name = flag.get_long()?;
        let value = settings.get(&format!("--{name}"))?.as_str();
        let is_load = !NOT_LOAD.split(' ').any(|it| it == name);
        (is_load && flag.get_default_values() != [value]).then(|| format!("{name}={value} "))
    };
    command.get_arguments().filter_map(given).collect()
}

fn settings(json: &Value) -> Properties {
    let mut flags: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut words = items(&generator(json)["arguments"])
        .iter()
        .map(text)
        .skip(1)
        .peekable();
    while let Some(word) = words.next() {
        let (name, value) = match word.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (word.as_str(), words.next_if(|next| !next.starts_with("--"))),
        };
        if !IGNORED.contains(&name) {
            let value = value.unwrap_or_else(|| "given".to_owned());
            flags.entry(name.to_owned()).or_default().push(value);
        }
    }
    let mut all = flags
        .into_iter()
        .map(|(name, values)| (name, values.join(",")))
        .collect();
    add_all(&mut all, "program ", &json["program"]);
    let generators = items(&json["generators"]).len().max(1);
    add(&mut all, "generators", &generators.into());
    add(&mut all, "runtime", &json["runtime"]);
    for (n, search) in (1..).zip(items(&json["searches"])) {
        let rate = search["plan"]["demand"]["operations_per_second"].as_f64();
        add(
            &mut all,
            &format!("rate of plan {n}"),
            &rate.map(f64::round).into(),
        );
    }
    all
}

fn machine(json: &Value) -> Properties {
    let mut all = Properties::new();
    add_all(&mut all, "", &generator(json)["machine"]);
    for (n, disk) in (1..).zip(items(&json["disks"])) {
        add_all(&mut all, &format!("disk {n} "), &disk["device"]);
    }
    all
}

fn server(json: &Value) -> Properties {
    let mut all = Properties::new();
    add_all(&mut all, "", &json["server"]);
    add_all(&mut all, "", &json["server"]["settings"]);
    add(&mut all, "quota_bytes", &json["target"]["quota_bytes"]);
    let changes = json["leader_changes"].as_array().map(Vec::len);
    add(&mut all, "leader changes", &changes.into());
    all
}
