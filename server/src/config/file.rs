//! Parses `--config-file` as etcd does: YAML or JSON keyed by flag name, with TLS flags in separate
//! client and peer sections. Does no I/O: the caller passes in the text.

use std::collections::BTreeMap;

use yaml_rust2::{Yaml, YamlLoader};

use super::argv::{Setting, Settings, is_known, is_switch, settle};
use super::check::CLIENT_URL;

const SECTIONS: [&str; 4] = [
    "client-transport-security",
    DISCOVERY,
    "peer-transport-security",
    "socket-options",
];

/// A section with subsections, whose keys are treated as if they were directly in it.
const DISCOVERY: &str = "discovery-config";
const OF_DISCOVERY: [&str; 3] = ["client", "secure", "auth"];

/// Flags that etcd reads from the file as integer nanoseconds.
const DURATIONS: [&str; 15] = [
    "backend-batch-interval",
    "compact-hash-check-time",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "discovery-dial-timeout",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
    "discovery-request-timeout",
    "downgrade-check-time",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// A key of the client TLS section that etcd parses but ignores.
const ALLOWED_CN: &str = "allowed-cn";

/// Parses `text`, the contents of `path`. Unknown keys are ignored as in etcd, but with a warning.
///
/// # Errors
/// The text is not YAML, a value is invalid for its flag, or a flag is unsupported.
pub fn read(path: &str, text: &str) -> Result<Settings, String> {
    let documents = YamlLoader::load_from_str(text).map_err(|error| format!("{path}: {error}"))?;
    let entries = match documents.first() {
        None => Vec::new(),
        Some(document) => entries(path, "", document)?,
    };
    let mut notes = Vec::new();
    let mut given: BTreeMap<String, Setting> = BTreeMap::new();
    for (name, value) in entries {
        let origin = format!("{name} in {path}");
        if name == ALLOWED_CN {
            return Err(format!(
                "{origin}: names of clients are not looked at; leave it out"
            ));
        }
        if is_known(&name) {
            given.insert(name, Setting { value, origin });
        } else {
            notes.push(format!("{origin} belongs to no flag"));
        }
    }
    // In a file, listen URLs do not require advertise URLs; those keep their default.
    if given.contains_key("listen-client-urls") {
        let default = || Setting {
            value: CLIENT_URL.to_owned(),
            origin: format!("advertise-client-urls, which is not in {path}"),
        };
        let name = "advertise-client-urls".to_owned();
        given.entry(name).or_insert_with(default);
    }
    settle(given, notes)
}

/// The flag names and values in a section, omitting empty values.
fn entries(path: &str, section: &str, yaml: &Yaml) -> Result<Vec<(String, String)>, String> {
    let all = match yaml {
        Yaml::Hash(all) => all,
        Yaml::Null => return Ok(Vec::new()),
        _ => {
            let place = match section {
                "" => String::new(),
                section => format!("{section} in "),
            };
            return Err(format!("{place}{path}: write lines like \"name: value\""));
        }
    };
    let mut found = Vec::new();
    for (name, value) in all {
        let name = name.as_str().unwrap_or_default();
        match section {
            "" if SECTIONS.contains(&name) => found.extend(entries(path, name, value)?),
            DISCOVERY if OF_DISCOVERY.contains(&name) => {
                found.extend(entries(path, section, value)?);
            }
            _ => {
                let flag = flag(section, name);
                if !is_known(&flag) && flag != ALLOWED_CN {
                    if !matches!(value, Yaml::Null) && value.as_str() != Some("") {
                        found.push((flag, String::new()));
                    }
                    continue;
                }
                let value = text(&flag, value);
                let value = value.ok_or_else(|| {
                    format!("{name} in {path}: give one value, or a list of values")
                })?;
                if !value.is_empty() {
                    found.push((flag, value));
                }
            }
        }
    }
    Ok(found)
}

/// Maps a key in a section to its flag name.
fn flag(section: &str, name: &str) -> String {
    match (section, name) {
        ("client-transport-security", "allowed-hostname") => "client-cert-allowed-hostname".into(),
        ("peer-transport-security", "allowed-cn" | "allowed-hostname") => {
            format!("peer-cert-{name}")
        }
        (DISCOVERY, "username") => "discovery-user".into(),
        (DISCOVERY, _) => format!("discovery-{name}"),
        ("peer-transport-security", _) => format!("peer-{name}"),
        ("socket-options", _) => format!("socket-{name}"),
        _ => name.to_owned(),
    }
}

/// Converts a YAML value to flag syntax.
fn text(flag: &str, value: &Yaml) -> Option<String> {
    Some(match value {
        Yaml::Null => String::new(),
        Yaml::Boolean(on) => on.to_string(),
        Yaml::Integer(ns) if DURATIONS.contains(&flag) => format!("{ns}ns"),
        Yaml::Integer(number) => number.to_string(),
        // Such as 8e9.
        Yaml::Real(text) => match text.parse::<f64>() {
            Ok(number) if number.fract() == 0.0 && number.abs() < 9e18 => {
                (number as i64).to_string()
            }
            _ => text.clone(),
        },
        Yaml::String(text) => match text.to_ascii_lowercase().as_str() {
            // Booleans from before YAML 1.2, which Go's library still accepts.
            "yes" | "on" if is_switch(flag) => "true".to_owned(),
            "no" | "off" if is_switch(flag) => "false".to_owned(),
            _ => text.clone(),
        },
        Yaml::Array(values) => {
            let values: Option<Vec<String>> = values.iter().map(|it| text_of(flag, it)).collect();
            values?.join(",")
        }
        Yaml::Hash(_) | Yaml::Alias(_) | Yaml::BadValue => return None,
    })
}

/// Converts a list element. Nested lists are rejected.
fn text_of(flag: &str, value: &Yaml) -> Option<String> {
    match value {
        Yaml::Array(_) => None,
        value => text(flag, value),
    }
}

#[cfg(test)]
mod tests;
