//! Builds the `bench` report.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::load::Load;
use super::run::Outcome;
use super::schedule::Schedule;
use crate::client::Options;
use crate::measured::errors_json;
use crate::report::{self, Latency, Part, Plot, Report, Table, Tone, number};

/// Utilization of one CPU above which the generator may be the bottleneck.
const BUSY: f64 = 0.9;

/// A p99 send delay above this triggers a warning.
const LATE_NS: u64 = 1_000_000;

/// An open loop has kept up if this fraction of its operations completed within the window.
const KEPT_UP: f64 = 0.95;
const MARKS_MAX: usize = 50;

pub(super) fn report(load: &Load, server: &Options, outcome: &Outcome) -> Report {
    let mut parts = warnings(load, outcome);
    parts.push(Part::Heading("Latency".to_owned()));
    parts.push(Part::Table(latencies(outcome)));
    parts.push(Part::Plot(percentiles(outcome)));
    parts.extend(steps_parts(outcome));
    parts.extend(errors(outcome));
    parts.push(Part::Heading("Over time".to_owned()));
    parts.extend(course(outcome).map(Part::Plot));
    parts.push(Part::Heading("Costs".to_owned()));
    parts.push(Part::Table(costs(outcome)));
    Report {
        command: "bench",
        title: format!("{} against {}", named(load), server.endpoints.join(", ")),
        verdict: Some(verdict(load, outcome)),
        facts: facts(load, outcome),
        parts,
        json: json(load, server, outcome),
    }
}

fn named(load: &Load) -> String {
    let names: Vec<&str> = load.mix.operations().map(|op| op.name()).collect();
    names.join(" + ")
}

/// Whether responses fell behind the open-loop schedule.
fn is_behind(load: &Load, outcome: &Outcome) -> bool {
    let (asked, in_time) = (outcome.operations(), in_time(outcome));
    load.schedule != Schedule::Closed && (in_time as f64) < asked as f64 * KEPT_UP
}

fn verdict(load: &Load, outcome: &Outcome) -> (Tone, String) {
    let is_behind = is_behind(load, outcome);
    let rate = match is_behind {
        true => number::rate(rate_in_time(outcome)),
        false => number::rate(outcome.per_second()),
    };
    let p99 = number::latency(outcome.record.all().value_at_quantile(0.99));
    let summary = format!("{rate}, p99 {p99}");
    let errors = outcome.record.errors_total();
    let counted = number::count(errors);
    let faults = outcome.check.as_ref().map(|check| check.faults);
    match faults {
        Some(faults @ 1..) => {
            let faults = number::count(faults);
            (
                Tone::Bad,
                format!("{summary}; the check found faults: {faults}"),
            )
        }
        _ if outcome.operations() == 0 => (
            Tone::Bad,
            format!("no operation succeeded, {counted} errors"),
        ),
        _ if errors > 0 => (Tone::Fair, format!("{summary}; {counted} errors")),
        _ if is_behind => (Tone::Fair, format!("{summary}; below the target rate")),
        Some(_) => (Tone::Good, format!("{summary}; the check found no fault")),
        None => (Tone::Good, summary),
    }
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
        ("Keys", keys(load)),
        ("Value size", number::bytes(load.value_size as u64)),
        (
            "Measured",
            format!("{:.1} s", outcome.measured.as_secs_f64()),
        ),
        ("Seed", load.seed.to_string()),
    ])
}

/// Formats the key count and whether the keys were prefilled.
fn keys(load: &Load) -> String {
    let count = number::count(load.keys);
    if load.needs_keys() {
        format!("{count}, each put once before the load")
    } else {
        count
    }
}

fn warnings(load: &Load, outcome: &Outcome) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut warn = |text: String| parts.push(Part::Warning(text));
    if outcome.measured < load.duration {
        warn("The run was interrupted; results are partial.".to_owned());
    }
    let busy = outcome.client_cpu_us as f64 / 1e6 / outcome.measured.as_secs_f64().max(1e-9);
    if busy > BUSY {
        warn(format!(
            "The load generator used {:.0}% of its one CPU, so the server may be faster than \
             shown.",
            busy * 100.0
        ));
    }
    let late = outcome.record.lateness.borrow().value_at_quantile(0.99);
    if load.schedule != Schedule::Closed && late > LATE_NS {
        warn(format!(
            "1% of the operations were sent at least {} late; latencies include that delay.",
            number::latency(late)
        ));
    }
    if is_behind(load, outcome) {
        let (asked, in_time) = (outcome.operations(), in_time(outcome));
        let who = match late > LATE_NS {
            true => "The server, or the load generator,",
            false => "The server",
        };
        warn(format!(
            "{who} did not keep up: of {} operations, {} completed in the measured time, {}.",
            number::count(asked),
            number::count(in_time),
            number::rate(rate_in_time(outcome))
        ));
    }
    let stalls = outcome.record.stalls.borrow();
    if let Some(longest) = stalls.iter().map(|stall| stall.took).max() {
        warn(format!(
            "Stalls without any response: {}, the longest {}.",
            stalls.len(),
            number::latency(longest.as_nanos() as u64)
        ));
    }
    if let Some(check) = &outcome.check {
        if check.faults > 0 {
            let text = "Faults point to the server only if nothing else, such as a second run, \
                        wrote under the same prefix.";
            warn(text.to_owned());
        }
        for fault in &check.told {
            warn(format!("Check: {fault}."));
        }
    }
    parts
}

/// Operations completed within the measurement window. The number that were due depends only on the
/// schedule, so it does not measure the server's throughput.
fn in_time(outcome: &Outcome) -> u64 {
    let (_, pieces) = outcome.record.pieces();
    pieces.iter().map(|piece| piece.operations).sum()
}

fn rate_in_time(outcome: &Outcome) -> f64 {
    in_time(outcome) as f64 / outcome.measured.as_secs_f64().max(1e-9)
}

fn latencies(outcome: &Outcome) -> Table {
    let mut rows = Vec::new();
    let all = outcome.record.latencies.borrow();
    for (name, histogram) in &*all {
        let at = |quantile| number::latency(histogram.value_at_quantile(quantile));
        rows.push(vec![
            (*name).to_owned(),
            number::count(histogram.len()),
            number::rate(histogram.len() as f64 / outcome.measured.as_secs_f64().max(1e-9)),
            at(0.5),
            at(0.9),
            at(0.99),
            at(0.999),
            number::latency(histogram.max()),
        ]);
    }
    Table::new(
        "Latency by operation",
        [
            "operation",
            "count",
            "rate",
            "p50",
            "p90",
            "p99",
            "p99.9",
            "max",
        ],
        rows,
    )
}

fn percentiles(outcome: &Outcome) -> Plot {
    let all = outcome.record.latencies.borrow();
    let series = all.iter().map(|(name, h)| ((*name).to_owned(), h.clone()));
    Plot::Percentiles {
        title: "Latency by percentile".to_owned(),
        series: series.collect(),
    }
}

fn errors(outcome: &Outcome) -> Option<Part> {
    let errors = outcome.record.errors.borrow();
    let rows = errors
        .iter()
        .map(|(name, (count, last))| vec![(*name).to_owned(), number::count(*count), last.clone()]);
    let table = Table::new("Errors by code", ["code", "count", "last message"], rows);
    (!errors.is_empty()).then_some(Part::Table(table))
}

fn marks(outcome: &Outcome) -> Vec<(f64, f64, String)> {
    let mut stalls = outcome.record.stalls.borrow().clone();
    stalls.sort_by_key(|stall| std::cmp::Reverse(stall.took));
    stalls.truncate(MARKS_MAX);
    let mark = |at: Duration, took: Duration| {
        let text = format!("stall of {}", number::latency(took.as_nanos() as u64));
        (at.as_secs_f64(), (at + took).as_secs_f64(), text)
    };
    stalls.into_iter().map(|s| mark(s.at, s.took)).collect()
}

fn course(outcome: &Outcome) -> [Plot; 2] {
    let (length, pieces) = outcome.record.pieces();
    let length = length.as_secs_f64();
    let line = |value: &dyn Fn(&super::record::Piece) -> f64| -> Vec<(f64, f64)> {
        let points = pieces.iter().enumerate();
        points
            .map(|(n, piece)| ((n as f64 + 0.5) * length, value(piece)))
            .collect()
    };
    let ms = |ns: u64| ns as f64 / 1e6;
    let slow = |value: &dyn Fn(&super::record::Piece) -> u64| -> Vec<(f64, f64)> {
        let all = line(&|piece| ms(value(piece)));
        all.into_iter().filter(|(_, ms)| *ms > 0.0).collect()
    };
    [
        Plot::Timeline {
            title: "Throughput over time".to_owned(),
            label: "operations a second".to_owned(),
            log: false,
            series: vec![(
                "all".to_owned(),
                line(&|piece| piece.operations as f64 / length),
            )],
            marks: marks(outcome),
        },
        Plot::Timeline {
            title: "Latency over time".to_owned(),
            label: "ms".to_owned(),
            log: true,
            series: vec![
                ("p99".to_owned(), slow(&|piece| piece.p99_ns)),
                ("slowest".to_owned(), slow(&|piece| piece.max_ns)),
            ],
            marks: marks(outcome),
        },
    ]
}

fn costs(outcome: &Outcome) -> Table {
    let us = |each: f64| format!("{} µs", number::plain(each));
    let mut rows = vec![vec![
        "load generator".to_owned(),
        us(outcome.each(outcome.client_cpu_us)),
        "–".to_owned(),
    ]];
    if let Some(server) = &outcome.server {
        rows.push(vec![
            "server".to_owned(),
            us(outcome.each(server.cpu_us)),
            number::bytes(server.rss_bytes),
        ]);
    }
    Table::new(
        "CPU time and memory",
        ["process", "CPU per operation", "peak memory"],
        rows,
    )
}

fn json(load: &Load, server: &Options, outcome: &Outcome) -> Value {
    let record = &outcome.record;
    let latencies = record.latencies.borrow();
    let by_operation = latencies.iter().map(|(name, h)| (*name, Latency::from(h)));
    let (length, pieces) = record.pieces();
    let stalls = record.stalls.borrow();
    let stalls = stalls.iter().map(|stall| {
        json!({ "at_seconds": stall.at.as_secs_f64(), "seconds": stall.took.as_secs_f64() })
    });
    let course = pieces.iter().enumerate().map(|(n, piece)| {
        json!({
            "at_seconds": n as f64 * length.as_secs_f64(),
            "operations": piece.operations,
            "p99_us": piece.p99_ns as f64 / 1e3,
            "max_us": piece.max_ns as f64 / 1e3,
        })
    });
    let mut all = json!({
        "endpoints": server.endpoints,
        "workload": named(load),
        "loop": schedule(load),
        "clients": outcome.clients,
        "connections": load.conns,
        "keys": load.keys,
        "keys_filled": load.needs_keys(),
        "value_size": load.value_size,
        "seed": load.seed,
        "measured_seconds": outcome.measured.as_secs_f64(),
        "operations": outcome.operations(),
        "operations_per_second": outcome.per_second(),
        "operations_in_time": in_time(outcome),
        "errors": record.errors_total(),
        "errors_by_code": errors_json(&record.errors.borrow()),
        "latency_us": Latency::from(&record.all()),
        "latency_us_by_operation": by_operation.collect::<BTreeMap<_, _>>(),
        "steps": steps_json(outcome),
        "client_cpu_us_per_operation": outcome.each(outcome.client_cpu_us),
        "lateness_us": Latency::from(&*record.lateness.borrow()),
        "stalls": stalls.collect::<Vec<_>>(),
        "course": { "piece_seconds": length.as_secs_f64(), "pieces": course.collect::<Vec<_>>() },
    });
    if let Some(server) = &outcome.server {
        all["server_cpu_us_per_operation"] = json!(outcome.each(server.cpu_us));
        all["server_rss_bytes"] = json!(server.rss_bytes);
    }
    if let Some(check) = &outcome.check {
        all["check"] = json!(check);
    }
    all
}

/// The per-step table and plot. Empty for a constant rate.
fn steps_parts(outcome: &Outcome) -> Vec<Part> {
    let steps = outcome.record.steps();
    if steps.is_empty() {
        return Vec::new();
    }
    let mut rows = Vec::new();
    let mut series = Vec::new();
    for step in &steps {
        let quantile = |quantile| number::latency(step.latencies.value_at_quantile(quantile));
        rows.push(vec![
            format!("{:.1} s", step.at.as_secs_f64()),
            number::rate(step.asked),
            number::rate(step.reached()),
            number::count(step.errors),
            quantile(0.5),
            quantile(0.99),
            quantile(0.999),
            number::latency(step.latencies.max()),
        ]);
        series.push((number::rate(step.asked), step.latencies.clone()));
    }
    let columns = [
        "from", "asked", "reached", "errors", "p50", "p99", "p99.9", "max",
    ];
    let table = Table::new("Latency by step", columns, rows);
    let plot = Plot::Percentiles {
        title: "Latency by percentile and target rate".to_owned(),
        series,
    };
    vec![Part::Table(table), Part::Plot(plot)]
}

fn steps_json(outcome: &Outcome) -> Vec<Value> {
    let steps = outcome.record.steps();
    let step = steps.iter().map(|step| {
        json!({
            "at_seconds": step.at.as_secs_f64(),
            "seconds": step.length.as_secs_f64(),
            "rate_asked": step.asked,
            "rate_reached": step.reached(),
            "operations": step.latencies.len(),
            "errors": step.errors,
            "latency_us": Latency::from(&step.latencies),
        })
    });
    step.collect()
}
