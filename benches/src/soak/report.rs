//! Shows a day: as Markdown for the terminal, as a page with charts, and as JSON.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use loadgen::report::{self, Part, Plot, Report, Run, Table, Tone, check_file};
use serde::Serialize;

use super::level::FIGURES;
use super::record::{
    Call, Day, Episode, List, MEMBERS, PlayedSecond, Series, Usage, median, member_name,
};
use super::verdict::{Line, Miss};
use crate::{Failure, markdown};

type Curve = (String, Vec<(f64, f64)>);

/// A check of the whole day.
#[derive(Serialize)]
pub struct Check {
    name: &'static str,
    failure: Option<String>,
}

impl Check {
    pub fn new(name: &'static str, result: Result<(), Failure>) -> Self {
        let failure = result.err().map(|why| why.to_string());
        Self { name, failure }
    }
}

#[derive(Serialize)]
pub struct Findings {
    pub title: String,
    /// The release of etcd that the server is, or stands for.
    pub version: String,
    pub lines: Vec<Line>,
    pub checks: Vec<Check>,
    pub peaks: Vec<[u64; 3]>,
    pub day: Day,
}

/// Checks before the day that its report can be written.
pub fn check_files(html: &Path) -> Result<(), Failure> {
    if html == json_path(html) {
        return Err("--report names the HTML page, so it cannot end in .json".into());
    }
    check_file(html)?;
    Ok(check_file(&json_path(html))?)
}

fn json_path(html: &Path) -> PathBuf {
    html.with_extension("json")
}

impl Findings {
    /// Why the day has failed, if it has.
    pub fn failure(&self) -> Option<String> {
        let failed = self.checks.iter().filter_map(|it| it.failure.clone());
        let all = Vec::from_iter(self.missed().into_iter().chain(failed));
        (!all.is_empty()).then(|| all.join("\n"))
    }

    fn missed(&self) -> Option<String> {
        let missed = self.lines.iter().filter(|it| !it.misses.is_empty()).count();
        let all = self.lines.len();
        (missed > 0)
            .then(|| format!("{missed} of {all} disturbances missed a rule of the return to calm"))
    }

    pub fn markdown(&self) -> String {
        let tables = [self.verdicts(), self.checks(), self.peaks()];
        tables.iter().map(markdown::table).collect()
    }

    pub fn write(&self, html: &Path) -> io::Result<()> {
        std::fs::write(json_path(html), serde_json::to_vec(self)?)?;
        let verdict = match self.failure() {
            Some(why) => (Tone::Bad, why.lines().next().unwrap_or_default().to_owned()),
            None => (
                Tone::Good,
                "the members returned to calm after every disturbance".to_owned(),
            ),
        };
        let mut parts = Vec::from([self.verdicts(), self.checks()].map(Part::Table));
        parts.push(Part::Heading("By the second".to_owned()));
        parts.extend(charts(&self.day));
        parts.push(Part::Heading("In the calms".to_owned()));
        parts.extend([lists(&self.day), self.peaks()].map(Part::Table));
        let page = Report {
            command: "soak",
            title: self.title.clone(),
            verdict: Some(verdict),
            facts: report::facts([("version of etcd's API", self.version.clone())]),
            parts,
            ..Report::default()
        };
        let run = Run {
            program: "benches",
            ..Run::now(false)
        };
        std::fs::write(html, page.html(&run)?)
    }

    fn verdicts(&self) -> Table {
        let row = |line: &Line| {
            let (one, span) = (&line.disturbance, &line.disturbance.span);
            let list = |misses: &[Miss]| {
                let all = misses
                    .iter()
                    .map(|it| format!("{:?}: {}", it.rule, it.text));
                Vec::from_iter(all).join(". ")
            };
            [
                format!("{:.1} to {:.1}", span.start, span.end),
                match one.moved_bytes / 1_000_000 {
                    0 => one.kind.name().to_owned(),
                    mb => format!("{} ({mb} MB)", one.kind.name()),
                },
                one.member.map_or("all".to_owned(), member_name),
                Vec::from_iter(line.beside.iter().map(|it| it.name())).join(", "),
                match line.misses.is_empty() {
                    true => "calm".to_owned(),
                    false => list(&line.misses),
                },
                list(&line.remarks),
            ]
        };
        let columns = [
            "seconds",
            "disturbance",
            "of",
            "beside",
            "verdict",
            "remarks",
        ];
        Table::new("The return to calm", columns, self.lines.iter().map(row))
    }

    fn checks(&self) -> Table {
        let row = |check: &Check| {
            let why = check
                .failure
                .as_ref()
                .map(|it| it.lines().next().unwrap_or_default());
            let verdict = why.map_or("yes".to_owned(), |why| format!("no: {why}"));
            [check.name.to_owned(), verdict]
        };
        Table::new(
            "The whole day",
            ["check", "holds"],
            self.checks.iter().map(row),
        )
    }

    fn peaks(&self) -> Table {
        let rows = self.peaks.iter().zip(1..);
        let rows = rows
            .map(|(peak, period)| Vec::from_iter([period].iter().chain(peak).map(u64::to_string)));
        let columns = ["period"].into_iter().chain(FIGURES);
        Table::new("The peaks of all members together", columns, rows)
    }
}

fn lists(day: &Day) -> Table {
    let cell = |list: &List| match list.error {
        Some(_) => "failed".to_owned(),
        None => format!("{} in {:.1} s", list.read_bytes / 1_000_000, list.seconds),
    };
    let row = |episode: &Episode| {
        let names = Vec::from_iter(episode.disturbances.iter().map(|it| it.kind.name()));
        let cells = episode.lists_after.iter().map(|lists| {
            let both = [&lists.first].into_iter().chain(&lists.second);
            Vec::from_iter(both.map(cell)).join(", then ")
        });
        let first = [format!("{:.0}", episode.after.end), names.join(", ")];
        Vec::from_iter(first.into_iter().chain(cells))
    };
    let first = ["second", "after"].map(str::to_owned);
    let columns = first.into_iter().chain((0..MEMBERS).map(member_name));
    let title = "MB that a list of all pods read from the device";
    Table::new(title, columns, day.episodes.iter().map(row))
}

fn charts(day: &Day) -> Vec<Part> {
    let disturbances = day.episodes.iter().flat_map(|it| &it.disturbances);
    let marks = disturbances.map(|it| (it.span.start, it.span.end, it.kind.name().to_owned()));
    let deaths = day.deaths.iter().map(|it| (it.at, it.at, it.what.clone()));
    let routine = day
        .routine
        .iter()
        .map(|(span, label)| (span.start, span.end, format!("({label})")));
    let marks = Vec::from_iter(marks.chain(deaths).chain(routine));
    let chart = |title: &str, label: &str, log: bool, series: Vec<Curve>| {
        Part::Plot(Plot::Timeline {
            title: title.to_owned(),
            label: label.to_owned(),
            log,
            series,
            marks: marks.clone(),
        })
    };
    let medians = call_curves(
        day,
        |all| median(all.iter().map(|it| it.latency_ms())),
        "Kubernetes' writes",
        |it| Some(it.writes_ms?[0]),
    );
    let longest = call_curves(
        day,
        |all| all.iter().map(|it| it.latency_ms()).reduce(f64::max),
        "Kubernetes' writes, p99",
        |it| Some(it.writes_ms?[1]),
    );
    let errors = call_curves(
        day,
        |all| Some(all.iter().filter_map(|it| it.error()).count() as f64),
        "Kubernetes",
        |it| Some(it.failed as f64),
    );
    let cache = member_curves(day, |_, now, _| Some(now.cache_bytes? as f64));
    let charged = member_curves(day, |_, now, _| Some(now.charged_bytes? as f64));
    let reads = member_curves(day, |last, now, seconds| {
        Some((now.read_bytes? - last.read_bytes?) as f64 / seconds)
    });
    vec![
        chart("Median latency", "ms", true, medians),
        chart("Longest latency", "ms", true, longest),
        chart("Errors", "failed calls a second", false, errors),
        chart("Cache", "MB", false, cache),
        chart("Device reads", "MB a second", false, reads),
        chart("Memory of the cgroup", "MB", false, charged),
    ]
}

/// A figure of each series of the steady clients, and the like figure of Kubernetes.
fn call_curves(
    day: &Day,
    of_steady: fn(&[&Call]) -> Option<f64>,
    played_name: &str,
    of_played: fn(&PlayedSecond) -> Option<f64>,
) -> Vec<Curve> {
    let point = |it: &PlayedSecond| (it.span.end, of_played(it).unwrap_or(f64::NAN));
    let played = (
        played_name.to_owned(),
        day.played.iter().map(point).collect(),
    );
    let steady = Series::ALL.map(|series| steady_curve(day, series, of_steady));
    steady.into_iter().chain([played]).collect()
}

/// A `figure` of the calls that ended in each second.
fn steady_curve(day: &Day, series: Series, figure: fn(&[&Call]) -> Option<f64>) -> Curve {
    let mut seconds = BTreeMap::<u64, Vec<&Call>>::new();
    for call in day.calls.iter().filter(|it| it.series == series) {
        seconds
            .entry(call.ended.ceil() as u64)
            .or_default()
            .push(call);
    }
    let point = |second: u64| {
        let calls = seconds.get(&second).map_or(&[][..], Vec::as_slice);
        (second as f64, figure(calls).unwrap_or(f64::NAN))
    };
    let last = seconds.keys().last().copied().unwrap_or(0);
    (series.name().to_owned(), (1..=last).map(point).collect())
}

/// Each member's megabytes, from two samples in a row and the seconds between them.
fn member_curves(day: &Day, bytes: fn(&Usage, &Usage, f64) -> Option<f64>) -> Vec<Curve> {
    let curve = |member: usize| {
        let points = day.samples.windows(2).map(|pair| {
            let (last, now) = (&pair[0], &pair[1]);
            let bytes = bytes(
                &last.members[member],
                &now.members[member],
                now.at - last.at,
            );
            (now.at, bytes.map_or(f64::NAN, |it| it / 1e6))
        });
        (member_name(member), points.collect())
    };
    (0..MEMBERS).map(curve).collect()
}
