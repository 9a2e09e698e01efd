//! Builds the `capacity` report.

use serde_json::{Value, json};

use super::run::{AllFound, Found};
use super::sizing::Sizing;
use super::trial::Trial;
use super::verdict::Conclusion;
use super::{Args, estimate};
use crate::judge::{Doubt, Verdict};
use crate::measured::errors_json;
use crate::report::{self, Latency, Part, Plot, Report, Table, number};
use crate::search::{Search, Step};

pub fn report(args: &Args, found: &AllFound) -> Report {
    let searched = || found.all.iter().filter(|it| !it.searched.steps.is_empty());
    let (mut parts, has_trials) = (warnings(found), searched().next().is_some());
    let played = found.all.iter().flat_map(|one| &one.played);
    parts.extend(played.flat_map(|played| played.tables()));
    parts.extend(has_trials.then(|| Part::Table(rates(found))));
    parts.extend(
        found
            .all
            .iter()
            .flat_map(|one| plan(one, found.quota_bytes)),
    );
    parts.extend(has_trials.then(|| Part::Heading("Trials".to_owned())));
    for one in searched() {
        parts.push(Part::Table(steps(args, one)));
        parts.push(curve(&name(one), &one.searched));
        if let Some(Ok(outage)) = &one.sizing.outage {
            parts.push(curve("one member down", &outage.searched));
        }
    }
    parts.extend(plots(found).into_iter().filter(|_| has_trials));
    let verdict = Conclusion::of(args, found);
    let mut facts = args.facts(&found.all[0].sizing.shape);
    facts.push(("objective", args.objective(found.all[0].name).into()));
    facts.push(("final trial", format!("{:?}", args.hold)));
    Report {
        command: "capacity",
        title: match args.question {
            Some(model) => format!("Capacity for {} nodes", number::count(model.nodes as u64)),
            None => "Highest rates that meet the objective".to_owned(),
        },
        json: all(args, found, &verdict),
        verdict: Some((verdict.tone, verdict.text)),
        facts: report::facts(facts),
        parts,
    }
}

/// The trial in which the generator limited a search, if any.
fn generator_limit(found: &AllFound) -> Option<&Trial> {
    let mut all = found.all.iter().map(|one| &one.searched);
    let limited = all.find(|it| it.limit() == Some(Doubt::Generator))?;
    Some(&limited.ceiling()?.trial)
}

fn warnings(found: &AllFound) -> Vec<Part> {
    let cut = "The run was ended early; results are partial.";
    let mut all = Vec::from_iter(found.is_cut.then(|| cut.to_owned()));
    if let Some(trial) = generator_limit(found) {
        let late = "The load generator sent late, so the server may be faster. Give it idle CPUs.";
        all.push(trial.outcome.effort.warning().unwrap_or(late.to_owned()));
    }
    for outage in found.all.iter().flat_map(|one| &one.sizing.outage) {
        if let Err(why) = outage.as_ref().and_then(|outage| outage.rejoin.as_ref()) {
            all.push(format!("--member-down is incomplete: {why}."));
        }
    }
    all.into_iter().map(Part::Warning).collect()
}

fn rates(found: &AllFound) -> Table {
    let row = |one: &Found| {
        let (searched, store) = (&one.searched, one.sizing.footprint);
        let row = [
            name(one),
            number::count(store.keys),
            store.store_bytes.map(number::bytes).unwrap_or_default(),
            number::at_least(searched.limit().is_some(), &number::rate(searched.size())),
        ];
        let latencies = searched.answer().map(|it| it.trial.latencies());
        number::percentiles(&row, &latencies.unwrap_or_else(crate::measured::histogram))
    };
    let columns = [["workload", "keys", "store", "rate"], number::PERCENTILES].concat();
    Table::new("Highest rates", columns, found.all.iter().map(row))
}

fn steps(args: &Args, one: &Found) -> Table {
    let row = |Step { trial, .. }: &Step<Trial>| {
        [
            number::rate(trial.rate),
            number::plain(trial.outcome.results.measured.as_secs_f64()),
            number::count(trial.operations()),
            number::count(trial.errors()),
            number::percentile(&trial.latencies(), 0.5),
            number::percentile(&trial.latencies(), 0.99),
            match trial.outcome.verdict(&args.objective(one.name)) {
                (verdict, _) if verdict.is_within() => "met".to_owned(),
                (Verdict::Inconclusive(doubt), _) => doubt.text().to_owned(),
                (_, limits) => format!("missed {limits}"),
            },
        ]
    };
    let columns = ["rate", "seconds", "count", "errors", "p50", "p99", "result"];
    let title = format!("Rates tried: {}", name(one));
    Table::new(title, columns, one.searched.steps.iter().map(row))
}

fn name(one: &Found) -> String {
    format!("{}, {} bytes", one.name, one.value_bytes)
}

/// Latency against rate, by the last trial of each rate.
fn curve(name: &str, searched: &Search<Trial>) -> Part {
    let mut trials: Vec<&Trial> = searched.steps.iter().rev().map(|it| &it.trial).collect();
    trials.retain(|it| !it.latencies().is_empty());
    trials.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    trials.dedup_by_key(|it| it.rate);
    let line = |(name, quantile): (&str, f64)| {
        let point = |it: &&Trial| (it.rate, it.latencies().value_at_quantile(quantile) as f64);
        (name.to_owned(), trials.iter().map(point).collect())
    };
    Part::Plot(Plot::Rates {
        title: format!("Latency against rate: {name}"),
        series: [("p99", 0.99), ("p50", 0.5)].map(line).into(),
    })
}

fn plan(one: &Found, quota_bytes: Option<u64>) -> Vec<Part> {
    let (sizing, shape) = (&one.sizing, &one.sizing.shape);
    let has = |key: &str| match key {
        "quota_bytes" => quota_bytes,
        "memory_bytes" => shape.memory_limit_bytes,
        "cores" => shape.cores.map(|cores| cores as u64),
        _ => None,
    };
    let answers = sizing.answers();
    let mut table = estimate::table(&answers);
    table.columns.push("this cluster has".to_owned());
    for (row, (topic, _)) in table.rows.iter_mut().zip(&answers) {
        row.push(has(topic.key).map_or(String::new(), |it| topic.unit.show(it as f64)));
    }
    let mut parts = vec![
        Part::Heading(format!("Plan: {}", name(one))),
        estimate::load(sizing),
        Part::Table(table),
    ];
    parts.extend(estimate::reasons(&answers));
    parts
}

fn plan_json(sizing: &Sizing) -> Value {
    let mut plan = estimate::json(sizing);
    if let Some(Ok(outage)) = &sizing.outage {
        plan["member_down_steps"] = outage.searched.steps.iter().map(step_json).collect();
    }
    plan
}

fn plots(found: &AllFound) -> Vec<Part> {
    let curve = |one: &Found| Some((name(one), one.searched.answer()?.trial.latencies()));
    let rate = |one: &Found| ("per second".to_owned(), one.searched.size());
    let bar = |one| (name(one), vec![rate(one)]);
    vec![
        Part::Plot(Plot::Bars {
            title: "Highest rates".to_owned(),
            label: "operations a second".to_owned(),
            groups: found.all.iter().map(bar).collect(),
        }),
        Part::Plot(Plot::Percentiles {
            title: "Latency at the highest rate".to_owned(),
            series: found.all.iter().filter_map(curve).collect(),
        }),
    ]
}

fn step_json(Step { trial, verdict, .. }: &Step<Trial>) -> Value {
    let results = &trial.outcome.results;
    json!({
        "rate": trial.rate, "seconds": results.measured.as_secs_f64(), "met": verdict.is_within(),
        "operations": trial.operations(), "errors": trial.errors(),
        "errors_by_code": errors_json(&results.errors), "fell_behind": trial.outcome.has_backlog(),
        "client_was_late": trial.outcome.late_ns().is_some(),
        "latency_us": Latency::from(&trial.latencies()),
        "lateness_us": Latency::from(&*results.lateness),
    })
}

fn all(args: &Args, found: &AllFound, verdict: &Conclusion) -> Value {
    let searches = found.all.iter().map(|one| {
        let (searched, store) = (&one.searched, one.sizing.footprint);
        let outcomes = || searched.steps.iter().map(|it| &it.trial.outcome);
        let servers = || outcomes().filter_map(|it| it.server);
        json!({
            "workload": one.name.to_string(), "value_bytes": one.value_bytes,
            "keys": store.keys, "planned_keys": one.planned_keys, "store_bytes": store.store_bytes,
            "steady_state": !searched.steps.is_empty() && one.unsteady().is_none(),
            "operations_per_second": searched.size(), "limited_by": searched.limit(),
            "latency_us": searched.answer().map(|it| Latency::from(&it.trial.latencies())),
            "client_was_limit": searched.limit() == Some(Doubt::Generator),
            "client_cpu_seconds": outcomes().map(|it| it.client_cpu_us).sum::<u64>() as f64 / 1e6,
            "server_cpu_seconds": servers().map(|it| it.cpu_us as f64 / 1e6).reduce(|a, b| a + b),
            "server_rss_bytes": servers().map(|it| it.rss_bytes).max(),
            "server_cache_bytes": servers().filter_map(|it| it.cache_bytes).max(),
            "objective": args.objective(one.name), "plan": plan_json(&one.sizing),
            "steps": searched.steps.iter().map(step_json).collect::<Value>(),
        })
    });
    let limit = generator_limit(found);
    let trial = limit.or(found.all[0].searched.answer().map(|it| &it.trial));
    let mut generator = json!(trial.map(|trial| trial.outcome.generator_json()));
    generator["was_limit"] = limit.is_some().into();
    json!({
        "objective": args.objective(found.all[0].name), "hold_seconds": args.hold.as_secs_f64(),
        "searches": searches.collect::<Value>(), "question": verdict.question,
        "verdict": verdict.verdict.name(), "met": verdict.verdict == Verdict::Met,
        "ended_early": found.is_cut, "generator": generator,
    })
}
