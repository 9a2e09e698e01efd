//! Logging with etcd's field names, written by a dedicated thread. `main.rs` installs the
//! subscriber; all other code uses the `tracing` macros.
//!
//! A slow terminal or a full pipe must not block an executor, so lines go through a bounded queue.
//! When it is full, lines are dropped and counted.
//!
//! `debug!` is compiled out. A line of the debug level is `info!(target: "debug", ..)`.
//!
//! With etcd's fields and truncation, `tracing-subscriber` would save only 40 lines.
//! `tracing-appender` 0.2 cannot rotate by size, and blocks an exit on a stuck stdout.
//! `file-rotate` 0.8 names files unlike etcd, and compresses on the writing thread. Both of those
//! crates panic if they cannot start.

mod line;
mod rotation;
pub mod settings;
pub(crate) mod throttle;
mod writer;

use std::fmt::Debug;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

use crate::log::settings::{LogConfig, LogFormat};
use writer::Writer;

/// The exit code of a removed member, which is the only exit that is logged as `fatal`.
pub const MEMBER_REMOVED_CODE: u8 = 24;

/// The message logged once the server is up. etcd's tests and many scripts wait for this text.
pub const READY: &str = "ready to serve client requests";

const DEBUG_TARGET: &str = "debug";

static WRITER: OnceLock<Writer> = OnceLock::new();

/// Opens the outputs and installs the global `tracing` subscriber. Fails if called twice.
pub fn install(config: &LogConfig) -> Result<(), String> {
    let writer = Writer::start(&config.outputs, config.rotation)?;
    let subscriber = Log {
        level: config.level,
        format: config.format,
        writer: writer.clone(),
    };
    let twice = || "logging is already initialized".to_owned();
    WRITER.set(writer).map_err(|_| twice())?;
    tracing::subscriber::set_global_default(subscriber).map_err(|_| twice())
}

/// Waits up to `most` for all queued lines to be written.
pub fn flush(most: Duration) {
    if let Some(writer) = WRITER.get() {
        writer.flush(most);
    }
}

pub fn dropped_lines() -> u64 {
    WRITER.get().map_or(0, Writer::dropped)
}

/// The `tracing` subscriber. Spans are ignored because no format uses them.
#[derive(Debug)]
struct Log {
    level: Level,
    format: LogFormat,
    writer: Writer,
}

impl Log {
    /// Dependencies are filtered one level more strictly, since operators cannot act on most of
    /// their messages. openraft reports every lost message as an error, and the engine logs what
    /// matters, so its warnings and errors show only at the debug level.
    fn wants(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            return false;
        }
        let ours = ["server", "engine", "stoa", "tools", "tuning", DEBUG_TARGET];
        let root = metadata.target().split("::").next().unwrap_or_default();
        if root.starts_with("openraft") {
            return self.level >= Level::DEBUG && *metadata.level() <= Level::WARN;
        }
        match ours.contains(&root) || self.level == Level::ERROR {
            true => level_of(metadata) <= self.level,
            false => *metadata.level() < self.level,
        }
    }
}

fn level_of(metadata: &Metadata<'_>) -> Level {
    match metadata.target() {
        DEBUG_TARGET => Level::DEBUG,
        _ => *metadata.level(),
    }
}

impl Subscriber for Log {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        match self.wants(metadata) {
            true => Interest::always(),
            false => Interest::never(),
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.wants(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level.into())
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        // Never called, since all spans are disabled.
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let head = line::Head {
            level: level_of(metadata),
            time: SystemTime::now(),
            file: metadata.file().unwrap_or_default(),
            line: metadata.line().unwrap_or_default(),
        };
        let fields = line::Fields::of(event);
        self.writer.write(match self.format {
            LogFormat::Json => line::json(&head, &fields),
            LogFormat::Console => line::console(&head, &fields),
        });
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[cfg(test)]
mod tests;
