//! Runs the h2spec HTTP/2 conformance suite, found via `STOA_H2SPEC`, `tests/peer/build` or the
//! PATH.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::process::Command;

use testkit::peer;
use testkit::target::{Kind, Target};

/// Expected failures. Each needs a justification.
const EXPECTED: [(&str, &str); 0] = [];

/// Minimum number of cases, so that an empty run does not pass.
const CASES_MIN: usize = 140;

fn h2spec() -> PathBuf {
    if let Some(path) = std::env::var_os("STOA_H2SPEC") {
        return path.into();
    }
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let all = peer::built()
        .into_iter()
        .chain(std::env::split_paths(&dirs));
    all.map(|dir| dir.join("h2spec"))
        .find(|path| path.is_file())
        .expect("h2spec not found: run tests/peer/build")
}

/// An attribute's value in a line of XML.
fn attribute(line: &str, name: &str) -> Option<String> {
    let start = line.find(&format!(" {name}=\""))? + name.len() + 3;
    let value = line.get(start..)?.split('"').next()?;
    Some(
        value
            .replace("&lt;", "<")
            .replace("&gt;", ">")
            .replace("&amp;", "&"),
    )
}

/// The cases of a JUnit report, and whether each failed.
fn cases(report: &str) -> Vec<((String, String), bool)> {
    let mut all = Vec::new();
    for line in report.lines().map(str::trim_start) {
        if line.starts_with("<testcase ") {
            let names = attribute(line, "package").zip(attribute(line, "classname"));
            all.push((names.unwrap(), false));
        }
        if line.contains("<error>") || line.contains("<failure>") {
            all.last_mut().unwrap().1 = true;
        }
    }
    all
}

#[test]
#[ignore = "tests/run compat"]
fn h2spec_passes() {
    let h2spec = h2spec();
    // One case opens one more stream than the advertised limit.
    let few = ["--max-concurrent-streams", "100"];
    let target = Target::start(Kind::Stoa(1), &few).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let report = dir.path().join("report.xml");
    let port = target.addr().port().to_string();
    let out = Command::new(h2spec)
        .args(["--host", "127.0.0.1", "--port", &port, "--timeout", "2"])
        .arg("--junit-report")
        .arg(&report)
        .output()
        .unwrap();
    let report = std::fs::read_to_string(&report).unwrap_or_default();
    let cases = cases(&report);
    let said = String::from_utf8_lossy(&out.stdout);
    assert!(cases.len() >= CASES_MIN, "{} cases\n{said}", cases.len());
    let failed = cases.iter().filter(|(_, failed)| *failed);
    let failed: Vec<_> = failed
        .map(|((package, name), _)| (package.as_str(), name.as_str()))
        .collect();
    assert_eq!(failed, EXPECTED, "\n{said}");
}
