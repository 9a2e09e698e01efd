//! Tests of the terminal, JSON and HTML output.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use hdrhistogram::Histogram;
use serde_json::json;

use super::run::without_secrets;
use super::{Outputs, Part, Plot, Report, Run, Table, Tone};
use crate::machine::Machine;

const EVIL: &str = "/mnt/<script>alert(\"1\")</script>&'";

fn run() -> Run {
    Run {
        program: "stoa-loadgen",
        began: UNIX_EPOCH + Duration::from_secs(1_700_000_000),
        seconds: 61.5,
        arguments: vec!["disk".into(), "--dir".into(), EVIL.into()],
        machine: Machine::read(),
    }
}

fn strings(cells: &[&str]) -> Vec<String> {
    cells.iter().map(|cell| (*cell).to_owned()).collect()
}

fn evil_everywhere() -> Report {
    let mut histogram = Histogram::new(3).unwrap();
    histogram.record(1_000_000).unwrap();
    let title = || EVIL.to_owned();
    let points = vec![(0.0, 1.0), (1.0, 2.0)];
    Report {
        command: "disk",
        title: title(),
        verdict: Some((Tone::Bad, title())),
        facts: vec![(title(), title())],
        parts: vec![
            Part::Warning(title()),
            Part::Heading(title()),
            Part::Text(title()),
            Part::Table(Table {
                title: title(),
                columns: vec![title()],
                rows: vec![vec![title()]],
                ..Table::default()
            }),
            Part::Plot(Plot::Percentiles {
                title: title(),
                series: vec![(title(), histogram)],
            }),
            Part::Plot(Plot::Timeline {
                title: title(),
                label: title(),
                log: false,
                series: vec![(title(), points)],
                marks: vec![(0.2, 0.3, title())],
            }),
            Part::Plot(Plot::Bars {
                title: title(),
                label: title(),
                groups: vec![(title(), vec![(title(), 1.0)])],
            }),
        ],
        json: json!({"disks": []}),
    }
}

#[test]
fn html_escapes_all_names() {
    let html = evil_everywhere().html(&run()).unwrap();
    assert!(!html.contains("<script"), "a name became a script");
    assert!(!html.contains("\"1\""), "a name ended an attribute");
    // The name must be escaped exactly once, so that it displays unchanged.
    assert!(html.contains("&lt;script&gt;") || html.contains("&#60;script&#62;"));
    assert!(!html.contains("&amp;lt;") && !html.contains("&#38;#60;"));
}

#[test]
fn html_has_no_external_resources() {
    let html = evil_everywhere().html(&run()).unwrap();
    for word in [
        "http:", "https:", "//cdn", "src=", "@import", "url(", "<link",
    ] {
        assert!(!html.contains(word), "{word}");
    }
}

#[test]
fn text_output_has_no_control_characters() {
    let mut report = evil_everywhere();
    report.title = "/mnt/\u{1b}[2J\r".to_owned();
    report.facts = vec![("Dir".to_owned(), "a\u{1b}]0;x\u{7}".to_owned())];
    let text = report.text(&run(), false);
    let is_command = |c: char| c.is_control() && c != '\n';
    assert!(!text.contains(is_command), "{text:?}");
}

#[test]
fn text_aligns_numbers_and_ends_with_verdict() {
    let report = Report {
        title: "Disk /a".to_owned(),
        verdict: Some((Tone::Good, "fit for a large cluster".to_owned())),
        parts: vec![Part::Table(Table {
            title: "Syncs".to_owned(),
            columns: strings(&["pattern", "a second", "where"]),
            rows: vec![
                strings(&["wal", "45,600/s", "here"]),
                strings(&["overwrite-fdatasync", "812/s"]),
            ],
            ..Table::default()
        })],
        ..Report::default()
    };
    let text = report.text(&run(), false);
    let expected = "Disk /a\n2023-11-14T22:13:20Z, took 61.5 s\n\nSyncs\n\
        pattern              a second  where\n\
        wal                  45,600/s  here\n\
        overwrite-fdatasync     812/s\n\
        \nverdict: fit for a large cluster\n";
    assert_eq!(text, expected);
    assert!(report.text(&run(), true).contains("\u{1b}[32m"));
}

#[test]
fn the_deciding_figures_come_before_the_settings() {
    let report = Report {
        facts: super::facts([("settings", String::new())]),
        parts: vec![
            Part::Text("deciding".into()),
            Part::Heading("others".into()),
            Part::Text("".into()),
        ],
        ..Report::default()
    };
    for page in [report.text(&run(), false), report.html(&run()).unwrap()] {
        assert!(
            ["deciding", "settings", "others"]
                .map(|it| page.rfind(it).unwrap())
                .is_sorted()
        );
    }
}

#[test]
fn long_text_is_wrapped() {
    let report = Report {
        parts: vec![Part::Warning("word ".repeat(60))],
        ..Report::default()
    };
    let text = report.text(&run(), false);
    assert!(text.contains("warning: word"));
    assert!(text.lines().all(|line| line.len() <= 96), "{text}");
    assert_eq!(text.matches("word").count(), 60);
}

#[test]
fn json_includes_run_metadata() {
    let value: serde_json::Value =
        serde_json::from_str(&evil_everywhere().json(&run()).unwrap()).unwrap();
    assert_eq!(value["format"], "stoa-loadgen");
    assert_eq!(value["version"], 1);
    assert_eq!(value["command"], "disk");
    assert_eq!(value["program"]["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(value["began"], "2023-11-14T22:13:20Z");
    assert_eq!(value["seconds"], 61.5);
    assert_eq!(value["arguments"], json!(["disk", "--dir", EVIL]));
    assert!(value["machine"]["kernel"].is_string());
    assert_eq!(value["summary"]["tone"], "bad");
    assert_eq!(value["summary"]["warnings"], json!([EVIL]));
    // The command's keys are flattened into the envelope.
    assert_eq!(value["disks"], json!([]));
}

#[test]
fn passwords_are_redacted() {
    let line = [
        "bench",
        "--user",
        "root:geheim",
        "--password=geheim",
        "--endpoints",
        "http://root:geheim@127.0.0.1:2379,https://h:1",
        "--clients",
        "8",
    ];
    let password = ["--password", "se:cret"].iter().map(Into::into);
    assert_eq!(without_secrets(password), ["--password", "***"]);
    let shown = without_secrets(line.iter().map(Into::into));
    assert_eq!(
        shown.join(" "),
        "bench --user root:*** --password=*** --endpoints \
         http://***@127.0.0.1:2379,https://h:1 --clients 8"
    );
}

#[test]
fn unwritable_output_does_not_block_others() {
    let dir = tempfile::tempdir().unwrap();
    let outputs = Outputs {
        json: Some(dir.path().join("missing/report.json")),
        html: Some(dir.path().join("report.html")),
        with_hostname: false,
    };
    let early = outputs.check().unwrap_err().to_string();
    assert!(early.contains("missing/report.json"), "{early}");
    let late = Report::default().publish(&outputs).unwrap_err().to_string();
    assert!(late.contains("missing/report.json"), "{late}");
    let html = std::fs::read_to_string(dir.path().join("report.html")).unwrap();
    assert!(html.ends_with("</html>\n") || html.ends_with("</html>"));
}

#[test]
fn output_check_has_no_side_effects() {
    let dir = tempfile::tempdir().unwrap();
    let (json, html) = (dir.path().join("a.json"), dir.path().join("b.html"));
    std::fs::write(&json, "old").unwrap();
    let outputs = Outputs {
        json: Some(json.clone()),
        html: Some(html.clone()),
        with_hostname: false,
    };
    outputs.check().unwrap();
    assert_eq!(std::fs::read_to_string(json).unwrap(), "old");
    assert!(!html.exists());
    let standard = Outputs {
        html: Some(PathBuf::from("-")),
        ..Outputs::default()
    };
    assert!(standard.check().is_err());
}
