//! Builds the `kubernetes` report: verdict, tables and plots.

use hdrhistogram::Histogram;

use super::found::Found;
use super::outcome::Outcome;
use super::record::{Counts, Kind, Second};
use super::{Args, api, json};
use crate::judge::Verdict;
use crate::measured;
use crate::model::Resource;
use crate::report::number::{self, PERCENTILES, percentiles};
use crate::report::{self, Part, Plot, Report, Table, Tone};
use crate::server_process::Usage;

/// The generator's p99 delay above which the report warns.
const LATE_NS: u64 = 20_000_000;

pub fn report(args: &Args, found: &Found) -> Report {
    let step = found.shown();
    let mut parts = warnings(found);
    parts.extend(found.tables());
    parts.extend(args.find_nodes.then(|| Part::Table(steps(found))));
    parts.extend(report::errors(&step.measured.errors));
    if step.measured.seconds > 0.0 {
        parts.push(Part::Heading("Writes".to_owned()));
        parts.push(Part::Table(writes(step)));
        parts.extend(plots(step).map(Part::Plot));
        parts.push(Part::Heading("Lists, watches and other reads".to_owned()));
        parts.extend([reads(step), caches(step)].map(Part::Table));
        parts.push(Part::Heading("Resource use".to_owned()));
        parts.push(Part::Table(cost(step)));
    }
    Report {
        command: "kubernetes",
        title: match args.find_nodes {
            true => "Largest supported Kubernetes node count".to_owned(),
            false => format!("Kubernetes with {}", step.nodes()),
        },
        verdict: Some(verdict(args, found)),
        facts: facts(args, found),
        parts,
        json: json::of(args, found),
    }
}

fn verdict(args: &Args, found: &Found) -> (Tone, String) {
    let (shown, left_out) = (found.shown(), found.shown().left_out());
    let bound = match args.find_nodes {
        true if found.is_lower_bound() => "at least ",
        true => "up to ",
        false => "",
    };
    let mut met = format!("The objectives were met for {bound}{}", shown.nodes());
    if !args.storm.is_empty() {
        met += ", storms included";
    }
    if !left_out.is_empty() {
        met += &format!(", but without {}", left_out.join(" or "));
    }
    if shown.verdict() != Verdict::Met {
        met += ", in too few writes for a p99";
    }
    let step = if found.verdict().is_within() {
        shown
    } else {
        found.deciding()
    };
    let why = format!("for {}: {}.", step.nodes(), step.reason());
    let text = match found.verdict() {
        Verdict::Met => format!("{met}."),
        Verdict::Missed if step.shortage.is_some() => format!("Nothing was played {why}"),
        Verdict::Missed => format!("The objectives were missed {why}"),
        Verdict::Violation => format!("Consistency violation, unless others wrote too, {why}"),
        _ if args.find_nodes && found.search.size() > 0.0 => {
            format!("{met}. The run is inconclusive {why}")
        }
        _ => format!("The run is inconclusive {why}"),
    };
    (found.verdict().tone(!left_out.is_empty()), text)
}

fn warnings(found: &Found) -> Vec<Part> {
    let (step, mut texts) = (found.shown(), Vec::new());
    if step.measured.seconds > 0.0 {
        if let Some(why) = &step.unchecked {
            texts.push(format!("The run is incomplete: {why}"));
        } else if !step.left_out().is_empty() {
            texts.push(format!(
                "The run had no {}, so a real cluster is harder on the server.",
                step.left_out().join(" and no ")
            ));
        }
    }
    if step.measured.unfinished > 0 {
        texts.push(format!(
            "{} lists did not finish; they count with their elapsed time.",
            step.measured.unfinished
        ));
    }
    let step = Some(found.deciding())
        .filter(|step| step.is_generator_limit())
        .unwrap_or(step);
    let late = step.lateness.value_at_quantile(0.99);
    let saturated = measured::nanos(step.saturation.longest.max(step.saturated_at_start));
    if let Some(text) = step.saturation.effort.warning() {
        texts.push(text);
    } else if step.is_generator_limit() {
        texts.push(format!(
            "The load generator was the limit for up to {} at a time. Give it more --threads, and \
             CPUs of its own.",
            number::latency(saturated.max(late))
        ));
    } else if late > LATE_NS {
        texts.push(format!(
            "The load generator was up to {} late (p99); latencies include that delay.",
            number::latency(late)
        ));
    }
    texts.into_iter().map(Part::Warning).collect()
}

fn facts(args: &Args, found: &Found) -> Vec<(String, String)> {
    let reads = match api::has_progress(&found.version) {
        true => "from the watch cache",
        false => "from the server, whose progress notifications an apiserver does not trust",
    };
    let step = found.shown();
    let facts = [
        ("endpoints", args.client.endpoints.join(", ")),
        ("pods", number::count(step.model.pods as u64)),
        ("pod churn", number::rate(step.model.changes)),
        ("apiservers", args.apiservers.to_string()),
        (
            "size of the objects",
            number::bytes(step.model.bytes() as u64),
        ),
        ("setup time", format!("{:.1} s", step.fill_seconds)),
        ("measured time", format!("{:.1} s", step.measured.seconds)),
        ("consistent reads", reads.to_owned()),
        ("generator threads", args.threads.threads.to_string()),
        ("seed", args.seed.to_string()),
    ];
    let parts = step
        .hard_parts()
        .map(|(name, count)| (name, number::count(count)));
    report::facts(facts.into_iter().chain(parts))
}

fn steps(found: &Found) -> Table {
    let row = |step: &Outcome| {
        let worst = step.objectives.first().filter(|it| !it.verdict.is_within());
        [
            number::count(step.model.nodes as u64),
            number::plain(step.write_rates(None).1),
            number::percentile(&step.all_of(Kind::is_write), 0.99),
            step.verdict().name().to_owned(),
            worst.map(|it| it.name.clone()).unwrap_or_default(),
        ]
    };
    let columns = ["nodes", "writes/s", "p99", "result", "decided by"];
    Table::new("Node counts tried", columns, found.steps().map(row))
}

fn writes(step: &Outcome) -> Table {
    let row = |name, (planned, done), of: &Histogram<u64>| {
        percentiles(&[name, number::plain(planned), number::plain(done)], of)
    };
    let all = step
        .measured
        .latencies
        .iter()
        .filter(|(series, _)| series.0.is_write());
    let rows = all.map(|(series, of)| row(series.name(), step.write_rates(Some(*series)), of));
    let sum = row(
        "all".to_owned(),
        step.write_rates(None),
        &step.all_of(Kind::is_write),
    );
    let storms = step.measured.storms.iter().map(|(storm, seconds, window)| {
        let rates = (f64::NAN, window.writes.len() as f64 / seconds);
        row(format!("in the {}", storm.name()), rates, &window.writes)
    });
    let columns = ["write", "planned/s", "done/s"]
        .into_iter()
        .chain(PERCENTILES);
    let title = "Write latency, from scheduled time to acknowledgement";
    Table::new(title, columns, rows.chain([sum]).chain(storms))
}

fn reads(step: &Outcome) -> Table {
    let all = step
        .measured
        .latencies
        .iter()
        .filter(|(series, _)| !series.0.is_write());
    let rows = all.map(|(series, of)| percentiles(&[series.name(), number::count(of.len())], of));
    let title = "Read latency, and watch lag from the acknowledgement to the cache";
    Table::new(
        title,
        ["read", "count"].into_iter().chain(PERCENTILES),
        rows,
    )
}

fn caches(step: &Outcome) -> Table {
    let row = |(number, counts): (usize, &Counts)| {
        let mut own = step.caches.iter().filter(|cache| cache.apiserver == number);
        let objects = own.clone().map(|cache| cache.objects as u64).sum();
        let matches = match own.find(|cache| !cache.equal) {
            Some(cache) => format!("no: {}: {}", cache.resource, cache.difference),
            None if step.unchecked.is_some() => "not checked".to_owned(),
            None => "yes".to_owned(),
        };
        let counts = [
            number as u64,
            objects,
            counts.events,
            counts.lists,
            counts.resumes,
            counts.gaps,
        ];
        [&counts.map(number::count)[..], &[matches]].concat()
    };
    let columns = [
        "apiserver",
        "objects",
        "watch events",
        "lists",
        "resumed watches",
        "gaps",
        "matches the store",
    ];
    Table::new(
        "Watch caches",
        columns,
        step.measured.apiservers.iter().enumerate().map(row),
    )
}

fn cost(step: &Outcome) -> Table {
    let row = |name: &str, cpu_us: u64, rss_bytes, cache_bytes: Option<u64>| {
        let cores = format!("{:.2}", cpu_us as f64 / 1e6 / step.usage_seconds);
        let each = number::latency_of(step.per_operation(cpu_us) * 1e3);
        let cache = cache_bytes.map_or("–".to_owned(), number::bytes);
        [
            name.to_owned(),
            cores,
            each,
            number::bytes(rss_bytes),
            cache,
        ]
    };
    let mut rows = vec![row("load generator", step.own_us, step.own_rss_bytes, None)];
    rows.extend(
        step.server
            .map(|of| row(Usage::LABEL, of.cpu_us, of.rss_bytes, of.cache_bytes)),
    );
    let columns = [
        "process",
        "cores",
        "CPU per operation",
        "memory",
        "of it cache",
    ];
    Table::new("CPU and memory", columns, rows)
}

fn plots(step: &Outcome) -> [Plot; 3] {
    let curve = |resource: Resource| {
        let all = step.measured.latencies.iter();
        let writes = all.filter(|(series, _)| series.0.is_write() && series.1 == Some(resource));
        (
            resource.to_string(),
            measured::sum(writes.map(|(_, of)| of)),
        )
    };
    let mut curves = Vec::from(Resource::ALL.map(curve));
    curves.push((
        "watch lag".to_owned(),
        step.all_of(|kind| kind == Kind::Lag),
    ));
    curves.retain(|(_, of)| !of.is_empty());
    let seconds = || step.measured.timeline.iter();
    let latency = |name: &str, nanos: fn(&Second) -> u64| {
        let seconds = seconds().filter(|second| nanos(second) > 0);
        let points = seconds.map(|second| (second.end, nanos(second) as f64 / 1e6));
        (name.to_owned(), points.collect())
    };
    let over_time = |title: &str, label: &str, log, series| Plot::Timeline {
        title: title.to_owned(),
        label: label.to_owned(),
        log,
        series,
        marks: step.measured.marks.clone(),
    };
    let writes = seconds().map(|second| (second.end, second.writes_per_second));
    let writes = vec![("writes".to_owned(), writes.collect())];
    let latencies = vec![
        latency("writes, p99", |second| second.p99),
        latency("writes, max", |second| second.max),
        latency("watch lag, max", |second| second.lag_max),
    ];
    [
        Plot::Percentiles {
            title: "Latency of writes by resource, and watch lag".to_owned(),
            series: curves,
        },
        over_time("Writes over time", "writes a second", false, writes),
        over_time("Latency over time", "ms", true, latencies),
    ]
}
