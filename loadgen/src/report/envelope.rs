//! Renders a report as JSON: common run metadata plus the command's own keys. Documented in
//! docs/reference/loadgen.md.

use std::io;

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{PROGRAM_VERSION, Part, Report, Run};
use crate::machine::Machine;

pub const FORMAT: &str = "stoa-loadgen";
/// Bump when a key is removed or changes meaning, but not when one is added.
pub const JSON_VERSION: u32 = 1;

#[derive(Serialize)]
struct Envelope<'a> {
    format: &'static str,
    version: u32,
    command: &'static str,
    program: Value,
    began: String,
    seconds: f64,
    arguments: &'a [String],
    machine: &'a Machine,
    summary: Summary<'a>,
    #[serde(flatten)]
    own: Map<String, Value>,
}

/// Envelope keys, which commands must not use.
const RESERVED: [&str; 9] = [
    "format",
    "version",
    "command",
    "program",
    "began",
    "seconds",
    "arguments",
    "machine",
    "summary",
];

#[derive(Serialize)]
struct Summary<'a> {
    title: &'a str,
    tone: Option<&'static str>,
    verdict: Option<&'a str>,
    facts: Map<String, Value>,
    warnings: Vec<&'a str>,
}

impl Report {
    /// Renders the JSON that [`Report::publish`] writes, with a trailing newline.
    ///
    /// # Errors
    /// Serialization fails, which no current report can cause.
    pub fn json(&self, run: &Run) -> io::Result<String> {
        let mut own = match &self.json {
            Value::Object(own) => own.clone(),
            Value::Null => Map::new(),
            other => Map::from_iter([("results".to_owned(), other.clone())]),
        };
        for key in RESERVED {
            let taken = own.remove(key);
            debug_assert!(taken.is_none(), "{key} is a key of the envelope");
        }
        let fact = |(name, value): &(String, String)| (name.clone(), Value::from(value.clone()));
        let envelope = Envelope {
            format: FORMAT,
            version: JSON_VERSION,
            command: self.command,
            program: json!({ "name": FORMAT, "version": PROGRAM_VERSION }),
            began: run.began_text(),
            seconds: run.seconds,
            arguments: &run.arguments,
            machine: &run.machine,
            summary: Summary {
                title: &self.title,
                tone: self.verdict.as_ref().map(|(tone, _)| tone.name()),
                verdict: self.verdict.as_ref().map(|(_, text)| text.as_str()),
                facts: self.facts.iter().map(fact).collect(),
                warnings: self.parts.iter().filter_map(Part::warning).collect(),
            },
            own,
        };
        Ok(serde_json::to_string_pretty(&envelope)? + "\n")
    }
}
