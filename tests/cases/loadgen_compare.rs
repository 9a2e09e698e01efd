//! `stoa-loadgen compare` on the reports of real runs, and on other files.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use testkit::node::loadgen;
use testkit::target::{Kind, Target};

#[derive(Debug)]
struct Compared {
    code: Option<i32>,
    said: String,
    json: Value,
    html: String,
}

fn compare_into(html: &str, a: &[u8], b: &[u8]) -> Compared {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a.json"), a).unwrap();
    fs::write(dir.path().join("b.json"), b).unwrap();
    let mut command = Command::new(loadgen().unwrap());
    command.args(["compare", "a.json", "b.json", "--json", "-", "--html", html]);
    let out = command.current_dir(&dir).output().unwrap();
    Compared {
        code: out.status.code(),
        said: String::from_utf8(out.stderr).unwrap(),
        json: serde_json::from_slice(&out.stdout).unwrap_or_default(),
        html: fs::read_to_string(dir.path().join(html)).unwrap_or_default(),
    }
}

fn compare(a: impl AsRef<[u8]>, b: impl AsRef<[u8]>) -> Compared {
    compare_into("out.html", a.as_ref(), b.as_ref())
}

/// A small report of `bench`, with the keys of `changes` replaced.
fn bench(changes: Value) -> String {
    let mut report = json!({
        "format": "stoa-loadgen", "version": 1, "command": "bench",
        "arguments": ["bench", "--conns", "8", "--seed", "1", "--json", "a.json"],
        "machine": { "cpus": 2, "booted": "yesterday" }, "summary": { "verdict": "p99 400 µs" },
        "operations_per_second": 1000.0, "errors": 0, "latency_us": { "p50": 100, "p99": 400 },
    });
    let Value::Object(changes) = changes else {
        panic!("not an object")
    };
    report.as_object_mut().unwrap().extend(changes);
    format!("{report:#}")
}

fn columns(rows: &Value, keys: [&str; 3]) -> Value {
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| json!(keys.map(|key| &row[key])))
        .collect()
}

#[test]
fn ratios_directions_and_differences_are_shown() {
    let b = bench(json!({
        "arguments": ["bench", "--seed=1", "--wipe", "--conns=64", "--json", "b.json"],
        "machine": { "cpus": 16, "booted": "today" }, "server": { "members": 3 },
        "operations_per_second": 2500, "latency_us": { "p50": 102, "p99": 800 },
        "server_rss_bytes": 1024,
    }));
    let out = compare(bench(json!({})), b);
    let figures = json!([
        ["errors", null, "same"],
        ["operations", 2.5, "B"],
        ["latency, p50", 1.02, "same"],
        ["latency, p99", 2.0, "A"],
        ["server memory", null, null],
    ]);
    assert_eq!(
        columns(&out.json["figures"], ["name", "ratio", "winner"]),
        figures
    );
    let differences = json!([
        ["--conns", "8", "64"],
        ["--wipe", null, "given"],
        ["cpus", "2", "16"],
        ["members", null, "3"],
    ]);
    assert_eq!(
        columns(&out.json["differences"], ["name", "a", "b"]),
        differences
    );
    for text in [out.said, out.html] {
        assert!(
            text.contains("2,500/s") && text.contains("better in 1, worse in 1"),
            "{text}"
        );
    }
}

#[test]
fn a_run_without_answers_does_not_win_on_latency() {
    let silent = json!({ "operations_per_second": 0, "latency_us": { "p99": 0, "count": 0 } });
    let out = compare(bench(json!({})), bench(silent));
    assert!(out.said.contains("better in 0, worse in 1"), "{}", out.said);
}

/// The ranking of the figure `name`, or why it has none.
fn ranking(a: Value, b: Value, name: &str) -> String {
    let out = compare(bench(a), bench(b));
    let mut figures = out.json["figures"].as_array().expect(&out.said).iter();
    let figure = figures.find(|it| it["name"] == name).unwrap();
    let said = figure["winner"].as_str().or(figure["not_ranked"].as_str());
    said.unwrap().to_owned()
}

#[test]
fn a_rate_is_ranked_only_if_its_run_supports_that() {
    let cases = json!([
        [9000, { "errors": 7 }, "errors"],
        [9000, { "complete": false }, "ended early"],
        [9000, { "server": { "skips_syncs": true } }, "skipped syncs"],
        [500, { "server": { "skips_syncs": true } }, "skipped syncs"],
        [9000, { "value_size": 1 }, "different loads"],
        [9000, { "arguments": ["bench", "--range-keys=1"] }, "different loads"],
        [9000, { "arguments": ["bench", "--range-keys=100"] }, "B"],
        [9000, { "generator": { "was_limit": true } }, "B"],
        [500, { "generator": { "was_limit": true } }, "generator was the limit"],
    ]);
    for case in cases.as_array().unwrap() {
        let mut b = case[1].clone();
        b["operations_per_second"] = case[0].clone();
        assert_eq!(ranking(json!({}), b, "operations"), case[2], "{case}");
    }
}

#[test]
fn bounds_noise_and_unsafe_disks_decide_no_ranking() {
    let search = |rate: u32, tried: u32| {
        let one = json!({ "operations_per_second": rate, "steps": [{ "rate": tried }] });
        json!({ "command": "capacity", "searches": [one] })
    };
    let nodes = |held: u32| json!({ "command": "kubernetes", "nodes_held": held });
    let sweep = |rates: [u32; 3]| {
        let point = json!({ "operations_per_second": rates[1], "rounds": { "rates": rates } });
        json!({ "command": "capacity", "sweep": [point] })
    };
    let disk = |rate: u32, gravity: &str| {
        let number = json!({ "what": "syncs", "unit": "1/s", "measured": rate, "is_limit": false });
        let disk = json!({ "etcd": { "numbers": [number] }, "findings": [{ "gravity": gravity }] });
        json!({ "command": "disk", "disks": [disk] })
    };
    let (point, syncs) = ("0% reads, 0 B, 0 clients", "etcd: syncs, 1/s");
    for (a, b, name, expected) in [
        (search(4, 4), search(8, 9), "operations", "lower bound"),
        (search(4, 5), search(8, 8), "operations", "B"),
        (nodes(100), nodes(200), "nodes held", "lower bound"),
        (sweep([1, 2, 5]), sweep([4, 6, 7]), point, "ranges overlap"),
        (sweep([1, 2, 3]), sweep([4, 6, 7]), point, "B"),
        (disk(1, "note"), disk(9, "unfit"), syncs, "may lose data"),
    ] {
        assert_eq!(ranking(a, b, name), expected);
    }
}

#[test]
fn a_doubt_covers_only_a_gap_that_it_can_explain() {
    let disk = |rate: u32, p99: u32, waited: f64, doubt: Value| {
        let number = json!({
            "what": "reads", "unit": "1/s", "measured": rate, "is_limit": false, "doubt": doubt,
        });
        let pattern = json!({
            "pattern": "wal", "block_bytes": 1, "depth": 1, "logs": 1,
            "latency_us": { "p99": p99, "mean": 100 },
        });
        let disk = json!({
            "stoa": { "numbers": [number] }, "measurements": [pattern],
            "attention": { "waited": waited },
        });
        json!({ "command": "disk", "disks": [disk] })
    };
    let busy = |rate, p99| disk(rate, p99, 0.07, json!("busy-host"));
    let brief = |rate| disk(rate, 0, 0.0, json!("few-samples"));
    let (reads, p99) = ("Stoa: reads, 1/s", "wal, 1 B, depth 1, logs 1, p99");
    for (b, name, expected) in [
        (busy(120, 0), reads, "A"),
        (busy(20_000, 0), reads, "busy host"),
        (busy(50_000, 0), reads, "B"),
        (busy(1, 800), p99, "busy host"),
        (busy(1, 9000), p99, "A"),
        (brief(120), reads, "A"),
        (brief(9000), reads, "in doubt"),
    ] {
        let a = disk(22_464, 200, 0.0, Value::Null);
        assert_eq!(ranking(a, b.clone(), name), expected, "{b}");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn a_server_that_skips_its_syncs_is_named_and_not_ranked() {
    for kind in [Kind::Stoa(1), Kind::Etcd] {
        let other = ["--unsafe-no-fsync", "--heartbeat-interval=150"];
        let [safe, unsafe_] = [&[][..], &other].map(|flags| {
            let target = Target::start(kind.clone(), flags).unwrap();
            let words =
                "bench --workload get --keys 200 --duration 200ms --warmup 0s --json - --endpoints";
            let mut command = Command::new(loadgen().unwrap());
            command.args(words.split(' ')).arg(target.endpoint());
            command.output().unwrap().stdout
        });
        let names_it = |report: &Vec<u8>| {
            let json: Value = serde_json::from_slice(report).unwrap();
            json["summary"]["verdict"]
                .to_string()
                .contains("--unsafe-no-fsync")
        };
        assert_eq!([&safe, &unsafe_].map(names_it), [false, true], "{kind:?}");
        let out = compare(safe, unsafe_);
        let differences = columns(&out.json["differences"], ["b", "section", "name"]).to_string();
        for row in [r#""true","server","skips_syncs""#, r#""150","server""#] {
            assert!(differences.contains(row), "{kind:?}: {differences}");
        }
        assert!(out.said.contains("Neither run is shown"), "{}", out.said);
    }
}

#[test]
fn a_report_saved_on_windows_reads_the_same() {
    let clean = bench(json!({}));
    let saved = format!("\u{feff}{}\r\n", clean.replace('\n', "\r\n"));
    let utf16 = |order: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(order).collect();
    let expected = compare(&clean, &clean).json;
    for file in [
        saved.clone().into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        let out = compare(&clean, file);
        assert_eq!(out.code, Some(0), "{}", out.said);
        for key in ["figures", "differences", "b"] {
            assert_eq!(out.json[key], expected[key]);
        }
    }
}

#[test]
fn other_files_are_refused_with_the_cause() {
    let good = bench(json!({}));
    let hollow = json!({ "operations_per_second": "x", "errors": [], "latency_us": 1 });
    for (file, words) in [
        (String::new(), "it is empty"),
        ("<!doctype html>".to_owned(), "not JSON"),
        ("[1]".to_owned(), "\"format\""),
        (good[..40].to_owned(), "cut short"),
        (" ".repeat(17 << 20), "larger than 16 MiB"),
        (bench(json!({ "version": 2 })), "format version 2"),
        (bench(json!({ "version": "1" })), "not a number"),
        (
            bench(json!({ "command": "disk" })),
            "of bench and b.json one of disk",
        ),
        (bench(json!({ "command": "compare" })), "report of compare"),
        (bench(hollow), "no results"),
    ] {
        let Compared { code, said, .. } = compare(&good, file);
        assert!(
            code == Some(1) && said.contains(words) && said.contains("b.json"),
            "{said}"
        );
    }
    let out = compare_into("./a.json", good.as_bytes(), good.as_bytes());
    assert_eq!(
        (out.code, out.html),
        (Some(1), good),
        "an input is not overwritten"
    );
}

#[test]
fn text_from_a_report_stays_text() {
    let text = "<script>\u{1b}[2J\u{202e}\nforged";
    let everywhere = json!({
        "arguments": ["bench", text], "machine": { text: text }, "began": text,
        "summary": { "verdict": text, "warnings": [text] },
        "latency_us_by_operation": { text: { "p99": 1 }, "put": { "p99": 1 } },
    });
    for changes in [everywhere, json!({ "command": text })] {
        let out = compare(bench(json!({})), bench(changes));
        assert!(
            out.said.contains("<script>") && !out.html.contains("<script"),
            "{out:?}"
        );
        for shown in [out.said, out.html] {
            assert!(!shown.contains(['\u{1b}', '\u{202e}']) && !shown.contains("\nforged"));
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn the_reports_of_every_command_compare() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let server = format!("--endpoints {} --keys 20", target.endpoint());
    let quick = "--trial 200ms --hold 200ms --max-rate 100 --objective p50<20s";
    let nodes = "--nodes 2 --changes 20 --duration 1s";
    for (words, figure) in [
        (
            format!("bench {server} --mix put=1,get=1 --rate 100 --duration 1s"),
            "get, p99",
        ),
        (format!("capacity {server} {quick}"), "latency, p99"),
        (
            format!("kubernetes --endpoints {} {nodes}", target.endpoint()),
            "nodes held",
        ),
        (
            "disk --dir . --duration 2s".to_owned(),
            "depth 1, logs 1, p99",
        ),
    ] {
        let mut command = Command::new(loadgen().unwrap());
        command.args(words.split(' ')).args(["--json", "-"]);
        let run = command.current_dir(target.home()).output().unwrap();
        let out = compare(&run.stdout, &run.stdout);
        let mut lines = out.said.lines();
        assert!(
            lines.any(|line| line.contains(figure) && !line.contains("one run only")),
            "{}",
            out.said
        );
    }
}

#[test]
fn whole_numbers_may_have_a_decimal_point() {
    let with = |all: Value| bench(json!({ "server_rss_bytes": all, "server_cache_bytes": 1 }));
    let figures = |all| compare(with(json!(3)), with(all)).json["figures"].take();
    assert_eq!(figures(json!(5.0)), figures(json!(5)));
}
