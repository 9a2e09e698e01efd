//! The results of `scaling` as Markdown.

use std::collections::BTreeSet;

use loadgen::report::{Table, number};

use super::load::Load;
use super::projection::Fit;
use super::{Args, ByRun, Counted, Results, Timed};
use crate::markdown::{self, Chart};
use crate::side_by_side::results::Spread;

/// The core counts for which a rate is projected.
const PROJECTED: [u16; 2] = [16, 64];

pub(super) fn markdown(results: &Results, args: &Args) -> String {
    let roles: &[&str] = match args.nodes {
        1 => &["the lone member"],
        _ => &["the leader", "a follower"],
    };
    let counts = || {
        roles
            .iter()
            .zip(&results.counted)
            .filter(|it| !it.1.is_empty())
    };
    let shards = args
        .shards
        .map_or("as many as executors".to_owned(), |it| it.to_string());
    let mut parts = vec![format!("Members: {}. Shards: {shards}.\n\n", args.nodes)];
    if !results.timed.is_empty() {
        parts.push("Timed:\n\n".to_owned());
        parts.push(markdown::table(&timed(results, args.brief)));
    }
    for (role, counts) in counts() {
        parts.push(markdown::paragraph(&format!(
            "Instructions per operation on {role} (on its busiest executor; messages):"
        )));
        parts.push(markdown::table(&counted(counts)));
    }
    if !results.counted[0].is_empty() {
        parts.push("Instructions per operation on all members (allocations):\n\n".to_owned());
        parts.push(markdown::table(&summed(&results.counted)));
    }
    if !results.copied.is_empty() {
        parts.push("Bytes copied per operation, on one executor:\n\n".to_owned());
        parts.push(markdown::table(&copied(results, roles)));
    }
    // A load that does not grow with the cores cannot keep more of them busy.
    let loads = BTreeSet::from_iter(args.loads.iter().filter(|it| it.fixed_depth().is_none()));
    let projected = Vec::from_iter(loads.into_iter().filter_map(|it| project(results, *it)));
    if !projected.is_empty() {
        parts.push(format!(
            "**Projected** for {}, in multiples of one core's rate:\n\n",
            roles[0]
        ));
        parts.push(markdown::table(&projections(&projected)));
    }
    if !projected.is_empty() && !args.brief {
        let bar = |it: &Projected| Some((it.load.name(), it.speed_ups[0]?));
        parts.push(markdown::chart(&Chart {
            title: &format!("Projected rate on {} cores", PROJECTED[0]),
            label: "times that on one",
            bars: projected.iter().filter_map(bar).collect(),
        }));
    }
    for (role, counts) in counts().filter(|_| !args.brief) {
        parts.push(format!("Counted on each core of {role}:\n\n"));
        parts.push(markdown::table(&each_core(counts)));
    }
    parts.concat()
}

/// The ratios are to the fewest executors.
fn timed(results: &Results, brief: bool) -> Table {
    let figures = if brief { 2 } else { 4 };
    let row = |((load, cores), rounds): (&(Load, u16), &Vec<Timed>)| {
        let fewest = results.timed.range((*load, 0)..).next().map(|it| it.1);
        let own = |figure: fn(&Timed) -> f64| Spread::of(rounds.iter().map(figure));
        let ratio = |figure: fn(&Timed) -> f64| {
            let pairs = rounds.iter().zip(fewest?);
            Spread::of(pairs.map(|(own, base)| figure(own) / figure(base)))
        };
        let (rate, cpu) = (|it: &Timed| it.per_second, |it: &Timed| it.cpu_us);
        let cells = [own(rate), own(cpu), ratio(rate), ratio(cpu)].map(markdown::spread);
        [&[load.name(), cores.to_string()][..], &cells[..figures]].concat()
    };
    let columns = [
        "load",
        "executors",
        "per second",
        "CPU, us",
        "rate, to the fewest executors",
        "CPU, to the same",
    ];
    let columns = columns.into_iter().take(2 + figures);
    Table::new("", columns, results.timed.iter().map(row))
}

fn busiest(counted: &Counted) -> f64 {
    counted.instructions.iter().copied().fold(0.0, f64::max)
}

fn counted(counts: &ByRun<Counted>) -> Table {
    let cell = |counted: &Counted| {
        let all = number::plain(counted.instructions.iter().sum());
        let most = number::plain(busiest(counted));
        let messages: f64 = counted.messages.iter().sum();
        match counted.instructions.len() {
            1 => all,
            _ => format!("{all} ({most}; {messages:.1})"),
        }
    };
    by_run(counts, |run| cell(&counts[&run]))
}

fn summed(members: &[ByRun<Counted>]) -> Table {
    by_run(&members[0], |run| {
        let counts = || members.iter().map(|member| &member[&run]);
        let instructions = number::plain(counts().flat_map(|it| &it.instructions).sum());
        let allocations: f64 = counts().flat_map(|it| &it.allocations).sum();
        format!("{instructions} ({allocations:.1})")
    })
}

fn copied(results: &Results, roles: &[&str]) -> Table {
    let row = |(load, members): (&Load, &Vec<f64>)| {
        let mut row = vec![load.name(), number::plain(members.iter().sum())];
        row.extend(members[..roles.len()].iter().copied().map(number::plain));
        row
    };
    let columns = [&["load", "all members"], roles].concat();
    Table::new("", columns, results.copied.iter().map(row))
}

/// A column for each load of `counts`, and a row for each number of executors.
fn by_run(counts: &ByRun<Counted>, cell: impl Fn((Load, u16)) -> String) -> Table {
    let (loads, cores): (BTreeSet<_>, BTreeSet<_>) = counts.keys().copied().unzip();
    let row = |cores: u16| {
        let cells = loads.iter().map(|load| cell((*load, cores)));
        Vec::from_iter([cores.to_string()].into_iter().chain(cells))
    };
    let names = loads.iter().map(|it| it.name());
    let columns = ["executors".to_owned()].into_iter().chain(names);
    Table::new("", columns, cores.into_iter().map(row))
}

struct Projected {
    load: Load,
    serial_share: Option<f64>,
    speed_ups: [Option<f64>; 2],
}

/// One executor sends no messages, so it is the baseline but no part of the fit. A number of
/// cores that was counted needs no fit.
fn project(results: &Results, load: Load) -> Option<Projected> {
    let counted = |cores| results.counted[0].get(&(load, cores)).map(busiest);
    let several = results.counted[0].range((load, 2)..=(load, u16::MAX));
    let points: Vec<_> = several.map(|(key, it)| (key.1, busiest(it))).collect();
    let fit = Fit::of(&points);
    let on = |cores| counted(cores).or(fit.map(|fit| fit.busiest(cores)));
    let speed_ups = PROJECTED.map(|cores| Some(counted(1)? / on(cores)?));
    speed_ups[0].map(|_| Projected {
        load,
        serial_share: fit.map(Fit::serial_share),
        speed_ups,
    })
}

fn projections(projected: &[Projected]) -> Table {
    let row = |it: &Projected| {
        let share = it.serial_share.map(|it| format!("{:.1}%", 100.0 * it));
        let rate = |times: f64| format!("{times:.1}");
        let [few, many] = it.speed_ups.map(|times| times.map(rate));
        [Some(it.load.name()), share, few, many].map(|it| it.unwrap_or("–".to_owned()))
    };
    let rates = PROJECTED.map(|cores| format!("{cores} cores"));
    let columns = ["load", "serial share", &rates[0], &rates[1]];
    Table::new("", columns, projected.iter().map(row))
}

fn each_core(all: &ByRun<Counted>) -> Table {
    let mut rows = Vec::new();
    for ((load, cores), counted) in all {
        let counts = counted.instructions.iter().zip(&counted.messages);
        rows.extend(counts.enumerate().map(|(core, (instructions, messages))| {
            let name = format!("{} on {cores}", load.name());
            [
                name,
                core.to_string(),
                number::plain(*instructions),
                format!("{messages:.3}"),
            ]
        }));
    }
    Table::new(
        "",
        [
            "load and executors",
            "core",
            "instructions",
            "messages sent",
        ],
        rows,
    )
}
