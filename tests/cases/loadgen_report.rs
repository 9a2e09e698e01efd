//! Renders `stoa-loadgen`'s HTML report with synthetic data in headless Chromium at phone and
//! desktop widths. An injected script checks the layout; screenshots are kept for inspection.
#![allow(clippy::unwrap_used)]

pub mod browser;
mod sample;

use std::process::Command;

use browser::{Browser, Scheme};
use testkit::node::loadgen;
use testkit::target::{Kind, Target, disk_dir};

/// Widths in pixels: a phone, the narrowest window with large plots, and a desktop.
const WIDTHS: [u32; 3] = [375, 841, 1280];

#[test]
#[ignore = "tests/run release, with its programs"]
fn a_report_is_readable_on_a_phone_and_on_a_desktop() {
    let browser = Browser::find();
    let html = sample::report().html(&sample::run()).unwrap();
    for width in WIDTHS {
        // Take screenshots first, so that they exist if the layout check fails.
        for scheme in [Scheme::Light, Scheme::Dark] {
            browser.picture("report", &html, width, scheme);
        }
        let found = browser.measure("report", &html, width);
        assert_eq!(found, Vec::<String>::new(), "at {width} px");
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn long_names_and_extreme_values_break_no_report() {
    let browser = Browser::find();
    let html = sample::extreme().html(&sample::run()).unwrap();
    for width in WIDTHS {
        browser.picture("extreme", &html, width, Scheme::Light);
        let found = browser.measure("extreme", &html, width);
        assert_eq!(found, Vec::<String>::new(), "at {width} px");
    }
}

/// The report of a real run, with two directories to get side-by-side comparisons.
#[test]
#[ignore = "tests/run release, with its programs"]
fn a_report_of_real_disks_is_readable_on_a_phone_and_on_a_desktop() {
    let browser = Browser::find();
    let out = tempfile::tempdir_in(disk_dir()).unwrap();
    let html = out.path().join("disk.html");
    let mut command = Command::new(loadgen().unwrap());
    command
        .args(["disk", "--duration", "2s", "--html"])
        .arg(&html);
    for _ in 0..2 {
        command.arg("--dir").arg(out.path());
    }
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    // Any verdict is fine on a busy machine, and so is none.
    let is_judged = matches!(output.status.code(), Some(0 | 3 | 5));
    assert!(is_judged, "{}: {said}", output.status);
    let html = std::fs::read_to_string(html).unwrap();
    assert_eq!(html.matches("<p class=\"verdict ").count(), 2);
    for width in WIDTHS {
        browser.picture("disk", &html, width, Scheme::Light);
        let found = browser.measure("disk", &html, width);
        assert_eq!(found, Vec::<String>::new(), "at {width} px");
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn a_plan_and_a_comparison_are_readable_on_a_phone_and_on_a_desktop() {
    let (browser, target) = (Browser::find(), Target::start(Kind::Stoa(1), &[]).unwrap());
    let quick = "--keys 500 --trial 200ms --hold 200ms --max-rate 400 --objective p50<20s";
    let plan = format!(
        "capacity {quick} --json a.json --endpoints {}",
        target.endpoint()
    );
    let sweep = plan.replace(quick, "--sweep --keys 9 --trial 1s --rounds 1 --clients 1");
    for (words, shown) in [
        (plan.as_str(), " at 400/s</title>"),
        ("compare a.json a.json", "B / A"),
        (sweep.as_str(), "--heat: var"),
        ("compare a.json a.json", "--heat: var"),
    ] {
        let mut command = Command::new(loadgen().unwrap());
        command.args(words.split(' ')).args(["--html", "out.html"]);
        testkit::process::done(command.current_dir(target.home())).unwrap();
        let html = std::fs::read_to_string(target.home().join("out.html")).unwrap();
        assert!(html.contains(shown), "{html}");
        for width in [WIDTHS[0], WIDTHS[2]] {
            assert_eq!(
                browser.measure("plan", &html, width),
                [""; 0],
                "{words} at {width} px"
            );
        }
    }
}

/// Validates the layout script against deliberately broken pages.
#[test]
#[ignore = "tests/run release, with its programs"]
fn layout_check_detects_broken_pages() {
    let browser = Browser::find();
    let html = sample::report().html(&sample::run()).unwrap();
    let broken = |from: &str, to: &str| {
        assert!(html.contains(from), "{from}");
        browser.measure("broken", &html.replace(from, to), 375)
    };
    let sees = |found: Vec<String>, word: &str| {
        assert!(
            found.iter().any(|line| line.contains(word)),
            "{word}: {found:?}"
        );
    };
    let text = "text-anchor=\"end\">percentile<";
    sees(
        broken(text, "text-anchor=\"start\">percentile<"),
        "outside its plot",
    );
    sees(
        broken(".scroll { overflow-x: auto;", ".scroll {"),
        "wider than the screen",
    );
    sees(
        broken(
            "svg text { font",
            "svg text { stroke-width: 0; } svg .tick { transform: \
        translateX(30px) scale(1.6); } svg text { font",
        ),
        "overlaps",
    );
    sees(
        broken(".narrow { display: block; }", ".narrow { display: none; }"),
        "shows no plot",
    );
    let twice = ".wide { display: none; }";
    sees(broken(twice, ""), "too small");
}

#[test]
#[ignore = "tests/run system"]
fn a_page_rates_only_an_objective_and_its_command_can_be_pasted() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let words = "bench --workload put --duration 0m0.5s --warmup 0s --clients 1 --endpoints";
    let page = |more: &[&str]| {
        let mut command = Command::new(loadgen().unwrap());
        command.args(words.split(' ')).arg(target.endpoint());
        command.args(["--html", "my page"]).args(more);
        command.current_dir(target.home()).output().unwrap();
        let html = std::fs::read_to_string(target.home().join("my page")).unwrap();
        html.replace("&#39;", "'").replace("&#60;", "<")
    };
    let quoted = "--html 'my page' --objective 'p99<5s'</pre>";
    let is_quoted = page(&["--objective", "p99<5s"]).contains(quoted);
    assert_eq!((is_quoted, page(&[]).contains("Good:")), (true, false));
}
