//! The JSON keys of the `kubernetes` report.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::Args;
use super::found::Found;
use super::outcome::Outcome;
use super::record::{Kind, Second};
use crate::judge::Verdict;
use crate::report::Latency;

pub fn of(args: &Args, found: &Found) -> Value {
    let shown = found.shown();
    let mut all = step(args, shown);
    let more = json!({
        "server_version": found.version,
        "seed": args.seed,
        "apiservers": shown.measured.apiservers,
        "caches": shown.caches,
        "caches_equal": shown.unchecked.is_none() && shown.caches.iter().all(|c| c.equal),
        "unchecked": shown.unchecked,
        "gaps": shown.gaps(),
        "object_bytes": shown.model.bytes(),
        "verdict": found.verdict().name(),
        "nodes_held": found.search.size() as u64,
        "at_least": found.is_lower_bound(),
        "fill_seconds": found.steps().map(|step| step.fill_seconds).sum::<f64>(),
        "ended_early": found.deciding().is_cut,
        "steps": found.steps().map(|one| step(args, one)).collect::<Vec<_>>(),
    });
    if let (Some(all), Value::Object(more)) = (all.as_object_mut(), more) {
        all.extend(more);
    }
    if args.json_timeline {
        all["timeline"] = shown.measured.timeline.iter().map(second).collect();
        all["marks"] = json!(shown.measured.marks);
    }
    all
}

/// An entry of `timeline`. The latencies are those of writes.
fn second(second: &Second) -> Value {
    let unix = second.ended_at.duration_since(UNIX_EPOCH);
    json!({
        "end_seconds": second.end,
        "end_unix_seconds": unix.unwrap_or_default().as_secs_f64(),
        "writes_per_second": second.writes_per_second,
        "errors_total": second.errors_total,
        "p50_us": second.p50 as f64 / 1000.0,
        "p99_us": second.p99 as f64 / 1000.0,
    })
}

/// The entries of `by_resource` and of `reads`.
fn writes_and_reads(step: &Outcome) -> (Vec<Value>, Vec<Value>) {
    let (mut writes, mut reads) = (Vec::new(), Vec::new());
    for (series, of) in &step.measured.latencies {
        let (kind, resource, latency) = (series.0.name(), series.resource(), Latency::from(of));
        let (planned, done) = step.write_rates(Some(*series));
        match series.0.is_write() {
            true => writes.push(json!({
                "resource": resource, "verb": kind, "count": of.len(),
                "per_second": done, "planned_per_second": planned, "latency_us": latency,
            })),
            false => reads.push(json!({"kind": kind, "resource": resource, "latency_us": latency})),
        }
    }
    (writes, reads)
}

fn step(args: &Args, step: &Outcome) -> Value {
    let (measured, effort) = (&step.measured, step.saturation.effort);
    let (by_resource, reads) = writes_and_reads(step);
    let (writes, (planned, done)) = (step.all_of(Kind::is_write), step.write_rates(None));
    let errors = measured
        .errors
        .iter()
        .map(|(name, (count, _))| (name, count));
    let storms = measured.storms.iter().map(|(storm, seconds, window)| {
        json!({
            "name": storm.name(), "seconds": seconds,
            "latency_us": Latency::from(&window.writes), "watch_lag_us": Latency::from(&window.lag),
        })
    });
    let generator = json!({
        "threads": args.threads.threads, "running": effort.running,
        "waiting_for_cpu": effort.waiting_for_cpu, "was_limit": step.is_generator_limit(),
    });
    json!({
        "nodes": step.model.nodes,
        "pods": step.model.pods,
        "changes_per_second": step.model.changes,
        "measured_seconds": measured.seconds,
        "operations": measured.operations,
        "operations_per_second": step.per_second(measured.operations_in_time),
        "writes": writes.len(),
        "writes_per_second": done,
        "planned_writes_per_second": planned,
        "errors": step.errors_total(),
        "errors_by_code": errors.collect::<BTreeMap<_, _>>(),
        "missed": measured.missed,
        "conflicts": measured.conflicts,
        "lost": measured.lost,
        "latency_us": Latency::from(&writes),
        "watch_lag_us": Latency::from(&step.all_of(|kind| kind == Kind::Lag)),
        "list_us": Latency::from(&step.all_of(|kind| kind == Kind::List)),
        "listed_objects": measured.listed,
        "lists_unfinished": measured.unfinished,
        "lateness_us": Latency::from(&*step.lateness),
        "by_resource": by_resource,
        "reads": reads,
        "storms": storms.collect::<Vec<_>>(),
        "expired_events": measured.expired_events,
        "left_out": step.left_out(),
        "objectives": step.objectives.iter().map(|one| one.json()).collect::<Value>(),
        "held": step.verdict() == Verdict::Met,
        "verdict": step.verdict().name(),
        "generator": generator,
        "client_cpu_us_per_operation": step.per_operation(step.own_us),
        "server_cpu_us_per_operation": step.server.map(|s| step.per_operation(s.cpu_us)),
        "server_rss_bytes": step.server.map(|s| s.rss_bytes),
        "server_cache_bytes": step.server.and_then(|s| s.cache_bytes),
    })
}
