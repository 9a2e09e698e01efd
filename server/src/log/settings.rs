//! What the flags say about the log.

use std::path::PathBuf;

use clap::ValueEnum;
use serde::Deserialize;
use tracing::Level;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub level: Level,
    pub format: LogFormat,
    /// Not empty.
    pub outputs: Vec<LogOutput>,
    /// `None` disables log rotation.
    pub rotation: Option<Rotation>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            level: Level::INFO,
            format: LogFormat::Json,
            outputs: vec![LogOutput::Stderr],
            rotation: None,
        }
    }
}

/// `--log-rotation-config-json`. 0 means no limit, except for `maxsize`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// Maximum file size in megabytes; 0 means 100.
    pub maxsize: u32,
    /// Days to keep rotated files.
    pub maxage: u32,
    /// Number of rotated files to keep.
    pub maxbackups: u32,
    /// Whether to compress rotated files.
    pub compress: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    Stderr,
    Stdout,
    File(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    // One JSON object per line, with etcd's field names.
    Json,
    // Columns separated by tabs.
    Console,
}
