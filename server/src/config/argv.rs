//! Parses the command line by the rules of Go's `flag` package, merges etcd's `ETCD_` variables,
//! and normalizes both to `--name=value` for clap. Does no I/O: the caller passes in the arguments
//! and the environment.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use clap::CommandFactory;

use super::flags::Flags;
use super::known::{self, BECAME_GATES, GATES, Known, OBSOLETE_FLAGS, Treatment};
use super::number::parse_bool;

#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    Help,
    Version,
    Run(Settings),
    /// The config file that holds all settings, and a warning if other flags were given.
    File(String, Option<String>),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub values: BTreeMap<String, Setting>,
    /// One warning per flag or variable that has no effect.
    pub notes: Vec<String>,
}

const CONFIG_FILE: &str = "config-file";

/// Supported boolean flags, which mean `true` when given without a value.
const SWITCHES: [&str; 12] = [
    "discovery-insecure-transport",
    "discovery-insecure-skip-tls-verify",
    "enable-log-rotation",
    "auto-tls",
    "client-cert-auth",
    "peer-auto-tls",
    "peer-client-cert-auth",
    "peer-skip-client-san-verification",
    "enable-grpc-gateway",
    "strict-reconfig-check",
    "force-new-cluster",
    "assume-etcd-stopped",
];

/// Flags for which an empty value means the default, as in etcd. Scripts pass empty values when a
/// shell variable is unset.
const KEPT_IF_EMPTY: [&str; 5] = [
    "initial-advertise-peer-urls",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
];

/// A value and its source (`--name` or `ETCD_NAME`), for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub value: String,
    pub origin: String,
}

impl Settings {
    pub fn to_argv(&self) -> Vec<String> {
        let program = std::iter::once("stoa".to_owned());
        let flags = self
            .values
            .iter()
            .map(|(name, set)| format!("--{name}={}", set.value));
        program.chain(flags).collect()
    }

    pub fn origin(&self, name: &str) -> String {
        self.values
            .get(name)
            .map_or_else(|| format!("--{name}"), |set| set.origin.clone())
    }
}

/// Whether etcd or this server has a flag of this name.
pub fn is_known(name: &str) -> bool {
    static OURS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        let command = Flags::command();
        let names = command.get_arguments().filter_map(clap::Arg::get_long);
        names.map(str::to_owned).collect()
    });
    OURS.contains(name) || known::find(name).is_some()
}

/// Whether the flag is boolean.
pub fn is_switch(name: &str) -> bool {
    SWITCHES.contains(&name) || known::find(name).is_some_and(Known::is_bool)
}

/// Parses `args` (without the program name) and `env`. As in etcd, the last value of a repeated
/// flag wins and an empty variable counts as unset.
pub fn read(
    args: &[String],
    env: impl Iterator<Item = (String, String)>,
) -> Result<Request, String> {
    let mut given: BTreeMap<String, Setting> = BTreeMap::new();
    let mut version = false;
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
            return Err(no_flag(arg));
        };
        match name {
            "h" | "help" => return Ok(Request::Help),
            "version" => {
                version = parse_bool(value.unwrap_or("true")).ok_or_else(|| bad_bool("version"))?;
                continue;
            }
            _ if OBSOLETE_FLAGS.contains(&name) => continue,
            _ => {}
        }
        if !is_known(name) {
            return Err(unknown(name));
        }
        let value: &str = match value {
            Some(value) => value,
            None if is_switch(name) => "true",
            None => rest
                .next()
                .ok_or_else(|| format!("--{name} needs a value: --{name}=VALUE"))?,
        };
        let setting = Setting {
            value: value.to_owned(),
            origin: format!("--{name}"),
        };
        given.insert(name.to_owned(), setting);
    }
    if version {
        return Ok(Request::Version);
    }
    let env: BTreeMap<String, String> = env.collect();
    let file = given.remove(CONFIG_FILE).map(|file| file.value);
    let files = file.iter().chain(env.get("ETCD_CONFIG_FILE"));
    if let Some(path) = files.clone().find(|path| !path.is_empty()) {
        let text = "other flags and variables do not count beside --config-file";
        let note = (!given.is_empty()).then(|| text.to_owned());
        return Ok(Request::File(path.clone(), note));
    }
    let mut notes = Vec::new();
    add_variables(env, &mut given, &mut notes)?;
    forget_empty(&mut given);
    settle(given, notes).map(Request::Run)
}

/// Treats empty URL lists as unset.
fn forget_empty(given: &mut BTreeMap<String, Setting>) {
    given.retain(|name, it| !it.value.is_empty() || !KEPT_IF_EMPTY.contains(&name.as_str()));
    let told = given.get("advertise-client-urls");
    if told.is_some_and(|told| told.value.is_empty()) {
        // This flag is required with `--listen-client-urls`, so fall back to that value.
        match given.get("listen-client-urls").cloned() {
            Some(listened) => given.insert("advertise-client-urls".to_owned(), listened),
            None => given.remove("advertise-client-urls"),
        };
    }
}

/// Removes the settings that have no effect, with a warning for each non-default value.
pub fn settle(given: BTreeMap<String, Setting>, notes: Vec<String>) -> Result<Settings, String> {
    let mut settings = Settings {
        notes,
        ..Settings::default()
    };
    for (name, setting) in given {
        match known::find(&name) {
            Some(known) => settings.notes.extend(treat(known, &setting)?),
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
        if !is_exact || !is_known(&name) {
            notes.push(format!(
                "the environment variable {variable} belongs to no flag"
            ));
            continue;
        }
        match given.entry(name) {
            Entry::Occupied(flag) => {
                // Fail rather than guess which one was intended.
                return Err(format!(
                    "--{} and the environment variable {variable} are both given; leave one out",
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
        return Err(format!("{arg:?} is not well formed; write --name=value"));
    }
    Ok(Some(match body.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (body, None),
    }))
}

/// For a non-default value, returns a warning if the flag is ignored and an error if it is refused.
fn treat(known: &Known, setting: &Setting) -> Result<Option<String>, String> {
    let Setting { value, origin } = setting;
    if known.name == "feature-gates" {
        check_gates(setting)?;
    }
    let is_default = match (known.is_bool(), parse_bool(value)) {
        (true, None) => return Err(bad_bool(origin)),
        (true, Some(on)) => known.default == if on { "true" } else { "false" },
        (false, _) => value == known.default,
    };
    if is_default {
        return Ok(None);
    }
    match known.treatment {
        Treatment::Ignored(why) => Ok(Some(format!("{origin}={value} changes nothing: {why}"))),
        Treatment::Refused(why) => Err(format!(
            "{origin} is a flag of etcd that is not supported: {why}; leave it out"
        )),
    }
}

/// Rejects unknown gates, as etcd does, so that a misspelled one is not assumed to be enabled.
fn check_gates(setting: &Setting) -> Result<(), String> {
    let parts = setting.value.split(',').map(str::trim);
    for part in parts.filter(|part| !part.is_empty()) {
        let (gate, on) = part.split_once('=').unwrap_or((part, ""));
        let is_known = GATES.iter().any(|(known, ..)| *known == gate);
        let why = match parse_bool(on) {
            _ if !is_known => format!("unknown feature gate {gate:?}"),
            None => format!("write {gate}=true or =false"),
            Some(_) => continue,
        };
        return Err(format!("{}: {why}", setting.origin));
    }
    Ok(())
}

fn unknown(name: &str) -> String {
    if let Some(plain) = name.strip_prefix("experimental-") {
        let gate = BECAME_GATES.iter().find(|(flag, _)| *flag == plain);
        let instead = match gate {
            Some((_, gate)) => format!("use --feature-gates={gate}=true"),
            None if is_known(plain) => format!("use --{plain}"),
            None => "leave it out".to_owned(),
        };
        return format!("--{name} went away in etcd 3.7; {instead}");
    }
    match name {
        "discovery" | "discovery-proxy" | "enable-v2" | "proxy" | "proxy-mode" => {
            format!("--{name} went away with etcd 3.6 or 3.7; leave it out")
        }
        _ => format!("unknown flag --{name}; --help lists the flags"),
    }
}

fn no_flag(word: &str) -> String {
    match word {
        "grpc-proxy" => "grpc-proxy is not part of this program; that of etcd's own works in \
                         front of it"
            .to_owned(),
        _ => format!("{word:?} is not a flag; flags begin with a dash"),
    }
}

fn bad_bool(origin: &str) -> String {
    format!("{origin} is either true or false")
}

#[cfg(test)]
mod tests;
