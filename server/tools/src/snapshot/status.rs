//! `stoa snapshot status`: summarizes a snapshot file in the format of `etcdutl snapshot status`.

use std::path::Path;

use clap::ValueEnum;
use engine::format::kv_wire::KvFields;
use engine::mvcc::index::KeyMap;
use server::fatal::Exit;
use server::snapshot::etcd;
use server::snapshot::file::{Progress, SnapshotFile};

const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Status {
    /// CRC-32C of names, keys and values of all buckets.
    hash: u32,
    revision: i64,
    /// Number of live keys.
    keys: usize,
    bytes: u64,
    /// etcd's storage version; empty before 3.6.
    version: String,
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Form {
    /// Comma-separated values.
    Simple,
    /// One named field per line.
    Fields,
    /// One JSON object.
    Json,
    /// A human-readable table.
    Table,
}

pub fn run(path: &Path, form: Form) -> Result<String, Exit> {
    let file = SnapshotFile::open(path, false, false)?;
    let progress = Progress::new("reading", file.bytes());
    let mut status = Status {
        bytes: file.bytes(),
        ..Status::default()
    };
    if let Some(version) = file.value(etcd::META, etcd::STORAGE_VERSION)? {
        status.version = String::from_utf8_lossy(&version).into_owned();
    }
    let mut alive = KeyMap::default();
    for (name, bucket) in file.buckets()? {
        status.hash = crc32c::crc32c_append(status.hash, &name);
        let mut pairs = file.pairs(&bucket)?;
        while let Some((key, value)) = pairs.next()? {
            status.hash = crc32c::crc32c_append(status.hash, key);
            status.hash = crc32c::crc32c_append(status.hash, value);
            let bytes = key.len() + value.len();
            if name == etcd::KEY {
                let bad =
                    |what: &str| file.bad(&format!("invalid {what} at key {}", key.escape_ascii()));
                let revision = etcd::read_revision(key);
                let (revision, is_delete) = revision.ok_or_else(|| bad("revision"))?;
                let fields = KvFields::read(value).ok_or_else(|| bad("record"))?;
                status.revision = revision.main;
                if is_delete {
                    alive.remove(fields.key);
                } else {
                    alive.insert(fields.key, ());
                }
            }
            progress.add(bytes);
        }
    }
    status.keys = alive.len();
    Ok(status.text(form))
}

impl Status {
    fn text(&self, form: Form) -> String {
        let Self {
            hash,
            revision,
            keys,
            bytes,
            version,
        } = self;
        let size = human(*bytes);
        match form {
            Form::Simple => format!("{hash:x}, {revision}, {keys}, {size}, {version}\n"),
            Form::Fields => format!(
                "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\
                 \"Size\" : {bytes}\n\"Version\" : {version}\n"
            ),
            Form::Json => {
                let json = serde_json::json!({
                    "hash": hash,
                    "revision": revision,
                    "totalKey": keys,
                    "totalSize": bytes,
                    "version": version,
                });
                format!("{json}\n")
            }
            Form::Table => table(&[
                ("HASH", &format!("{hash:x}")),
                ("REVISION", &revision.to_string()),
                ("TOTAL KEYS", &keys.to_string()),
                ("TOTAL SIZE", &size),
                ("VERSION", version),
            ]),
        }
    }
}

/// Renders a one-row table with centered headers and right-aligned cells.
fn table(columns: &[(&str, &str)]) -> String {
    let mut lines = ["┌", "│", "├", "│", "└"].map(str::to_owned);
    for (number, (head, cell)) in columns.iter().enumerate() {
        let width = head.chars().count().max(cell.chars().count());
        let rule = "─".repeat(width + 2);
        let (head, cell) = (format!(" {head:^width$} "), format!(" {cell:>width$} "));
        let ends = match number + 1 == columns.len() {
            true => ["┐\n", "│\n", "┤\n", "│\n", "┘\n"],
            false => ["┬", "│", "┼", "│", "┴"],
        };
        for (at, part) in [&rule, &head, &rule, &cell, &rule].into_iter().enumerate() {
            lines[at] += part;
            lines[at] += ends[at];
        }
    }
    lines.concat()
}

/// A size as etcd's tools write it: powers of 1000, one decimal below 10.
pub fn human(bytes: u64) -> String {
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let mut unit = 0;
    let mut scale = 1u64;
    while unit + 1 < UNITS.len() && bytes / scale >= 1000 {
        unit += 1;
        scale *= 1000;
    }
    let value = (bytes as f64 / scale as f64 * 10.0 + 0.5).floor() / 10.0;
    let decimals = usize::from(value < 10.0);
    format!("{value:.decimals$} {}", UNITS[unit])
}

#[cfg(test)]
mod tests;
