//! Golden scripts: steps with their expected responses, so that regression tests need no etcd.
//!
//! An unindented line is a step in the format of `step`. The lines below it, indented by two
//! spaces, are the expected response. `#` starts a comment.

use std::io;
use std::path::{Path, PathBuf};

use super::contest::Contest;
use super::peers::Entrant;
use super::step::Step;

pub fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts")
}

#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub comments: Vec<String>,
    pub step: Step,
    /// The expected responses, one per line.
    pub said: Vec<String>,
}

/// Parses a script, with or without expected responses.
pub fn parse(text: &str) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut comments = Vec::new();
    for line in text.lines().filter(|l| !l.trim().is_empty()) {
        if line.starts_with('#') {
            comments.push(line.to_owned());
        } else if let Some(said) = line.strip_prefix("  ") {
            let last = entries.last_mut().ok_or("an answer before any step")?;
            last.said.push(said.to_owned());
        } else {
            entries.push(Entry {
                comments: std::mem::take(&mut comments),
                step: line.parse()?,
                said: Vec::new(),
            });
        }
    }
    Ok(entries)
}

pub fn text(entries: &[Entry]) -> String {
    let mut out = String::new();
    for entry in entries {
        for comment in &entry.comments {
            out.push_str(&format!("{comment}\n"));
        }
        out.push_str(&format!("{}\n", entry.step));
        for said in &entry.said {
            out.push_str(&format!("  {said}\n"));
        }
    }
    out
}

/// Runs a script. Returns it with the first server's responses, and the differences between the
/// servers.
///
/// # Errors
/// If a server fails to start.
pub async fn play(
    entrants: &[Entrant],
    entries: &[Entry],
) -> io::Result<(Vec<Entry>, Vec<String>)> {
    let mut contest = Contest::start(entrants).await?;
    let mut played = Vec::new();
    for entry in entries {
        contest.step(&entry.step).await;
        played.push(Entry {
            said: contest.said.clone(),
            ..entry.clone()
        });
        if contest.is_over() {
            break;
        }
    }
    Ok((played, contest.differences))
}
