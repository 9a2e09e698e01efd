//! Reads a JSON report, also one that an editor or PowerShell has saved again.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde_json::Value;

use super::envelope::{FORMAT, JSON_VERSION};
use super::terminal::clean;

/// Far more than any report.
const FILE_BYTES_MAX: usize = 16 << 20;
const COMMANDS: [&str; 4] = ["disk", "bench", "capacity", "kubernetes"];

pub struct Saved {
    /// The file's path.
    pub name: String,
    pub command: &'static str,
    pub json: Value,
}

impl Saved {
    pub fn read(path: &Path) -> Result<Saved, String> {
        let name = path.display().to_string();
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| format!("cannot read {name}: {error}"))?;
        let json = parse(&bytes).map_err(|why| {
            format!("{name} is not a report that stoa-loadgen wrote with --json: {why}")
        })?;
        if json["version"].as_f64() != Some(JSON_VERSION.into()) {
            return Err(format!(
                "{name} has format version {}, and this stoa-loadgen reads version {JSON_VERSION}",
                text(&json["version"])
            ));
        }
        let Some(command) = COMMANDS.into_iter().find(|one| json["command"] == *one) else {
            let (found, known) = (text(&json["command"]), COMMANDS.join(", "));
            return Err(format!(
                "{name} is a report of {found}, not of one of {known}"
            ));
        };
        Ok(Saved {
            name,
            command,
            json,
        })
    }
}

fn parse(bytes: &[u8]) -> Result<Value, String> {
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("it is larger than {} MiB", FILE_BYTES_MAX >> 20));
    }
    // A Windows code page spoils only characters in prose, such as the µ of a verdict.
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    if text.trim().is_empty() {
        return Err("it is empty".to_owned());
    }
    match serde_json::from_str::<Value>(&text) {
        Ok(json) if json["format"] != FORMAT => Err(format!("its \"format\" is not \"{FORMAT}\"")),
        Ok(json) if json["version"].is_number() => Ok(json),
        Ok(json) => Err(clean(&format!(
            "its \"version\" is {}, which is not a number",
            json["version"]
        ))),
        Err(error) if error.is_eof() => Err(format!("it is cut short at line {}", error.line())),
        Err(error) => Err(format!("it is not JSON ({error})")),
    }
}

/// A value as one line of plain text.
pub fn text(value: &Value) -> String {
    match value {
        Value::String(text) => clean(text),
        Value::Array(all) => all.iter().map(text).collect::<Vec<_>>().join(", "),
        // 1.0 and 1 read the same, since other programs save either.
        Value::Number(number) => number.to_string().trim_end_matches(".0").to_owned(),
        other => clean(&other.to_string()),
    }
}

/// The elements of an array. Nothing for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
