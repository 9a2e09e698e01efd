//! The report of a run: what was measured as tables, plots and JSON.

use loadgen::report::{self, Part, Plot, Report, Table, Tone, number};
use serde_json::{Value, json};
use testkit::target::Kind;
use tuning::device::Device;

use super::results::{ETCD, Judged, Measured, Round, STOA, Spread};
use super::run::{Early, Ended, Plan, ServerRun, Side};
use super::workload::{Disk, Figure, KEYS, PUT_KEYS, VALUE_BYTES};
use crate::markdown::spread as cell;

/// Metrics whose ratios are plotted, with the plot titles.
const PLOTTED: [(Figure, &str); 4] = [
    (Figure::Throughput, "Operations a second: more is better"),
    (Figure::P50, "Median latency: less is better"),
    (Figure::P99, "p99 latency: less is better"),
    (
        Figure::ServerCpu,
        "Server CPU per operation: less is better",
    ),
];

pub fn report(plan: &Plan, ended: &Ended) -> Report {
    let mut parts: Vec<Part> = warnings(ended).into_iter().map(Part::Warning).collect();
    if let Some(first) = plan.ratios.first() {
        parts.push(Part::Heading(format!(
            "Ratios, {}",
            ratio_name(plan, *first)
        )));
        parts.push(Part::Text(
            "Each marker is the median of the rounds' ratios. Its line spans the lowest to the \
             highest round, and a short vertical line marks the target."
                .to_owned(),
        ));
    }
    parts.extend(plots(plan, ended).into_iter().map(Part::Plot));
    // A column for each of many servers would be too wide.
    let is_wide = |table: &Table| table.columns[0] == "load" && plan.sides.len() > 3;
    parts.extend(tables(plan, ended).into_iter().map(|part| match part {
        Part::Table(table) if is_wide(&table) => Part::Table(pivot(&table)),
        part => part,
    }));
    parts.push(Part::Heading("Loads".to_owned()));
    parts.push(Part::Table(loads(plan)));
    Report {
        command: "side-by-side",
        title: format!("{} side by side", names(plan).join(" and ")),
        verdict: verdict(ended, plan),
        facts: facts(plan),
        parts,
        json: json(plan, ended),
    }
}

pub fn names(plan: &Plan) -> Vec<String> {
    let shown = |side: &Side| format!("{} {}", side.name, side.version);
    plan.sides.iter().map(shown).collect()
}

fn ratio_name(plan: &Plan, (of, to): (usize, usize)) -> String {
    format!("{} / {}", plan.sides[of].name, plan.sides[to].name)
}

fn ratios(plan: &Plan) -> impl Iterator<Item = (usize, usize)> {
    plan.ratios.iter().copied()
}

/// Such as `1 executor and 8 shards`, if `server` is a Stoa.
pub fn layout(ended: &Ended, server: &str) -> Option<String> {
    let life = ended.lives.iter().find(|life| life.server == server)?;
    let some = |count, what| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let executors = some(life.executors? as u64, "executor");
    Some(format!("{executors} and {}", some(life.shards?, "shard")))
}

pub(super) fn warnings(ended: &Ended) -> Vec<String> {
    let early = match &ended.early {
        None => return Vec::new(),
        Some(Early::Stopped) => "The run was interrupted".to_owned(),
        Some(Early::Failed(why)) => format!("The run ended early: {}", why.trim()),
    };
    vec![format!("{early}; results are partial.")]
}

fn facts(plan: &Plan) -> Vec<(String, String)> {
    let mut facts = vec![("Disk".to_owned(), disk(plan))];
    let mut fact = |name: &str, value: String| facts.push((name.to_owned(), value));
    if plan.settings.tls {
        fact("TLS", "mutual, for clients and peers".to_owned());
    }
    if plan.settings.nodes > 1 {
        fact("Nodes", plan.settings.nodes.to_string());
    }
    if let Some(role) = plan.settings.only {
        fact("Contacted and measured", format!("only {}", role.name()));
    }
    if let Some(distance) = plan.settings.distance {
        fact(
            "Round trip between members",
            format!("{:.2} ms", distance.millis()),
        );
    }
    fact("Rounds", plan.settings.rounds.to_string());
    if plan.settings.busy_cores > 0 {
        fact("Host", busy_host(plan));
    }
    let [measured, before] = [plan.settings.duration, plan.settings.warm_up].map(|span| {
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        number::latency(nanos)
    });
    fact(
        "Measured",
        format!("{measured} of each load after {before}"),
    );
    let [keys, puts] = [KEYS, PUT_KEYS].map(number::count);
    fact(
        "Usual keys",
        format!("{keys} of 32 B with values of {VALUE_BYTES} B; {puts} for puts"),
    );
    fact("Seed", plan.settings.seed.to_string());
    facts
}

pub(super) fn busy_host(plan: &Plan) -> String {
    match plan.settings.busy_cores {
        0 => "The run adds no background CPU load.".to_owned(),
        1 => "A busy loop runs beside each server.".to_owned(),
        loops => format!("{loops} busy loops run beside each server."),
    }
}

pub fn disk(plan: &Plan) -> String {
    Device::behind(&plan.settings.dir).map_or("unknown".to_owned(), |device| device.summary())
}

/// The first Stoa's shard count, if set explicitly.
fn shards(plan: &Plan) -> Option<u16> {
    match plan.sides[STOA].kind {
        Kind::Stoa(shards) => Some(shards),
        Kind::Etcd | Kind::EtcdAt(_) | Kind::StoaByDefault => None,
    }
}

/// A heading, a description and the tables for each measured kind of disk.
pub(super) fn tables(plan: &Plan, ended: &Ended) -> Vec<Part> {
    let mut parts = Vec::new();
    for (disk, _) in &plan.disks {
        if ended.results.on(*disk).next().is_none() {
            continue;
        }
        parts.push(Part::Heading(disk.title().to_owned()));
        parts.push(Part::Text(disk.about(plan.settings.throttle)));
        if plan.settings.busy_cores > 0 {
            parts.push(Part::Text(busy_host(plan)));
        }
        parts.push(Part::Table(figures(plan, ended, *disk)));
        parts.extend(bars(ended, *disk).map(Part::Table));
        parts.push(Part::Text(lives(ended, *disk)));
    }
    parts
}

fn figures(plan: &Plan, ended: &Ended, disk: Disk) -> Table {
    let row = |(measured, figure): (Measured<'_>, Figure)| {
        let mut cells = vec![measured.workload.name.to_owned(), figure.label().to_owned()];
        cells.extend((0..plan.sides.len()).map(|side| cell(measured.side(side, figure))));
        cells.extend(ratios(plan).map(|pair| cell(measured.ratio(figure, pair))));
        cells
    };
    let all = ended.results.on(disk);
    let all = all.flat_map(|measured| Figure::ALL.map(|figure| (measured, figure)));
    let mut columns = vec!["load".to_owned(), "figure".to_owned()];
    columns.extend(plan.sides.iter().map(|side| side.name.clone()));
    columns.extend(ratios(plan).map(|pair| ratio_name(plan, pair)));
    Table::new(
        "Median of the rounds (lowest–highest)",
        columns,
        all.map(row),
    )
}

fn bars(ended: &Ended, disk: Disk) -> Option<Table> {
    let row = |(measured, judged): (Measured<'_>, Judged)| {
        let figure = judged.bar.1;
        vec![
            format!("{} {}", measured.workload.name, figure.name()),
            aim(&judged),
            cell(judged.ratio),
            if judged.is_reached { "yes" } else { "NO" }.to_owned(),
        ]
    };
    let rows: Vec<_> = judged(ended, disk).into_iter().map(row).collect();
    let columns = ["figure", "target", "ratio", "met"].map(str::to_owned);
    (!rows.is_empty()).then(|| Table::new("Targets", columns.to_vec(), rows))
}

fn judged(ended: &Ended, disk: Disk) -> Vec<(Measured<'_>, Judged)> {
    let of = |measured: Measured<'_>| measured.judged().collect::<Vec<_>>();
    let all = ended.results.on(disk);
    all.flat_map(|m| of(m).into_iter().map(move |j| (m, j)))
        .collect()
}

fn aim(judged: &Judged) -> String {
    let word = if judged.bar.1.is_more_better() {
        "at least"
    } else {
        "at most"
    };
    format!("{word} {}", number::plain(judged.bar.2))
}

/// Summarizes startup times, profiles and write rates on `disk`.
fn lives(ended: &Ended, disk: Disk) -> String {
    let on_disk: Vec<&ServerRun> = ended
        .lives
        .iter()
        .filter(|l| l.disk == disk.name())
        .collect();
    let mut servers: Vec<&str> = on_disk.iter().map(|life| life.server.as_str()).collect();
    servers.sort_unstable();
    servers.dedup();
    let mut said = Vec::new();
    for server in servers.into_iter().rev() {
        let of = || on_disk.iter().filter(|life| life.server == server);
        let starts = Spread::of(of().map(|life| life.start_seconds));
        let mut text = format!("{server} was ready {} s after its start", cell(starts));
        text.extend(layout(ended, server).map(|layout| format!(" on {layout}")));
        let mut profiles: Vec<&str> = of().filter_map(|life| life.profile.as_deref()).collect();
        profiles.sort_unstable();
        profiles.dedup();
        if !profiles.is_empty() {
            text += &format!(" with the profile {}", profiles.join(" or "));
        }
        let writes = of().filter_map(|life| Some(life.disk_writes? as f64 / life.seconds));
        if let Some(writes) = Spread::of(writes) {
            text += &format!(" and wrote {} times a second", cell(Some(writes)));
        }
        said.push(text);
    }
    let mib = |life: &&ServerRun| {
        let wrote = life.beside?;
        Some(wrote.bytes as f64 / f64::from(1 << 20) / (wrote.millis as f64 / 1e3))
    };
    if let Some(rate) = Spread::of(on_disk.iter().filter_map(mib)) {
        said.push(format!(
            "the background writer wrote {} MiB/s",
            cell(Some(rate))
        ));
    }
    said.join("; ") + "."
}

fn loads(plan: &Plan) -> Table {
    let mut rows: Vec<Vec<String>> = Vec::new();
    for load in plan.disks.iter().flat_map(|(_, loads)| loads) {
        let row = vec![
            load.name.to_owned(),
            load.about.to_owned(),
            load.clients_text(plan.settings.asked()),
        ];
        if !rows.contains(&row) {
            rows.push(row);
        }
    }
    Table::new("", ["load", "operation", "clients"], rows)
}

fn plots(plan: &Plan, ended: &Ended) -> Vec<Plot> {
    let plot = |pair: (usize, usize), (figure, title): (Figure, &str)| {
        let spread = |measured: Measured<'_>| {
            let ratio = measured.ratio(figure, pair)?;
            // Goals apply only to ratios against etcd.
            let mut bars = measured.bars().filter(|_| pair.1 == ETCD);
            Some(report::Spread {
                name: measured.workload.name.to_owned(),
                lowest: ratio.lowest,
                middle: ratio.median,
                highest: ratio.highest,
                aim: bars.find(|bar| bar.1 == figure).map(|bar| bar.2),
            })
        };
        let series = |(disk, _): &(Disk, _)| {
            let spreads: Vec<_> = ended.results.on(*disk).filter_map(spread).collect();
            (format!("{} disk", disk.name()), spreads)
        };
        Plot::Spreads {
            title: title.to_owned(),
            label: ratio_name(plan, pair),
            series: plan.disks.iter().map(series).collect(),
        }
    };
    ratios(plan)
        .flat_map(|pair| PLOTTED.map(|plotted| plot(pair, plotted)))
        .collect()
}

fn verdict(ended: &Ended, plan: &Plan) -> Option<(Tone, String)> {
    let on = |(disk, _): &(Disk, _)| judged(ended, *disk);
    let all: Vec<_> = plan.disks.iter().flat_map(on).collect();
    let missed: Vec<String> = all
        .iter()
        .filter(|(_, judged)| !judged.is_reached)
        .map(|(measured, judged)| {
            let ratio = judged.ratio.map(|ratio| number::plain(ratio.median));
            format!(
                "{} {} on the {} disk is {} ({})",
                measured.workload.name,
                judged.bar.1.name(),
                measured.disk.name(),
                ratio.as_deref().unwrap_or("not measured"),
                aim(judged)
            )
        })
        .collect();
    match (all.len(), missed.as_slice()) {
        (0, _) => None,
        (bars, []) => Some((Tone::Good, format!("all {bars} targets met"))),
        (bars, _) => {
            let text = format!("{} of {bars} targets missed: ", missed.len());
            Some((Tone::Fair, text + &missed.join("; ")))
        }
    }
}

fn json(plan: &Plan, ended: &Ended) -> Value {
    let side = |side: &Side| json!({ "name": side.name, "version": side.version });
    let disk = |(disk, _): &(Disk, _)| {
        let loads: Vec<Value> = ended
            .results
            .on(*disk)
            .map(|m| load_json(plan, m))
            .collect();
        json!({ "disk": disk.name(), "about": disk.about(plan.settings.throttle), "loads": loads })
    };
    json!({
        "sides": plan.sides.iter().map(side).collect::<Vec<_>>(),
        "shards": shards(plan),
        "nodes": plan.settings.nodes,
        "round_trip_ms": plan.settings.distance.map(|it| it.millis()),
        "tls": plan.settings.tls,
        "device": Device::behind(&plan.settings.dir).ok(),
        "rounds": plan.settings.rounds,
        "duration_seconds": plan.settings.duration.as_secs_f64(),
        "warm_up_seconds": plan.settings.warm_up.as_secs_f64(),
        "seed": plan.settings.seed,
        "throttle_writes_per_second": plan.settings.throttle,
        "busy_cores": plan.settings.busy_cores,
        "is_whole": ended.early.is_none(),
        "disks": plan.disks.iter().map(disk).collect::<Vec<_>>(),
        "lives": ended.lives,
    })
}

fn load_json(plan: &Plan, measured: Measured<'_>) -> Value {
    let sides = || plan.sides.iter().map(|side| &side.name).enumerate();
    let round = |(number, round): (usize, &Round)| {
        let mut told = json!({ "round": number + 1 });
        for (side, name) in sides() {
            told[name] = json!(round.get(&side));
        }
        told
    };
    let figure = |figure: Figure| {
        let mut told = json!({ "figure": figure.key() });
        for (side, name) in sides() {
            told[name] = json!(measured.side(side, figure));
        }
        for pair in ratios(plan) {
            let (of, to) = (&plan.sides[pair.0].name, &plan.sides[pair.1].name);
            let key = match pair {
                (STOA, ETCD) if plan.has_etcd => "ratio".to_owned(),
                (STOA, _) => format!("ratio_to_{to}"),
                _ => format!("ratio_of_{of}_to_{to}"),
            };
            told[key] = json!(measured.ratio(figure, pair));
        }
        told
    };
    let bar = |judged: Judged| {
        let word = if judged.bar.1.is_more_better() {
            "at_least"
        } else {
            "at_most"
        };
        json!({ "figure": judged.bar.1.key(), word: judged.bar.2, "ratio": judged.ratio,
                "reached": judged.is_reached })
    };
    let workload = measured.workload;
    json!({
        "load": workload.name,
        "workload": workload.operation.name(),
        "clients": workload.clients,
        "connections": workload.conns_to(plan.settings.nodes),
        "rounds": measured.rounds.iter().enumerate().map(round).collect::<Vec<_>>(),
        "figures": Figure::ALL.map(figure),
        "bars": measured.judged().map(bar).collect::<Vec<_>>(),
    })
}

/// Turns a table with a row per load and figure into one with a row per load and server.
pub(super) fn pivot(table: &Table) -> Table {
    let loads: Vec<_> = table.rows.chunk_by(|a, b| a[0] == b[0]).collect();
    let figures = loads.iter().take(1).copied().flatten();
    let mut columns = vec!["load".to_owned(), "server".to_owned()];
    columns.extend(figures.map(|row| row[1].clone()));
    let mut rows = Vec::new();
    for load in loads {
        for (at, server) in table.columns.iter().enumerate().skip(2) {
            let mut row = vec![load[0][0].clone(), server.clone()];
            row.extend(load.iter().map(|figure| figure[at].clone()));
            rows.push(row);
        }
    }
    Table::new("", columns, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pivot_makes_a_row_per_load_and_server() {
        let cells = |row: &str| row.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let by_figure = ["a p50 1 2", "a p99 3 4", "b p50 5 6", "b p99 7 8"].map(cells);
        let table = pivot(&Table::new("", cells("load figure x y"), by_figure));
        assert_eq!(table.columns, cells("load server p50 p99"));
        let by_server = ["a x 1 3", "a y 2 4", "b x 5 7", "b y 6 8"].map(cells);
        assert_eq!(table.rows, by_server);
    }
}
