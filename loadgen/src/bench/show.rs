//! Builds the `bench` report.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::load::{Load, Operation};
use super::run::Run;
use super::verdict::Conclusion;
use crate::judge::Verdict;
use crate::measured::{errors_json, nanos};
use crate::report::{self, Latency, Part, Plot, Report, Table, number};
use crate::server_process::Usage;
use crate::session::results::{Interval, Results, Stall, Step};
use crate::session::{Outcome, Schedule};
use crate::threads::Share;

const MARKS_MAX: usize = 50;

pub(super) fn report(run: &Run) -> Report {
    let (results, verdict) = (&run.outcome.results, Conclusion::of(run));
    let mut parts: Vec<Part> = warnings(run).into_iter().map(Part::Warning).collect();
    parts.push(Part::Heading("Latency".to_owned()));
    parts.push(Part::Table(latencies(results)));
    parts.push(Part::Plot(percentiles(results)));
    parts.extend(steps_parts(&steps(run)));
    parts.extend(report::errors(&results.errors));
    parts.push(Part::Heading("Over time".to_owned()));
    parts.extend(timelines(results).map(Part::Plot));
    parts.push(Part::Heading("Costs".to_owned()));
    parts.push(Part::Table(costs(&run.outcome)));
    Report {
        command: "bench",
        title: format!("{} against {}", named(&run.load), run.endpoints.join(", ")),
        json: json(run, &verdict),
        verdict: Some((verdict.tone, verdict.text)),
        facts: facts(&run.load, &run.outcome),
        parts,
    }
}

fn named(load: &Load) -> String {
    let names: Vec<&str> = load.mix.operations().map(|op| op.name()).collect();
    names.join(" + ")
}

fn schedule(load: &Load) -> String {
    match &load.schedule {
        Schedule::Closed => "closed loop".to_owned(),
        Schedule::Rate(rate) => format!("open loop, {}", number::rate(*rate)),
        Schedule::Steps(rates) => {
            let rates: Vec<String> = rates.iter().map(|rate| number::plain(*rate)).collect();
            format!("open loop, steps of {} a second", rates.join(", "))
        }
        Schedule::Ramp(from, to) => {
            format!(
                "open loop, from {} to {}",
                number::rate(*from),
                number::rate(*to)
            )
        }
    }
}

fn facts(load: &Load, outcome: &Outcome) -> Vec<(String, String)> {
    report::facts([
        ("Loop", schedule(load)),
        ("Clients", number::count(outcome.clients as u64)),
        ("Connections", number::count(load.conns as u64)),
        ("Threads", outcome.threads.to_string()),
        ("Keys", keys(load)),
        ("Value size", number::bytes(load.value_size as u64)),
        (
            "Measured",
            format!("{:.1} s", outcome.results.measured.as_secs_f64()),
        ),
        ("Seed", load.seed.to_string()),
    ])
}

/// Formats the key count and whether the keys were prefilled.
fn keys(load: &Load) -> String {
    let count = match (load.share, number::count(load.keys)) {
        (Share::WHOLE, count) => count,
        (share, count) => format!("share {share} of {count}"),
    };
    if load.needs_keys() {
        format!("{count}, each put once before the load")
    } else {
        count
    }
}

fn warnings(run: &Run) -> Vec<String> {
    let (load, outcome, results) = (&run.load, &run.outcome, &run.outcome.results);
    let mut all = Vec::from_iter(
        outcome
            .effort
            .warning()
            .filter(|_| outcome.is_generator_limit()),
    );
    if !run.gaps.is_empty() {
        all.push(format!("The results are partial: {}.", run.gaps.join("; ")));
    }
    if let Some(late) = outcome.late_ns().map(number::latency) {
        all.push(format!(
            "1% of the operations were sent at least {late} late; latencies include that delay."
        ));
    }
    if outcome.is_behind() {
        all.push(format!(
            "The target rate was not reached: {} operations were due in the measured time, and {} \
             were completed in it.",
            number::count(results.operations() + results.errors_total()),
            number::count(results.completed()),
        ));
    }
    if let Some(longest) = results.stalls.iter().map(|stall| stall.length()).max() {
        let (count, longest) = (results.stalls.len(), number::latency(nanos(longest)));
        all.push(format!(
            "Stalls in which no call succeeded: {count}, the longest {longest}."
        ));
    }
    if load.has(Operation::Delete) {
        let text = "Each deleted key is put back. The puts are not counted, but they lower the \
                    rate and add to the CPU time.";
        all.push(text.to_owned());
    }
    let keys = load.share.of(load.keys as usize).len() as u64;
    if keys < load.range_keys && (load.has(Operation::Range) || load.has(Operation::RangeStream)) {
        all.push(format!("A range held only {keys} keys; give more --keys."));
    }
    if let Some(check) = run.check.as_ref().filter(|check| check.faults > 0) {
        let text = "Faults point to the server only if nothing else, such as a second run, wrote \
                    under the same prefix.";
        all.push(text.to_owned());
        all.extend(check.first_faults.iter().map(|it| format!("Check: {it}.")));
    }
    all
}

fn latencies(results: &Results) -> Table {
    let mut rows = Vec::new();
    for (name, tally) in &results.by_operation {
        let at = |quantile| number::percentile(&tally.latencies, quantile);
        let rate = number::rate(results.rate_of(tally.completed));
        let counts = [name.to_string(), number::count(tally.latencies.len()), rate];
        rows.push([&counts[..], &[0.5, 0.9, 0.99, 0.999, 1.0].map(at)].concat());
    }
    let columns = "operation count rate p50 p90 p99 p99.9 max".split(' ');
    Table::new("Latency by operation", columns, rows)
}

fn percentiles(results: &Results) -> Plot {
    let all = results.by_operation.iter();
    let series = all.map(|(name, tally)| (name.to_string(), (*tally.latencies).clone()));
    Plot::Percentiles {
        title: "Latency by percentile".to_owned(),
        series: series.collect(),
    }
}

fn marks(results: &Results) -> Vec<(f64, f64, String)> {
    let mut stalls = results.stalls.clone();
    stalls.sort_by_key(|stall| std::cmp::Reverse(stall.length()));
    let mark = |stall: &Stall| {
        let text = format!("stall of {}", number::latency(nanos(stall.length())));
        (stall.from.as_secs_f64(), stall.to.as_secs_f64(), text)
    };
    stalls.iter().take(MARKS_MAX).map(mark).collect()
}

fn timelines(results: &Results) -> [Plot; 2] {
    let length = results.interval.as_secs_f64();
    // A last interval that was cut short would look like a drop.
    let whole = (results.measured.as_secs_f64() / length + 0.01) as usize;
    let line = |name: &str, value: &dyn Fn(&Interval) -> Option<f64>| {
        let points = results.timeline.iter().take(whole).enumerate();
        let points = points.filter_map(|(n, it)| Some(((n as f64 + 0.5) * length, value(it)?)));
        (name.to_owned(), points.collect())
    };
    let ms = |ns: u64| (ns > 0).then(|| ns as f64 / 1e6);
    [
        Plot::Timeline {
            title: "Throughput over time".to_owned(),
            label: "operations a second".to_owned(),
            log: false,
            series: vec![line("all", &|it| Some(it.completed as f64 / length))],
            marks: marks(results),
        },
        Plot::Timeline {
            title: "Latency over time".to_owned(),
            label: "ms".to_owned(),
            log: true,
            series: vec![
                line("p99", &|it| ms(it.p99_ns)),
                line("slowest", &|it| ms(it.max_ns)),
            ],
            marks: marks(results),
        },
    ]
}

fn costs(outcome: &Outcome) -> Table {
    let us = |each: f64| format!("{} µs", number::plain(each));
    let mut rows = vec![vec![
        "load generator".to_owned(),
        us(outcome.results.each(outcome.client_cpu_us)),
        "–".to_owned(),
        "–".to_owned(),
    ]];
    if let Some(server) = &outcome.server {
        rows.push(vec![
            Usage::LABEL.to_owned(),
            us(outcome.results.each(server.cpu_us)),
            number::bytes(server.rss_bytes),
            server.cache_bytes.map_or("–".to_owned(), number::bytes),
        ]);
    }
    Table::new(
        "CPU time and memory",
        ["process", "CPU per operation", "peak memory", "of it cache"],
        rows,
    )
}

fn json(run: &Run, verdict: &Conclusion) -> Value {
    let (load, outcome, results) = (&run.load, &run.outcome, &run.outcome.results);
    let by_operation = results.by_operation.iter();
    let by_operation = by_operation.map(|(name, tally)| (name, Latency::from(&*tally.latencies)));
    let stalls = results.stalls.iter().map(|stall| {
        json!({ "at_seconds": stall.from.as_secs_f64(), "seconds": stall.length().as_secs_f64() })
    });
    let length = results.interval;
    let course = results.timeline.iter().enumerate().map(|(n, piece)| {
        json!({
            "at_seconds": n as f64 * length.as_secs_f64(),
            "operations": piece.completed,
            "p99_us": piece.p99_ns as f64 / 1e3,
            "max_us": piece.max_ns as f64 / 1e3,
        })
    });
    let mut all = json!({
        "endpoints": run.endpoints,
        "workload": named(load),
        "loop": schedule(load),
        "clients": outcome.clients,
        "connections": load.conns,
        "keys": load.keys,
        "keys_filled": load.needs_keys(),
        "value_size": load.value_size,
        "seed": load.seed,
        "measured_seconds": results.measured.as_secs_f64(),
        "operations": results.operations(),
        "operations_per_second": results.per_second(),
        "operations_in_time": results.completed(),
        "errors": results.errors_total(),
        "errors_by_code": errors_json(&results.errors),
        "latency_us": Latency::from(&results.latencies()),
        "latency_us_by_operation": by_operation.collect::<BTreeMap<_, _>>(),
        "steps": steps(run).iter().map(step_json).collect::<Value>(),
        "generator": outcome.generator_json(),
        "objective": load.objective,
        "met": verdict.objective.and_then(Verdict::is_met),
        "complete": run.gaps.is_empty(),
        "client_cpu_us_per_operation": results.each(outcome.client_cpu_us),
        "lateness_us": Latency::from(&*results.lateness),
        "stalls": stalls.collect::<Vec<_>>(),
        "course": { "piece_seconds": length.as_secs_f64(), "pieces": course.collect::<Vec<_>>() },
    });
    if let Some(server) = &outcome.server {
        all["server_cpu_us_per_operation"] = json!(results.each(server.cpu_us));
        all["server_rss_bytes"] = json!(server.rss_bytes);
        all["server_cache_bytes"] = json!(server.cache_bytes);
    }
    if let Some(check) = &run.check {
        all["check"] = json!(check);
    }
    all
}

/// A step of the schedule that has begun.
struct Begun<'a> {
    step: &'a Step,
    at_seconds: f64,
    seconds: f64,
    target: f64,
    reached: f64,
}

fn steps(run: &Run) -> Vec<Begun<'_>> {
    let (results, targets) = (&run.outcome.results, run.load.schedule.parts());
    let length = run.load.duration / targets.len().max(1) as u32;
    let steps = (0..).zip(results.steps.iter().zip(targets));
    let begun = steps.map_while(|(number, (step, target))| {
        let at: Duration = length * number;
        let seconds = results
            .measured
            .saturating_sub(at)
            .min(length)
            .as_secs_f64();
        let reached = step.tally.completed as f64 / seconds;
        (seconds > 0.0).then_some(Begun {
            step,
            at_seconds: at.as_secs_f64(),
            seconds,
            target,
            reached,
        })
    });
    begun.collect()
}

/// The per-step table and plot. Empty for a constant rate.
fn steps_parts(steps: &[Begun<'_>]) -> Vec<Part> {
    if steps.is_empty() {
        return Vec::new();
    }
    let (mut rows, mut series) = (Vec::new(), Vec::new());
    for begun in steps {
        let latencies = &*begun.step.tally.latencies;
        let counts = [
            format!("{:.1} s", begun.at_seconds),
            number::rate(begun.target),
            number::rate(begun.reached),
            number::count(begun.step.errors),
        ];
        rows.push(number::percentiles(&counts, latencies));
        series.push((number::rate(begun.target), latencies.clone()));
    }
    let columns = [
        ["start", "target", "reached", "errors"],
        number::PERCENTILES,
    ]
    .concat();
    let table = Table::new("Latency by step", columns, rows);
    let plot = Plot::Percentiles {
        title: "Latency by percentile and target rate".to_owned(),
        series,
    };
    vec![Part::Table(table), Part::Plot(plot)]
}

fn step_json(begun: &Begun<'_>) -> Value {
    json!({
        "at_seconds": begun.at_seconds,
        "seconds": begun.seconds,
        "rate_asked": begun.target,
        "rate_reached": begun.reached,
        "operations": begun.step.tally.latencies.len(),
        "errors": begun.step.errors,
        "latency_us": Latency::from(&*begun.step.tally.latencies),
    })
}
