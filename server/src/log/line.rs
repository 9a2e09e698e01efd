//! Formats an event as one line: JSON with etcd's field names and order (`level`, `ts`, `caller`,
//! `msg`, then the rest), or human-readable columns. Does no I/O.

use std::fmt::{Debug, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use tracing::field::{Field, Visit};
use tracing::{Event, Level};

use super::MEMBER_REMOVED_CODE;

/// Lines are truncated to about this size, since a logged key or value can be arbitrarily large.
pub const LINE_BYTES_MAX: usize = 8 << 10;

/// The field that identifies the fatal exit event.
const EXIT_CODE: &str = "exit_code";

#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    pub level: Level,
    pub time: SystemTime,
    /// Source file as the compiler names it.
    pub file: &'a str,
    pub line: u32,
}

impl Head<'_> {
    fn level(&self) -> String {
        self.level.as_str().to_ascii_lowercase()
    }
}

/// Message and fields of an event, in the order they were given.
#[derive(Debug, Default)]
pub struct Fields {
    message: String,
    others: Vec<(&'static str, Value)>,
}

#[derive(Debug)]
enum Value {
    Text(String),
    /// A number or a bool, as JSON writes it.
    Bare(String),
}

impl Fields {
    pub fn of(event: &Event<'_>) -> Self {
        let mut fields = Self::default();
        event.record(&mut fields);
        fields
    }

    /// Only the exit of a removed member is logged as `fatal`. Bitnami's start script deletes the
    /// data directory when it sees that level.
    fn level(&self, head: &Head<'_>) -> String {
        let is_removal = |(name, value): &(&str, Value)| {
            let removed = || MEMBER_REMOVED_CODE.to_string();
            *name == EXIT_CODE && matches!(value, Value::Bare(code) if *code == removed())
        };
        match self.others.iter().any(is_removal) {
            true => "fatal".to_owned(),
            false => head.level(),
        }
    }

    fn add(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::Text(text) | Value::Bare(text)) => self.message = text,
            (name, value) => self.others.push((name, value)),
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let mut text = Bounded::default();
        // On an error, including truncation, keep the partial output.
        let _ = write!(text, "{value:?}");
        self.add(field, Value::Text(text.0));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let mut text = Bounded::default();
        let _ = text.write_str(value);
        self.add(field, Value::Text(text.0));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, Value::Bare(value.to_string()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, Value::Bare(value.to_string()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, Value::Bare(value.to_string()));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        match value.is_finite() {
            true => self.add(field, Value::Bare(value.to_string())),
            false => self.add(field, Value::Text(value.to_string())),
        }
    }
}

impl Fields {
    /// Appends all fields except the message as JSON object members. Fields beyond
    /// [`LINE_BYTES_MAX`] are replaced by a `cut` marker.
    fn put_others(&self, line: &mut String, first: &str, comma: &str, colon: &str) {
        let mut separator = first;
        for (name, value) in &self.others {
            let value = match value {
                Value::Text(text) => quoted(text),
                Value::Bare(text) => text.clone(),
            };
            if line.len() + name.len() + value.len() > LINE_BYTES_MAX {
                let _ = write!(line, "{separator}\"cut\"{colon}true");
                return;
            }
            // zap's names have dashes where Rust's have underscores.
            let name = quoted(&name.replace('_', "-"));
            let _ = write!(line, "{separator}{name}{colon}{value}");
            separator = comma;
        }
    }
}

pub fn json(head: &Head<'_>, fields: &Fields) -> Vec<u8> {
    let (level, time) = (fields.level(head), time(head.time));
    let mut line = format!("{{\"level\":\"{level}\",\"ts\":\"{time}\"");
    let _ = write!(line, ",\"caller\":{}", quoted(&caller(head)));
    let _ = write!(line, ",\"msg\":{}", quoted(&fields.message));
    fields.put_others(&mut line, ",", ",", ":");
    line.push_str("}\n");
    line.into_bytes()
}

/// The line in columns, with its newline: time, level, caller, message, fields as JSON.
pub fn console(head: &Head<'_>, fields: &Fields) -> Vec<u8> {
    let message = fields.message.replace(['\n', '\r'], " ");
    let (level, time, caller) = (fields.level(head), time(head.time), caller(head));
    let mut line = format!("{time}\t{level}\t{caller}\t{message}");
    fields.put_others(&mut line, "\t{", ", ", ": ");
    if !fields.others.is_empty() {
        line.push('}');
    }
    line.push('\n');
    line.into_bytes()
}

/// UTC with milliseconds, as in etcd: `2026-11-22T08:00:00.123Z`. Clamped to the Unix epoch.
pub fn time(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(at.max(UNIX_EPOCH)).to_string()
}

/// The last directory and the file, as zap shortens it.
fn caller(head: &Head<'_>) -> String {
    let start = head
        .file
        .rmatch_indices('/')
        .nth(1)
        .map_or(0, |(at, _)| at + 1);
    format!("{}:{}", &head.file[start..], head.line)
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// A string truncated with `...` at half the line limit, so that one field cannot fill a line.
#[derive(Default)]
struct Bounded(String);

impl Write for Bounded {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let room = (LINE_BYTES_MAX / 2).saturating_sub(self.0.len());
        if text.len() <= room {
            self.0.push_str(text);
            return Ok(());
        }
        self.0.push_str(&text[..text.floor_char_boundary(room)]);
        self.0.push_str("...");
        Err(std::fmt::Error)
    }
}

#[cfg(test)]
mod tests;
