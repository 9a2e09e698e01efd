//! Which settings are secret. `/debug/vars` shows the command line to anybody, and messages about
//! the settings go to the log.

use client::without_userinfo;

/// Flags whose values may hold a password, or a token that lets its holder join a new cluster.
const SECRET: [&str; 6] = [
    "discovery",
    "discovery-password",
    "discovery-proxy",
    "discovery-token",
    "discovery-user",
    "initial-cluster-token",
];

const HIDDEN: &str = "***";

pub(super) fn is_secret(flag: &str) -> bool {
    SECRET.contains(&flag)
}

/// Whether `argument` is a secret flag whose value is the next argument.
fn precedes_secret(argument: &str) -> bool {
    argument.starts_with('-') && is_secret(argument.trim_start_matches('-'))
}

/// A command line as it may be shown.
pub fn without_secrets(arguments: &[String]) -> Vec<String> {
    let show = |(at, argument): (usize, &String)| match argument.split_once('=') {
        _ if at > 0 && precedes_secret(&arguments[at - 1]) => HIDDEN.to_owned(),
        Some((flag, _)) if precedes_secret(flag) => format!("{flag}={HIDDEN}"),
        _ => without_userinfo(argument),
    };
    arguments.iter().enumerate().map(show).collect()
}
