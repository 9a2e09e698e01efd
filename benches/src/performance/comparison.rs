//! A side by side in brief: one row of ratios for each load and other server.

use loadgen::progress::Stop;
use loadgen::report::{Run, Table, number};

use crate::Failure;
use crate::markdown::{self, Chart};
use crate::side_by_side::args::Args;
use crate::side_by_side::markdown::machine;
use crate::side_by_side::results::{ETCD, Measured, STOA};
use crate::side_by_side::run::{Ended, Plan, all};
use crate::side_by_side::show;
use crate::side_by_side::workload::{Disk, Figure};

/// The figures given for Stoa itself.
const OWN: [Figure; 3] = [Figure::Throughput, Figure::P99, Figure::ServerCpu];

const COMPARED: [Figure; 5] = [
    Figure::Throughput,
    Figure::P50,
    Figure::P99,
    Figure::ServerCpu,
    Figure::Memory,
];

pub enum Form {
    Table,
    /// The table, the machine and charts.
    Headline,
    /// A column for each layout of executors and shards.
    Layouts,
    /// The same, and a chart of CPU against shards.
    ByShards,
}

pub fn measure(args: &Args, form: Form, stop: Stop) -> Result<String, Failure> {
    let plan = args.plan()?;
    let ended = all(&plan, stop);
    if let Some(early) = ended.early {
        return Err(early.into());
    }
    let disks = plan.disks.iter();
    let measured: Vec<_> = disks
        .flat_map(|(disk, _)| ended.results.on(*disk))
        .collect();
    let layout = show::layout(&ended, &plan.sides[STOA].name).unwrap_or_default();
    let table = || {
        format!("A member of Stoa ran {layout}.\n\n") + &markdown::table(&table(&plan, &measured))
    };
    Ok(match form {
        Form::Table => table(),
        Form::Headline => headline(&plan, &measured, table()),
        Form::Layouts => layouts(&plan, &ended, &measured),
        Form::ByShards => layouts(&plan, &ended, &measured) + &by_shards(args, &plan, &measured),
    })
}

fn headline(plan: &Plan, measured: &[Measured<'_>], table: String) -> String {
    let (servers, host) = (show::names(plan).join(" and "), Run::now(false).machine);
    let about = format!("{servers} on {}; {}.", machine(&host), show::disk(plan));
    let chart = |title, figure| {
        let bar = |it: &Measured<'_>| Some((name(it), it.ratio(figure, (STOA, ETCD))?.median));
        let (label, bars) = ("Stoa / etcd", measured.iter().filter_map(bar).collect());
        markdown::chart(&Chart { title, label, bars })
    };
    let rates = chart("Operations a second: more is better", Figure::Throughput);
    let costs = chart("CPU for each: less is better", Figure::ServerCpu);
    [markdown::paragraph(&about), table, rates, costs].concat()
}

fn layouts(plan: &Plan, ended: &Ended, measured: &[Measured<'_>]) -> String {
    let mut columns = vec!["load".to_owned(), "Stoa / etcd".to_owned()];
    let names = plan.ratios.iter().map(|(of, _)| &plan.sides[*of].name);
    columns.extend(names.map(|it| show::layout(ended, it).unwrap_or(it.clone())));
    let mut rows = Vec::new();
    for load in measured {
        for (label, figure) in [("CPU", Figure::ServerCpu), ("rate", Figure::Throughput)] {
            let mut row = vec![name(load), label.to_owned()];
            let ratios = plan.ratios.iter().map(|pair| load.ratio(figure, *pair));
            row.extend(ratios.map(markdown::spread));
            rows.push(row);
        }
    }
    markdown::table(&Table::new("", columns, rows))
}

/// Bars, since Mermaid gives lines no legend.
fn by_shards(args: &Args, plan: &Plan, measured: &[Measured<'_>]) -> String {
    let mut bars = Vec::new();
    for load in measured {
        for (shards, pair) in args.shards.iter().zip(&plan.ratios) {
            let cost = load.ratio(Figure::ServerCpu, *pair);
            bars.extend(cost.map(|it| (format!("{} on {shards}", name(load)), it.median)));
        }
    }
    let (title, label) = ("CPU for each, by shards: less is better", "Stoa / etcd");
    markdown::chart(&Chart { title, label, bars })
}

fn name(measured: &Measured<'_>) -> String {
    match measured.disk {
        Disk::Plain => measured.workload.name.to_owned(),
        disk => format!("{}, {}", measured.workload.name, disk.name()),
    }
}

fn table(plan: &Plan, measured: &[Measured<'_>]) -> Table {
    let mut rows = Vec::new();
    for load in measured {
        for (to, side) in plan.sides.iter().enumerate().skip(ETCD) {
            let own = |figure| load.side(STOA, figure).filter(|_| to == ETCD);
            let own = OWN.map(|figure| own(figure).map(|it| number::plain(it.median)));
            let mut row = vec![name(load)];
            row.extend(own.map(Option::unwrap_or_default));
            row.push(side.name.clone());
            row.extend(COMPARED.map(|figure| markdown::spread(load.ratio(figure, (STOA, to)))));
            rows.push(row);
        }
    }
    let columns = [
        "load",
        "per second",
        "p99, us",
        "CPU each, us",
        "divided by",
    ];
    let ratios = ["rate", "p50", "p99", "CPU", "memory"];
    Table::new("", columns.into_iter().chain(ratios), rows)
}
