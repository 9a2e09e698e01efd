//! Builds the `capacity` report.

use serde_json::{Value, json};

use super::Args;
use super::answer::{Answer, TOPICS, Topic};
use super::question::{answer, spare};
use super::run::{AllFound, Found};
use super::search::SearchResult;
use super::sizing::Sizing;
use super::trial::Trial;
use crate::measured::errors_json;
use crate::report::{self, Latency, Part, Plot, Report, Table, Tone, number};

fn ms(nanos: u64) -> String {
    format!("{:.2}", nanos as f64 / 1e6)
}

pub fn report(args: &Args, found: &AllFound) -> Report {
    let mut parts = warnings(found);
    parts.push(Part::Table(rates(found)));
    for one in &found.all {
        parts.push(Part::Table(steps(one)));
        parts.push(curve(&name(one), &one.searched));
        if let Some(Ok(outage)) = &one.sizing.outage {
            parts.push(curve("one member down", &outage.searched));
        }
    }
    parts.extend(plots(found));
    parts.extend(found.all.iter().flat_map(plan));
    let (mut tone, mut verdict) = verdict(args, found);
    let shortfalls = found
        .all
        .iter()
        .flat_map(|one| one.sizing.shortfalls(found.quota_bytes));
    for shortfall in shortfalls {
        if tone != Tone::Bad && !verdict.contains(&shortfall) {
            (tone, verdict) = (Tone::Fair, format!("{verdict} {shortfall}"));
        }
    }
    let hold = args.hold.as_secs_f64();
    let mut facts = vec![
        ("endpoints", args.client.endpoints.join(", ")),
        ("objective", args.objective.text().to_owned()),
        ("held for, seconds", format!("{hold:.0}")),
        ("connections", args.connections.to_string()),
        ("keys", args.keys.to_string()),
        ("seed", args.seed.to_string()),
    ];
    if let Some((model, asked)) = &found.asked {
        let writes = model.writes_per_second();
        facts.push(("asked for, operations a second", format!("{asked:.0}")));
        facts.push(("of these writes", format!("{writes:.0}")));
        facts.push(("bytes of its objects", model.bytes().to_string()));
    }
    Report {
        command: "capacity",
        title: "Highest rates that meet the objective".to_owned(),
        verdict: Some((tone, verdict)),
        facts: report::facts(facts),
        parts,
        json: all(args, found),
    }
}

fn verdict(args: &Args, found: &AllFound) -> (Tone, String) {
    let tone = if found.is_met() {
        Tone::Good
    } else {
        Tone::Bad
    };
    if found.is_cut {
        return (
            Tone::Bad,
            "No verdict: the search was ended early.".to_owned(),
        );
    }
    if let Some((model, asked)) = &found.asked {
        if !found.is_known() {
            let text = format!(
                "No verdict: the cluster needs {asked:.0} operations a second, and --max-rate \
                 ended the search at {:.0}, which met the objective.",
                found.kubernetes()
            );
            return (Tone::Bad, text);
        }
        return (tone, answer(model, *asked, found.kubernetes()));
    }
    let objective = args.objective.text();
    let each = found.all.iter().map(|one| match one.searched.found {
        Some(_) => format!("{:.0} {} a second", one.searched.rate(), one.name),
        None => format!("no rate of {}", one.name),
    });
    let each: Vec<String> = each.collect();
    (tone, format!("{} met {objective}.", each.join(", ")))
}

fn warnings(found: &AllFound) -> Vec<Part> {
    let mut warnings = Vec::new();
    if found.is_cut {
        let text = "The search was ended early; results are partial.";
        warnings.push(Part::Warning(text.to_owned()));
    }
    for one in found
        .all
        .iter()
        .filter(|one| one.searched.is_client_bound())
    {
        warnings.push(Part::Warning(format!(
            "In the search of {} the load generator was the bottleneck, so the server may be \
             faster.",
            one.name
        )));
    }
    for outage in found
        .all
        .iter()
        .filter_map(|one| one.sizing.outage.as_ref())
    {
        if let Err(why) = outage.as_ref().and_then(|outage| outage.rejoin.as_ref()) {
            warnings.push(Part::Warning(format!(
                "--member-down is incomplete: {why}."
            )));
        }
        if outage
            .as_ref()
            .is_ok_and(|outage| outage.searched.is_client_bound())
        {
            let text = "With one member down the load generator was the bottleneck.";
            warnings.push(Part::Warning(text.to_owned()));
        }
    }
    warnings
}

fn rates(found: &AllFound) -> Table {
    let row = |one: &Found| {
        let mut row = vec![
            one.name.to_string(),
            one.value_bytes.to_string(),
            format!("{:.0}", one.searched.rate()),
        ];
        let at = |quantile| {
            one.searched
                .answer()
                .map(|h| h.latencies.value_at_quantile(quantile))
        };
        let cell = |nanos: Option<u64>| nanos.map_or_else(String::new, ms);
        row.extend([0.5, 0.99, 0.999, 1.0].map(|quantile| cell(at(quantile))));
        row
    };
    let columns = [
        "workload",
        "value bytes",
        "per second",
        "p50 ms",
        "p99 ms",
        "p99.9 ms",
        "max ms",
    ];
    Table::new("Highest rates", columns, found.all.iter().map(row))
}

fn steps(one: &Found) -> Table {
    let row = |(held, is_met): &(Trial, bool)| {
        vec![
            format!("{:.0}", held.rate),
            format!("{:.0}", held.seconds),
            held.operations().to_string(),
            held.errors_total().to_string(),
            ms(held.latencies.value_at_quantile(0.5)),
            ms(held.latencies.value_at_quantile(0.99)),
            match (is_met, held.is_late(), held.is_overrun) {
                (true, ..) => "yes",
                (_, true, _) => "no, load generator was late",
                (.., true) => "no, fell behind",
                _ => "no",
            }
            .to_owned(),
        ]
    };
    let columns = [
        "per second",
        "seconds",
        "operations",
        "errors",
        "p50 ms",
        "p99 ms",
        "met",
    ];
    Table::new(
        format!("Rates tried: {}, {} bytes", one.name, one.value_bytes),
        columns,
        one.searched.steps.iter().map(row),
    )
}

fn name(one: &Found) -> String {
    format!("{}, {} bytes", one.name, one.value_bytes)
}

/// Latency against rate, by the last trial of each rate.
fn curve(name: &str, searched: &SearchResult) -> Part {
    let mut trials: Vec<&Trial> = searched.steps.iter().rev().map(|(held, _)| held).collect();
    trials.retain(|held| !held.latencies.is_empty());
    trials.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    trials.dedup_by_key(|held| held.rate);
    let line = |(name, quantile): (&str, f64)| {
        let point = |held: &&Trial| (held.rate, held.latencies.value_at_quantile(quantile) as f64);
        (name.to_owned(), trials.iter().map(point).collect())
    };
    Part::Plot(Plot::Rates {
        title: format!("Latency against rate: {name}"),
        series: [("p99", 0.99), ("p50", 0.5)].map(line).into(),
    })
}

fn plan(one: &Found) -> Vec<Part> {
    let (demand, answers) = (&one.sizing.demand, one.sizing.answers());
    let load = format!(
        "For {} operations a second{}, {} keys and {} s of history.",
        number::plain(demand.operations_per_second),
        if demand.given {
            ""
        } else {
            " (the highest rate; see --plan-rate)"
        },
        number::plain(demand.keys),
        number::plain(demand.history_seconds),
    );
    let row = |(topic, answer): (&Topic, &Answer)| {
        let value = answer
            .value
            .map_or("–".to_owned(), |value| topic.unit.show(value));
        [topic.name.to_owned(), value, answer.basis.to_owned()]
    };
    let all = || TOPICS.iter().zip(&answers);
    let mut parts = vec![
        Part::Heading(format!("Plan: {}", name(one))),
        Part::Text(load),
        Part::Table(Table::new(
            "Answers",
            ["question", "answer", "basis"],
            all().map(row),
        )),
    ];
    for (topic, answer) in all() {
        parts.push(Part::Text(format!("{}: {}.", topic.name, answer.from)));
    }
    parts
}

fn plan_json(sizing: &Sizing) -> Value {
    let mut plan = json!({ "demand": sizing.demand });
    for (topic, answer) in TOPICS.iter().zip(sizing.answers()) {
        plan[topic.key] = json!(answer);
    }
    if let Some(Ok(outage)) = &sizing.outage {
        let steps = outage.searched.steps.iter();
        plan["member_down_steps"] = steps
            .map(|(held, is_met)| step_json(held, *is_met))
            .collect();
    }
    plan
}

fn plots(found: &AllFound) -> Vec<Part> {
    let curve = |one: &Found| Some((name(one), one.searched.answer()?.latencies.clone()));
    let bar = |one: &Found| {
        (
            name(one),
            vec![("per second".to_owned(), one.searched.rate())],
        )
    };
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

fn step_json(held: &Trial, is_met: bool) -> Value {
    json!({
        "rate": held.rate, "seconds": held.seconds, "operations": held.operations(),
        "errors": held.errors_total(), "errors_by_code": errors_json(&held.errors), "met": is_met,
        "fell_behind": held.is_overrun, "client_was_late": held.is_late(),
        "latency_us": Latency::from(&held.latencies),
        "lateness_us": Latency::from(&held.lateness),
    })
}

fn all(args: &Args, found: &AllFound) -> Value {
    let searches = found.all.iter().map(|one| {
        let steps = one.searched.steps.iter();
        json!({
            "workload": one.name.to_string(),
            "value_bytes": one.value_bytes,
            "operations_per_second": one.searched.rate(),
            "latency_us": one.searched.answer().map(|held| Latency::from(&held.latencies)),
            "client_was_limit": one.searched.is_client_bound(),
            "client_cpu_seconds": one.own_us() as f64 / 1e6,
            "server_cpu_seconds": one.server().map(|server| server.cpu_us as f64 / 1e6),
            "server_rss_bytes": one.server().map(|server| server.rss_bytes),
            "plan": plan_json(&one.sizing),
            "steps": steps.map(|(held, is_met)| step_json(held, *is_met)).collect::<Vec<_>>(),
        })
    });
    let question = found.asked.as_ref().map(|(model, asked)| {
        let most = found.kubernetes();
        let is_known = found.is_known();
        json!({
            "nodes": model.nodes, "pods": model.pods, "changes_per_second": model.changes,
            "operations_per_second": asked, "writes_per_second": model.writes_per_second(),
            "object_bytes": model.bytes(), "fits": is_known.then(|| spare(*asked, most) >= 0.0),
            "spare": is_known.then(|| spare(*asked, most)),
            "answer": is_known.then(|| answer(model, *asked, most)),
        })
    });
    json!({
        "objective": args.objective.text(),
        "hold_seconds": args.hold.as_secs_f64(),
        "searches": searches.collect::<Vec<_>>(),
        "question": question,
        "met": found.is_known() && found.is_met(),
        "ended_early": found.is_cut,
    })
}
