//! The results of a run as Markdown: in full, or in one of the manual's brief forms.

use loadgen::machine::Machine;
use loadgen::report::{Run, Table, number};
use tuning::device::Device;

use super::results::{ETCD, Measured, STOA};
use super::run::{Ended, Plan, Side};
use super::workload::{Disk, Figure};
use crate::markdown::{self, Chart};

type Column = (&'static str, Figure);

/// The figures given for Stoa itself.
const OWN: [Column; 3] = [
    ("per second", Figure::Throughput),
    ("p99, us", Figure::P99),
    ("CPU, us", Figure::ServerCpu),
];

/// In a closed loop on an even disk, the median latency follows from the rate.
const COMPARED: [Column; 4] = [
    ("rate", Figure::Throughput),
    ("p99", Figure::P99),
    ("CPU", Figure::ServerCpu),
    ("memory", Figure::Memory),
];

pub enum Form {
    /// The machine, and every figure of every server and ratio.
    Full,
    /// Stoa's main figures, and their ratios to etcd's.
    Table,
    /// The table and the median latency.
    WithMedian,
    /// The table, the machine and a chart.
    Headline,
    /// The CPU of each layout of executors and shards.
    Layouts,
    /// The default runtime against the others.
    Runtimes,
    /// The latencies of both servers, with the distance and the clients' member.
    Latency,
}

pub fn render(plan: &Plan, ended: &Ended, form: Form) -> String {
    let disks = plan.disks.iter();
    let measured: Vec<_> = disks
        .flat_map(|(disk, _)| ended.results.on(*disk))
        .collect();
    let layout = layout(ended, &plan.sides[STOA].name).unwrap_or_default();
    let ran = |table| format!("Stoa ran {layout}.\n\n{}", markdown::table(&table));
    match form {
        Form::Full => about(plan) + &ran(full(plan, &measured)) + system_calls(plan),
        Form::Table => ran(table(&measured, &[])),
        Form::WithMedian => ran(table(&measured, &[("p50", Figure::P50)])),
        Form::Headline => headline(plan, &measured, ran(table(&measured, &[]))),
        Form::Layouts => markdown::table(&layouts(plan, ended, &measured)),
        Form::Latency => markdown::table(&latency(plan, &measured)),
        Form::Runtimes => ran(runtimes(plan, &measured)),
    }
}

/// Names the servers, the machine and the disk.
pub fn about(plan: &Plan) -> String {
    let named = |side: &Side| format!("{} {}", side.name, side.version);
    let servers = Vec::from_iter(plan.sides.iter().map(named)).join(" and ");
    let host = machine(&Run::now(false).machine);
    let disk = Device::behind(&plan.settings.dir).map_or("unknown".to_owned(), |it| it.summary());
    let busy = match plan.settings.busy_cores {
        0 => String::new(),
        loops => format!("; busy loops beside each server: {loops}"),
    };
    let threads = match plan.settings.go_max_procs {
        Some(count) if plan.has_etcd => format!("; etcd has GOMAXPROCS={count}"),
        _ => String::new(),
    };
    markdown::paragraph(&format!("{servers} on {host}; {disk}{busy}{threads}."))
}

fn system_calls(plan: &Plan) -> &'static str {
    match plan.settings.system_calls {
        true => "Counting system calls has slowed the servers.\n",
        false => "System calls are counted only with --system-calls.\n",
    }
}

fn full(plan: &Plan, measured: &[Measured<'_>]) -> Table {
    let mut rows = Vec::new();
    for load in measured {
        for (at, side) in plan.sides.iter().enumerate() {
            let mut row = vec![name(load), side.name.clone()];
            row.extend(Figure::ALL.map(|it| markdown::spread(load.side(at, it))));
            rows.push(row);
        }
        for &(of, to) in &plan.ratios {
            let pair = format!("{} / {}", plan.sides[of].name, plan.sides[to].name);
            let mut row = vec![name(load), pair];
            row.extend(Figure::ALL.map(|it| markdown::spread(load.ratio(it, (of, to)))));
            rows.push(row);
        }
    }
    let figures = Figure::ALL.map(Figure::label);
    Table::new("", ["load", "server"].into_iter().chain(figures), rows)
}

fn headline(plan: &Plan, measured: &[Measured<'_>], table: String) -> String {
    let bar =
        |it: &Measured<'_>| Some((name(it), it.ratio(Figure::Throughput, (STOA, ETCD))?.median));
    let chart = markdown::chart(&Chart {
        title: "Operations a second",
        label: "Stoa / etcd",
        bars: measured.iter().filter_map(bar).collect(),
    });
    [about(plan), table, chart].concat()
}

fn layouts(plan: &Plan, ended: &Ended, measured: &[Measured<'_>]) -> Table {
    let mut columns = vec!["CPU ratio".to_owned()];
    let names = plan.ratios.iter().map(|(of, _)| &plan.sides[*of].name);
    columns.extend(names.map(|it| layout(ended, it).unwrap_or(it.clone())));
    let row = |load: &Measured<'_>| {
        let cost = |pair: &_| markdown::spread(load.ratio(Figure::ServerCpu, *pair));
        let mut row = vec![name(load)];
        row.extend(plan.ratios.iter().map(cost));
        row
    };
    Table::new("", columns, measured.iter().map(row))
}

fn name(measured: &Measured<'_>) -> String {
    match measured.disk {
        Disk::Plain => measured.workload.label(),
        disk => format!("{}, {}", measured.workload.label(), disk.name()),
    }
}

fn table(measured: &[Measured<'_>], more: &[Column]) -> Table {
    let compared = || COMPARED.iter().chain(more);
    let row = |load: &Measured<'_>| {
        let own = |it: Column| load.side(STOA, it.1).map(|it| number::plain(it.median));
        let mut row = vec![name(load)];
        row.extend(OWN.map(own).map(Option::unwrap_or_default));
        row.extend(compared().map(|it| markdown::spread(load.ratio(it.1, (STOA, ETCD)))));
        row.push([STOA, ETCD].map(|side| cache_share(load, side)).join(", "));
        row
    };
    let figures = OWN.iter().chain(compared()).map(|it| it.0);
    let columns = ["load"]
        .into_iter()
        .chain(figures)
        .chain(["cache in memory: Stoa, etcd"]);
    Table::new("", columns, measured.iter().map(row))
}

fn cache_share(load: &Measured<'_>, side: usize) -> String {
    match [Figure::Cache, Figure::Memory].map(|figure| load.side(side, figure)) {
        [Some(cache), Some(all)] => format!("{:.0}%", 100.0 * cache.median / all.median),
        _ => "–".to_owned(),
    }
}

fn latency(plan: &Plan, measured: &[Measured<'_>]) -> Table {
    let apart = plan.settings.distance.map_or(0.0, |it| it.millis());
    let member = plan.settings.only.map_or("all members", |it| it.name());
    let row = |load: &Measured<'_>| {
        let mut row = vec![name(load)];
        row.extend(latency_cells(load));
        row.push(markdown::spread(load.ratio(Figure::P50, (STOA, ETCD))));
        row
    };
    let place = format!("{apart:.1} ms apart, at {member}");
    let columns = [
        &place,
        "p50, ms",
        "etcd's",
        "p99, ms",
        "etcd's",
        "p50 / etcd's",
    ];
    Table::new("", columns, measured.iter().map(row))
}

/// The median of the rounds' latencies.
fn millis(load: &Measured<'_>, side: usize, figure: Figure) -> Option<f64> {
    Some(load.side(side, figure)?.median / 1e3)
}

/// Stoa's and etcd's p50, then their p99.
fn latency_cells(load: &Measured<'_>) -> Vec<String> {
    let cell = |side, figure| millis(load, side, figure).map(number::plain);
    let both = |figure| [STOA, ETCD].map(|side| cell(side, figure).unwrap_or_default());
    [Figure::P50, Figure::P99].map(both).concat()
}

fn runtimes(plan: &Plan, measured: &[Measured<'_>]) -> Table {
    let mut rows = Vec::new();
    for load in measured {
        for (to, side) in plan.sides.iter().enumerate().skip(ETCD + 1) {
            let mut row = vec![name(load), side.name.clone()];
            row.extend(COMPARED.map(|it| markdown::spread(load.ratio(it.1, (STOA, to)))));
            rows.push(row);
        }
    }
    let ratios = COMPARED.map(|it| it.0);
    Table::new("", ["load", "divided by"].into_iter().chain(ratios), rows)
}

/// Such as `1 executor and 8 shards`, if `server` is a Stoa.
fn layout(ended: &Ended, server: &str) -> Option<String> {
    let life = ended.lives.iter().find(|life| life.server == server)?;
    let some = |count, what| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let executors = some(life.executors? as u64, "executor");
    Some(format!("{executors} and {}", some(life.shards?, "shard")))
}

fn machine(machine: &Machine) -> String {
    let kind = match machine.is_virtual {
        Some(true) => "a virtual machine",
        Some(false) | None => "a machine",
    };
    let mut text = format!("{kind} with {} CPUs", machine.cpus);
    if let Some(model) = &machine.cpu_model {
        text += &format!(" ({model})");
    }
    if let Some(bytes) = machine.memory_bytes {
        text += &format!(" and {} of memory", number::bytes(bytes));
    }
    let kernel = machine.kernel.split('-').next().unwrap_or_default();
    text + &format!(", kernel {kernel}")
}
