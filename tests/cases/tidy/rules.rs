//! The style rules, each a function from a file to its violations.

use crate::scan::{self, Line};
use std::fmt;

/// Maximum line width.
pub const COLUMNS_MAX: usize = 100;

/// Engine's modules by rank. A module uses only those of lower rank; those of rank 0 use each
/// other, too.
const RANKS: [(&str, u8); 17] = [
    ("limits", 0),
    ("ids", 0),
    ("keys", 0),
    ("level", 0),
    ("error", 0),
    ("event", 0),
    ("env", 0),
    ("memory", 0),
    ("format", 1),
    ("wal", 2),
    ("mvcc", 2),
    ("auth", 2),
    ("lease", 2),
    ("watch", 2),
    ("group", 3),
    ("request", 4),
    ("node", 5),
];

/// Modules banned in the engine. `engine/clippy.toml` bans clocks and random hashers, but clippy
/// cannot ban a whole module.
const AMBIENT: [&str; 3] = ["std::fs", "std::thread", "std::net"];

/// A violation and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// File, relative to the root.
    pub path: String,
    /// Line, from 1.
    pub line: usize,
    pub what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.what)
    }
}

/// Whether a file is test code, which may import anything and end the process.
pub fn is_test(path: &str) -> bool {
    path.starts_with("tests/") || path.contains("/tests/") || path.ends_with("/tests.rs")
}

/// Returns all violations in one Rust file.
pub fn check(path: &str, source: &str) -> Vec<Finding> {
    let lines = scan::lines(source);
    let mut found: Vec<(usize, String)> = Vec::new();
    if !source.starts_with("//!") {
        found.push((
            1,
            "begins without a //! line that tells the file's one job".to_owned(),
        ));
    }
    for (i, line) in source.lines().enumerate() {
        let columns = line.chars().count();
        if columns > COLUMNS_MAX {
            found.push((i + 1, format!("{columns} columns, at most {COLUMNS_MAX}")));
        }
    }
    leftovers(&lines, &mut found);
    if !is_test(path) {
        ends_of_process(path, &lines, &mut found);
        if let Some(inner) = path.strip_prefix("engine/src/") {
            ambient(&lines, &mut found);
            upward_imports(inner, &lines, &mut found);
        }
    }
    found.sort();
    let finding = |(line, what)| Finding {
        path: path.to_owned(),
        line,
        what,
    };
    found.into_iter().map(finding).collect()
}

fn leftovers(lines: &[Line], found: &mut Vec<(usize, String)>) {
    for (i, line) in lines.iter().enumerate() {
        for (_, word) in scan::words(&line.comment) {
            if matches!(word, "FIXME" | "XXX" | "TODO") {
                found.push((i + 1, format!("leftover {word}")));
            }
        }
    }
}

fn ends_of_process(path: &str, lines: &[Line], found: &mut Vec<(usize, String)>) {
    if path == "server/src/fatal.rs" {
        return;
    }
    for (i, line) in lines.iter().enumerate() {
        if line.code.contains("process::exit") || line.code.contains("process::abort") {
            found.push((
                i + 1,
                "ends the process outside server/src/fatal.rs".to_owned(),
            ));
        }
    }
}

fn ambient(lines: &[Line], found: &mut Vec<(usize, String)>) {
    for (i, line) in lines.iter().enumerate() {
        let code = &line.code;
        for word in AMBIENT {
            let hit = code.match_indices(word).any(|(at, _)| {
                let is_part = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
                !is_part(code[..at].chars().next_back())
                    && !is_part(code[at + word.len()..].chars().next())
            });
            if hit {
                found.push((
                    i + 1,
                    format!("{word} in engine, which takes the outside as input"),
                ));
            }
        }
    }
}

fn rank(module: &str) -> Option<u8> {
    RANKS
        .iter()
        .find(|(name, _)| *name == module)
        .map(|(_, rank)| *rank)
}

/// `inner` is the path inside `engine/src`.
fn upward_imports(inner: &str, lines: &[Line], found: &mut Vec<(usize, String)>) {
    let Some(module) = inner.strip_suffix(".rs") else {
        return;
    };
    let mut place: Vec<&str> = module.split('/').collect();
    if place.last() == Some(&"mod") {
        place.pop();
    }
    if place == ["lib"] {
        return;
    }
    let own = place[0];
    let Some(own_rank) = rank(own) else {
        found.push((
            1,
            format!("module {own} has no rank; give it one in engine/src/lib.rs"),
        ));
        return;
    };
    // Join the lines to catch multi-line imports; the line number is recovered from the offset.
    let code = lines
        .iter()
        .map(|line| line.code.as_str())
        .collect::<Vec<_>>()
        .join("\n");
    for (at, target) in imports(&code, place.len()) {
        let Some(target_rank) = rank(&target) else {
            continue;
        };
        let is_allowed =
            target == own || target_rank < own_rank || own_rank == 0 && target_rank == 0;
        if !is_allowed {
            let line = 1 + code[..at].matches('\n').count();
            let what = format!("{own} (rank {own_rank}) uses {target} (rank {target_rank})");
            found.push((line, what));
        }
    }
}

/// The modules of the crate that paths in `code` name, each with its offset. `depth` is how many
/// `super` lead to the crate's root.
fn imports(code: &str, depth: usize) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let root_by_super = "super::".repeat(depth);
    for root in ["crate::", &root_by_super] {
        for (at, _) in code.match_indices(root) {
            let before = code[..at].chars().next_back();
            let is_longer = before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':');
            if is_longer {
                continue;
            }
            let rest = &code[at + root.len()..];
            match rest.strip_prefix('{') {
                None => found.extend(scan::words(rest).next().map(|(_, w)| (at, w.to_owned()))),
                Some(group) => found.extend(heads(group).into_iter().map(|head| (at, head))),
            }
        }
    }
    found
}

/// The first word of each path in an import group, up to its closing brace.
fn heads(group: &str) -> Vec<String> {
    let mut heads = Vec::new();
    let mut depth = 0_usize;
    let mut wants_head = true;
    let mut at = 0;
    while let Some(c) = group[at..].chars().next() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => wants_head = true,
            c if wants_head && (c.is_alphabetic() || c == '_') => {
                let (_, word) = scan::words(&group[at..]).next().unwrap_or((0, "_"));
                heads.push(word.to_owned());
                wants_head = false;
                at += word.len();
                continue;
            }
            _ => {}
        }
        at += c.len_utf8();
    }
    heads
}

/// Finds machine-specific absolute paths in any text file.
pub fn machine_paths(path: &str, text: &str) -> Vec<Finding> {
    // Built at runtime, so that this file does not match.
    let roots = ["work", "root", "home", "Users"].map(|root| format!("/{root}/"));
    let mut found = Vec::new();
    for (i, line) in text.lines().enumerate() {
        for root in &roots {
            let starts_path = line.match_indices(root.as_str()).any(|(at, _)| {
                let before = line[..at].chars().next_back();
                before.is_none_or(|c| c.is_whitespace() || "\"'`=(:[,".contains(c))
            });
            if starts_path {
                let what = format!("names a path of one machine ({root}...)");
                found.push(Finding {
                    path: path.to_owned(),
                    line: i + 1,
                    what,
                });
            }
        }
    }
    found
}
