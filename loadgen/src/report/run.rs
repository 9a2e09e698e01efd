//! Run metadata for reports: start time, duration, command line and machine.

use std::ffi::OsString;
use std::sync::OnceLock;
use std::time::{Instant, SystemTime};

use crate::machine::Machine;

/// Program start time, set once by [`begin`].
static BEGAN: OnceLock<(SystemTime, Instant)> = OnceLock::new();

/// Options whose value is secret, either entirely or after the first colon.
const SECRETS: [&str; 3] = ["--user", "--password", "--token"];

/// Records the start time. Call it first in `main`; later calls have no effect.
pub fn begin() {
    BEGAN.get_or_init(|| (SystemTime::now(), Instant::now()));
}

#[derive(Clone, Debug)]
pub struct Run {
    /// The name of the program that has made the report.
    pub program: &'static str,
    /// Wall-clock start time.
    pub began: SystemTime,
    pub seconds: f64,
    /// The command line without the program name and with passwords redacted.
    pub arguments: Vec<String>,
    pub machine: Machine,
}

impl Run {
    /// Describes this process's run so far. Includes the host name only if `with_hostname`.
    pub fn now(with_hostname: bool) -> Run {
        let now = (SystemTime::now(), Instant::now());
        let (began, start) = *BEGAN.get_or_init(|| now);
        let machine = Machine::read();
        Run {
            program: "stoa-loadgen",
            began,
            seconds: (start.elapsed().as_secs_f64() * 1000.0).round() / 1000.0,
            arguments: without_secrets(std::env::args_os().skip(1)),
            machine: if with_hostname {
                machine.with_host()
            } else {
                machine
            },
        }
    }

    /// The command line, quoted so that it can be pasted into a shell.
    pub fn command(&self) -> String {
        let words = self.arguments.iter().map(String::as_str);
        let quoted = shlex::Quoter::new().allow_nul(true).join(words);
        format!("{} {}", self.program, quoted.unwrap_or_default())
    }

    /// The start time in RFC 3339, UTC, to the second: `2026-11-25T17:16:58Z`.
    pub fn began_text(&self) -> String {
        humantime::format_rfc3339_seconds(self.began).to_string()
    }
}

/// Redacts passwords in URLs and in options like `--user name:password`, since reports get shared.
pub(super) fn without_secrets(arguments: impl Iterator<Item = OsString>) -> Vec<String> {
    // The option whose secret value is the next argument.
    let mut awaited = String::new();
    let mut shown = Vec::new();
    for argument in arguments {
        let text = argument.to_string_lossy().into_owned();
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (text.as_str(), None),
        };
        let is_secret = SECRETS.contains(&name);
        shown.push(match value {
            _ if !awaited.is_empty() => hidden(&awaited, &text),
            Some(value) if is_secret => format!("{name}={}", hidden(name, value)),
            _ => ::client::without_userinfo(&text),
        });
        awaited = match is_secret && value.is_none() {
            true => name.to_owned(),
            false => String::new(),
        };
    }
    shown
}

/// Redacts the `value` of `option`, keeping the name in `--user name:password`.
fn hidden(option: &str, value: &str) -> String {
    match value.split_once(':').filter(|_| option == "--user") {
        Some((name, _)) => format!("{name}:***"),
        None => "***".to_owned(),
    }
}
