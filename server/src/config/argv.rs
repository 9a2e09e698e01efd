//! Parses the command line by the rules of Go's `flag` package, merges etcd's `ETCD_` variables,
//! and normalizes both to `--name=value` for clap. Does no I/O: the caller passes in the arguments
//! and the environment.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::kind::Kind;
use super::known::{self, FEATURE_GATES, OBSOLETE_FLAGS};
use super::number::parse_bool;
use super::settings::{Setting, Settings};
use super::{old, secrets, suspect};

#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    Help,
    Version,
    Run(Settings),
    /// The config file that holds all settings, and a warning if other flags were given.
    File(String, Option<String>),
}

const CONFIG_FILE: &str = "config-file";

/// Flags for which an empty value means the default, as in etcd. Scripts pass empty values when a
/// shell variable is unset.
const DEFAULT_IF_EMPTY: [&str; 6] = [
    "initial-advertise-peer-urls",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
    "log-format",
];

/// `None` if neither this server nor a release of etcd since 3.4 has a flag of this name.
pub fn kind_of(name: &str) -> Option<Kind> {
    known::kind(name).or_else(|| old::kind(name))
}

/// Parses `args` (without the program name) and `env`. As in etcd, the last value of a repeated
/// flag wins and an empty variable counts as unset.
pub fn read(
    args: &[String],
    env: impl Iterator<Item = (String, String)>,
) -> Result<Request, String> {
    let mut given: BTreeMap<String, Setting> = BTreeMap::new();
    let mut version = false;
    // The flag before the current argument, if it is a switch without a value.
    let mut bare_switch = None;
    // The same if its value is secret, which the current argument may be the rest of.
    let mut secret = None;
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        if arg == "--" {
            // `--` ends the flags, and the server takes no positional arguments.
            match rest.next() {
                None => break,
                Some(word) => return Err(format!("{word:?} is not a flag")),
            }
        }
        let Some((name, value)) = split(arg)? else {
            return Err(match secret {
                Some(name) => format!("the value of --{name} is followed by a word; quote it"),
                None => not_a_flag(arg, bare_switch),
            });
        };
        secret = secrets::is_secret(name).then_some(name);
        bare_switch = (value.is_none() && kind_of(name) == Some(Kind::Switch)).then_some(name);
        match name {
            "h" | "help" => return Ok(Request::Help),
            "version" => {
                version = parse_bool(value.unwrap_or("true")).ok_or_else(|| bad_bool("version"))?;
                continue;
            }
            _ if OBSOLETE_FLAGS.contains(&name) => continue,
            _ => {}
        }
        let unknown = || format!("unknown flag --{name}; --help lists the flags");
        let kind = kind_of(name).ok_or_else(unknown)?;
        let value: &str = match value {
            Some(value) => value,
            None if kind == Kind::Switch => "true",
            None => rest
                .next()
                .ok_or_else(|| format!("--{name} needs a value: --{name}=VALUE"))?,
        };
        let value = match given.get(name) {
            // The one flag whose values add up.
            Some(earlier) if name == FEATURE_GATES => format!("{},{value}", earlier.value),
            _ => value.to_owned(),
        };
        let origin = format!("--{name}");
        let setting = Setting { value, origin };
        given.insert(name.to_owned(), setting);
    }
    if version {
        return Ok(Request::Version);
    }
    let mut env: BTreeMap<String, String> = env.collect();
    // The defaults of the unit, and of the drop-in that `tuning/host/check` writes, must not
    // conflict with a flag that the operator adds.
    if given.contains_key("data-dir") && env.get("ETCD_DATA_DIR") == env.get("STATE_DIRECTORY") {
        env.remove("ETCD_DATA_DIR");
    }
    if given.contains_key("pin-cores") {
        env.remove("ETCD_PIN_CORES");
    }
    let file = given.remove(CONFIG_FILE).map(|file| file.value);
    let files = file.iter().chain(env.get("ETCD_CONFIG_FILE"));
    if let Some(path) = files.clone().find(|path| !path.is_empty()) {
        let text = "other flags and environment variables are ignored because --config-file is set";
        let note = (!given.is_empty()).then(|| text.to_owned());
        return Ok(Request::File(path.clone(), note));
    }
    let mut notes = Vec::new();
    add_variables(env, &mut given, &mut notes)?;
    remove_empty(&mut given);
    settle(given, notes).map(Request::Run)
}

/// Treats the empty values that mean the default as unset.
fn remove_empty(given: &mut BTreeMap<String, Setting>) {
    given.retain(|name, it| !it.value.is_empty() || !DEFAULT_IF_EMPTY.contains(&name.as_str()));
    let advertised = given.get("advertise-client-urls");
    if advertised.is_some_and(|advertised| advertised.value.is_empty()) {
        // This flag is required with `--listen-client-urls`, so fall back to that value.
        match given.get("listen-client-urls").cloned() {
            Some(listened) => given.insert("advertise-client-urls".to_owned(), listened),
            None => given.remove("advertise-client-urls"),
        };
    }
}

/// Replaces old names and removes the settings that have no effect, with warnings.
pub fn settle(
    mut given: BTreeMap<String, Setting>,
    notes: Vec<String>,
) -> Result<Settings, String> {
    let mut settings = Settings {
        notes,
        ..Settings::default()
    };
    old::translate(&mut given, &mut settings)?;
    for (name, setting) in given {
        match known::find(&name) {
            Some(known) => settings.notes.extend(known.treat(&setting)?),
            None => {
                settings.values.insert(name, setting);
            }
        }
    }
    Ok(settings)
}

/// Adds the values of `ETCD_` variables for flags that were not given.
fn add_variables(
    env: BTreeMap<String, String>,
    given: &mut BTreeMap<String, Setting>,
    notes: &mut Vec<String>,
) -> Result<(), String> {
    for (variable, value) in env {
        let Some(suffix) = variable.strip_prefix("ETCD_") else {
            continue;
        };
        if value.is_empty() {
            continue;
        }
        let name = suffix.to_ascii_lowercase().replace('_', "-");
        let is_exact = suffix == name.to_ascii_uppercase().replace('-', "_");
        if !is_exact || kind_of(&name).is_none() {
            if let Some(flag) = suspect::meant_flag(suffix) {
                let meant = flag.to_ascii_uppercase().replace('-', "_");
                return Err(format!(
                    "the environment variable {variable} looks like a misspelled security setting; \
                     write ETCD_{meant}"
                ));
            }
            notes.push(format!(
                "ignoring unrecognized environment variable {variable}"
            ));
            continue;
        }
        match given.entry(name) {
            Entry::Occupied(flag) => {
                // Fail rather than guess which one was intended.
                return Err(format!(
                    "--{} and the environment variable {variable} are both set; remove one",
                    flag.key()
                ));
            }
            Entry::Vacant(slot) => {
                slot.insert(Setting {
                    value,
                    origin: variable,
                });
            }
        }
    }
    Ok(())
}

/// Splits `-name=value`. `None` if the argument is not a flag, which includes a lone dash.
fn split(arg: &str) -> Result<Option<(&str, Option<&str>)>, String> {
    let Some(after) = arg.strip_prefix('-') else {
        return Ok(None);
    };
    let body = after.strip_prefix('-').unwrap_or(after);
    if body.is_empty() {
        return Ok(None);
    }
    if body.starts_with(['-', '=']) {
        return Err(format!("bad flag syntax {arg:?}; write --FLAG=VALUE"));
    }
    Ok(Some(match body.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (body, None),
    }))
}

fn not_a_flag(word: &str, bare_switch: Option<&str>) -> String {
    match (word, bare_switch) {
        ("grpc-proxy", _) => {
            "grpc-proxy is not included; run etcd's grpc-proxy in front of Stoa".to_owned()
        }
        (_, Some(name)) if parse_bool(word).is_some() => {
            format!("{word:?} is not a flag; write --{name}={word}")
        }
        _ => format!("{word:?} is not a flag or a command; stoa --help lists them"),
    }
}

fn bad_bool(origin: &str) -> String {
    format!("{origin} must be true or false")
}

#[cfg(test)]
mod tests;
