//! Builds the `kubernetes` report: verdict, tables and plots.

use hdrhistogram::Histogram;

use super::outcome::{Found, Objective, Outcome, Verdict};
use super::record::{Counts, Kind, Second};
use super::{Args, api, json};
use crate::measured;
use crate::model::Resource;
use crate::report::{self, Part, Plot, Report, Table, Tone, number};

/// The generator's p99 delay above which the report warns.
const LATE_NS: u64 = 20_000_000;

pub fn report(args: &Args, found: &Found) -> Report {
    let step = found.shown();
    let mut parts = warnings(found);
    if args.find_nodes {
        parts.push(Part::Table(steps(found)));
    }
    if !step.measured.latencies.is_empty() {
        parts.push(Part::Table(objectives(step)));
    }
    if !step.measured.errors.is_empty() {
        parts.push(Part::Table(errors(step)));
    }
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
            false => format!("Kubernetes with {}", nodes(step)),
        },
        verdict: Some(verdict(args, found)),
        facts: facts(args, found),
        parts,
        json: json::of(args, found),
    }
}

fn nodes(step: &Outcome) -> String {
    match step.model.nodes {
        1 => "1 node".to_owned(),
        nodes => format!("{} nodes", number::count(nodes as u64)),
    }
}

/// Names the first missed objective, and counts the others.
fn missed(step: &Outcome) -> String {
    let mut missed = step.objectives.iter().filter(|one| one.is_missed());
    let first = missed.next().map_or("", |one| &one.name);
    match missed.count() {
        0 => first.to_owned(),
        more => format!("{first}, and {more} more"),
    }
}

fn verdict(args: &Args, found: &Found) -> (Tone, String) {
    let (tried, left_out) = (nodes(found.deciding()), found.shown().left_out());
    let bound = match args.find_nodes {
        true if found.is_lower_bound() => "at least ",
        true => "up to ",
        false => "",
    };
    let mut met = format!(
        "The objectives were met for {bound}{}",
        nodes(found.shown())
    );
    if !args.storm.is_empty() {
        met += ", storms included";
    }
    if !left_out.is_empty() {
        met += &format!(", but without {}", left_out.join(" or "));
    }
    match found.verdict() {
        Verdict::Met if left_out.is_empty() => (Tone::Good, format!("{met}.")),
        Verdict::Met => (Tone::Fair, format!("{met}.")),
        Verdict::Missed => {
            let missed = missed(found.deciding());
            (
                Tone::Bad,
                format!("The objectives were missed for {tried}: {missed}."),
            )
        }
        Verdict::Inconclusive(why) if args.find_nodes && found.nodes_held() > 0 => (
            Tone::Fair,
            format!("{met}. Inconclusive for {tried}: {why}."),
        ),
        Verdict::Inconclusive(why) => (Tone::Bad, format!("Inconclusive for {tried}: {why}.")),
        Verdict::Violation => {
            let text = "Consistency violation, unless something else wrote under /registry/: an \
                        acknowledged write is missing, or a watch does not match the store.";
            (Tone::Bad, text.to_owned())
        }
    }
}

fn warnings(found: &Found) -> Vec<Part> {
    let (step, mut texts) = (found.shown(), Vec::new());
    if step.measured.seconds > 0.0 {
        if let Some(why) = &step.unchecked {
            texts.push(format!("The run is incomplete: {why}"));
        } else if !step.left_out().is_empty() {
            texts.push(format!(
                "The run had no {}, so a real cluster is harder on the server. A run with the \
                 default flags has them.",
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

fn objectives(step: &Outcome) -> Table {
    let row = |one: &Objective| {
        let show = |value: f64| match one.unit {
            "ms" => number::latency_of(value * 1e6),
            _ => number::plain(value),
        };
        let result = match (one.held, one.inconclusive) {
            (true, _) => "met",
            (_, true) => "inconclusive",
            _ => "missed",
        };
        [
            one.name.clone(),
            show(one.limit),
            show(one.measured),
            result.to_owned(),
        ]
    };
    let columns = ["objective", "limit", "measured", "result"];
    Table::new(
        format!("Objectives for {}", nodes(step)),
        columns,
        step.objectives.iter().map(row),
    )
}

fn ms(of: &Histogram<u64>, quantile: f64) -> String {
    format!("{:.2}", of.value_at_quantile(quantile) as f64 / 1e6)
}

fn steps(found: &Found) -> Table {
    let row = |step: &Outcome| {
        let shown = |text| {
            if step.measured.seconds > 0.0 {
                text
            } else {
                "–".to_owned()
            }
        };
        [
            number::count(step.model.nodes as u64),
            shown(number::plain(step.write_rates(None).1)),
            shown(ms(&step.all_of(Kind::is_write), 0.99)),
            match step.verdict() {
                Verdict::Missed => format!("missed: {}", missed(step)),
                verdict => verdict.name().to_owned(),
            },
        ]
    };
    let columns = ["nodes", "writes/s", "p99 ms", "result"];
    Table::new("Node counts tried", columns, found.steps.iter().map(row))
}

const PERCENTILES: [&str; 4] = ["p50 ms", "p99 ms", "p99.9 ms", "max ms"];

fn with_percentiles(cells: &[String], of: &Histogram<u64>) -> Vec<String> {
    [
        cells,
        &[0.5, 0.99, 0.999, 1.0].map(|quantile| ms(of, quantile)),
    ]
    .concat()
}

fn writes(step: &Outcome) -> Table {
    let row = |name, (planned, done), of: &Histogram<u64>| {
        with_percentiles(&[name, number::plain(planned), number::plain(done)], of)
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
    let rows =
        all.map(|(series, of)| with_percentiles(&[series.name(), number::count(of.len())], of));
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

fn errors(step: &Outcome) -> Table {
    let errors = step.measured.errors.iter();
    let rows = errors
        .map(|(name, (count, last))| [(*name).to_owned(), number::count(*count), last.clone()]);
    Table::new("Failed calls", ["code", "count", "last message"], rows)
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
            .map(|of| row("server", of.cpu_us, of.rss_bytes, of.cache_bytes)),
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
