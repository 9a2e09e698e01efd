//! The results of `scaling` as Markdown.

use loadgen::report::{Table, number};

use super::load::Load;
use super::projection::Fit;
use super::{Counted, Results, Timed};
use crate::markdown::{self, Chart};
use crate::side_by_side::results::Spread;

/// The core counts for which a rate is projected.
const PROJECTED: [u16; 2] = [16, 64];

pub(super) fn markdown(results: &Results, is_brief: bool) -> String {
    let mut parts = Vec::new();
    if !results.timed.is_empty() {
        parts.push("Timed, with ratios to the fewest executors:\n\n".to_owned());
        parts.push(markdown::table(&timed(results)));
    }
    if !results.counted.is_empty() {
        let caption = "Counted for each operation of the node: instructions of all executors / of \
                       the busiest / messages between them.";
        parts.push(markdown::paragraph(caption));
        parts.push(markdown::table(&counted(results)));
    }
    let projected: Vec<_> = Load::ALL
        .iter()
        .filter_map(|it| project(results, *it))
        .collect();
    if !projected.is_empty() {
        parts.push("**Projected** from those counts, not measured:\n\n".to_owned());
        parts.push(markdown::table(&projections(&projected)));
        let bar = |it: &Projected| (it.load.name().to_owned(), it.speed_ups[0]);
        parts.push(markdown::chart(&Chart {
            title: &format!("Projected rate on {} cores", PROJECTED[0]),
            label: "times that on one",
            bars: projected.iter().map(bar).collect(),
        }));
    }
    if !is_brief && !results.counted.is_empty() {
        parts.push("Counted on each core:\n\n".to_owned());
        parts.push(markdown::table(&each_core(results)));
    }
    parts.concat()
}

fn timed(results: &Results) -> Table {
    let row = |((load, cores), rounds): (&(Load, u16), &Vec<Timed>)| {
        let fewest = results.timed.range((*load, 0)..).next().map(|it| it.1);
        let own = |figure: fn(&Timed) -> f64| Spread::of(rounds.iter().map(figure));
        let ratio = |figure: fn(&Timed) -> f64| {
            let pairs = rounds.iter().zip(fewest?);
            Spread::of(pairs.map(|(own, base)| figure(own) / figure(base)))
        };
        let (rate, cpu) = (|it: &Timed| it.per_second, |it: &Timed| it.cpu_us);
        let cells = [own(rate), ratio(rate), own(cpu), ratio(cpu)].map(markdown::spread);
        [&[load.name().to_owned(), cores.to_string()][..], &cells].concat()
    };
    let columns = [
        "load",
        "executors",
        "per second",
        "ratio",
        "CPU each, us",
        "ratio",
    ];
    Table::new("", columns, results.timed.iter().map(row))
}

fn busiest(counted: &Counted) -> f64 {
    counted.instructions.iter().copied().fold(0.0, f64::max)
}

fn counted(results: &Results) -> Table {
    let cell = |counted: &Counted| {
        let all = number::plain(counted.instructions.iter().sum());
        let messages: f64 = counted.messages.iter().sum();
        format!(
            "{all} / {} / {messages:.1}",
            number::plain(busiest(counted))
        )
    };
    let row = |cores: u16| {
        let of = |load| results.counted.get(&(load, cores)).map(cell);
        let cells = Load::ALL.map(|load| of(load).unwrap_or_default());
        [&[cores.to_string()][..], &cells].concat()
    };
    let cores = results.counted.keys().filter(|key| key.0 == Load::Put);
    let columns = std::iter::once("executors").chain(Load::ALL.map(Load::name));
    Table::new("", columns, cores.map(|key| row(key.1)))
}

struct Projected {
    load: Load,
    serial_share: f64,
    speed_ups: [f64; 2],
    /// The timed rate of one executor.
    per_second: Option<f64>,
}

/// One executor sends no messages, so it is the baseline but no part of the fit.
fn project(results: &Results, load: Load) -> Option<Projected> {
    let alone = busiest(results.counted.get(&(load, 1))?);
    let several = results.counted.range((load, 2)..=(load, u16::MAX));
    let points: Vec<_> = several.map(|(key, it)| (key.1, busiest(it))).collect();
    let fit = Fit::of(&points)?;
    let rates = results.timed.get(&(load, 1)).into_iter().flatten();
    Some(Projected {
        load,
        serial_share: fit.serial_share(),
        speed_ups: PROJECTED.map(|cores| alone / fit.busiest(cores)),
        per_second: Spread::of(rates.map(|it| it.per_second)).map(|it| it.median),
    })
}

fn projections(projected: &[Projected]) -> Table {
    let row = |it: &Projected| {
        let share = format!("{:.1}%", 100.0 * it.serial_share);
        let rates = it.speed_ups.map(|times| match it.per_second {
            Some(rate) => format!("{times:.1} ({:.2} million a second)", times * rate / 1e6),
            None => format!("{times:.1}"),
        });
        [[it.load.name().to_owned(), share], rates].concat()
    };
    let rates = PROJECTED.map(|cores| format!("{cores} cores, times the rate of one"));
    let columns = ["load", "serial share", &rates[0], &rates[1]];
    Table::new("", columns, projected.iter().map(row))
}

fn each_core(results: &Results) -> Table {
    let mut rows = Vec::new();
    for ((load, cores), counted) in &results.counted {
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
