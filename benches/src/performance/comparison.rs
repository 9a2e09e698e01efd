//! A side by side in brief: one row of ratios for each load and other server.

use loadgen::progress::Stop;
use loadgen::report::{Run, Table, number};

use crate::Failure;
use crate::markdown::{self, Chart};
use crate::side_by_side::args::Args;
use crate::side_by_side::markdown::machine;
use crate::side_by_side::results::{ETCD, Measured, STOA};
use crate::side_by_side::run::{Plan, all};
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

/// Runs the comparison. With `is_headline`, the text also names the machine and has charts.
pub fn measure(args: &Args, is_headline: bool, stop: Stop) -> Result<String, Failure> {
    let plan = args.plan()?;
    let ended = all(&plan, stop);
    if let Some(early) = ended.early {
        return Err(early.into());
    }
    let disks = plan.disks.iter();
    let measured: Vec<_> = disks
        .flat_map(|(disk, _)| ended.results.on(*disk))
        .collect();
    let table = markdown::table(&table(&plan, &measured));
    if !is_headline {
        return Ok(table);
    }
    let (servers, host) = (show::names(&plan).join(" and "), Run::now(false).machine);
    let about = format!("{servers} on {}; {}.", machine(&host), show::disk(&plan));
    let chart = |title, figure| {
        let bar = |it: &Measured<'_>| Some((name(it), it.ratio(figure, (STOA, ETCD))?.median));
        let (label, bars) = ("Stoa / etcd", measured.iter().filter_map(bar).collect());
        markdown::chart(&Chart { title, label, bars })
    };
    let rates = chart("Operations a second: more is better", Figure::Throughput);
    let costs = chart("CPU for each: less is better", Figure::ServerCpu);
    Ok([markdown::paragraph(&about), table, rates, costs].concat())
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
