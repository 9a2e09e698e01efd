//! Checks that the files and protocol rules cited in documents and comments exist.

use crate::rules::Finding;
use crate::scan;

/// Folders of the repository that a cited path may begin with.
const ROOTS: [&str; 8] = [
    "engine/", "server/", "loadgen/", "tests/", "benches/", "tuning/", "docs/", ".ci/",
];

/// Folders of etcd's own sources, which comments cite, too.
const ETCD: [&str; 2] = ["server/etcdserver", "server/storage"];

/// Returns the citations in file `name` that match neither `files` nor a rule in `protocol`.
pub fn missing(name: &str, text: &str, files: &[&str], protocol: &str) -> Vec<Finding> {
    let is_rust = name.ends_with(".rs");
    let comments: Vec<String> = match is_rust {
        true => scan::lines(text)
            .into_iter()
            .map(|line| line.comment)
            .collect(),
        false => text.lines().map(str::to_owned).collect(),
    };
    let mut found = Vec::new();
    for (i, line) in comments.iter().enumerate() {
        let mut note = |what: String| {
            found.push(Finding {
                path: name.to_owned(),
                line: i + 1,
                what,
            });
        };
        for file in paths(line).chain(links(line, is_rust)) {
            if !is_there(&file, files) {
                note(format!("cites {file}, which is not there"));
            }
        }
        for rule in rules(line) {
            if !protocol.contains(&format!("**Rule {rule}:")) {
                note(format!("cites rule {rule}, which protocol.md has not"));
            }
        }
    }
    found
}

/// Names in backticks that look like files or folders of the repository.
fn paths(line: &str) -> impl Iterator<Item = String> {
    let quoted = line.split('`').skip(1).step_by(2);
    let is_plain = |text: &&str| {
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_./-".contains(c);
        !text.is_empty() && text.chars().all(plain)
    };
    let is_file =
        |text: &&str| text.ends_with(".rs") || ROOTS.iter().any(|root| text.starts_with(root));
    let is_own = |text: &&str| !ETCD.iter().any(|root| text.starts_with(root));
    quoted
        .filter(is_own)
        .filter(is_plain)
        .filter(is_file)
        .map(str::to_owned)
}

/// Documents that a link leads to.
fn links(line: &str, is_rust: bool) -> impl Iterator<Item = String> {
    let targets = line
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split([')', '#']).next());
    let own = targets
        .filter(move |target| !is_rust && target.ends_with(".md") && !target.contains("://"));
    own.map(|target| target.trim_start_matches("../").to_owned())
}

fn is_there(cited: &str, files: &[&str]) -> bool {
    let cited = cited.trim_end_matches('/');
    files.iter().any(|file| {
        let at_end = file.ends_with(cited) && (file.len() == cited.len() || before(file, cited));
        at_end || file.starts_with(&format!("{cited}/"))
    })
}

fn before(file: &str, cited: &str) -> bool {
    file[..file.len() - cited.len()].ends_with('/')
}

/// The rule numbers cited on a line that mentions protocol.md.
fn rules(line: &str) -> Vec<u32> {
    if !line.contains("protocol.md") {
        return Vec::new();
    }
    let after = line
        .match_indices("rule ")
        .map(|(at, word)| &line[at + word.len()..]);
    after
        .filter_map(|rest| {
            let digits = rest
                .find(|c: char| !c.is_ascii_digit())
                .unwrap_or(rest.len());
            rest[..digits].parse().ok()
        })
        .collect()
}
