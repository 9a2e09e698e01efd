//! Reads and writes `table.txt`.

use std::collections::BTreeMap;

use crate::measure::{Cost, Load};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/table.txt");

const HEAD: &str = "\
# What each row of rows.toml costs on three members of 2 cores and 8 shards, 5 ms apart.
# A line names the member that is called, and the calls: so many at once, or per round trip.
#
# trips     latency in round trips: of the slowest call, or at a rate the mean
# members   messages between members
# cores     messages between cores
# reads     device reads
# work      allocations and comparisons of byte strings, on all members
# turn      the work of the longest turn
#
# To rewrite it: STOA_RECORD=1 tests/run release costs_
";

/// Each column's name, and by what factor and then what amount a figure may differ.
const COLUMNS: [(&str, f64, f64); 6] = [
    ("trips", 1.0, 0.15),
    ("members", 1.25, 4.0),
    ("cores", 1.25, 8.0),
    ("reads", 1.25, 0.0),
    ("work", 1.5, 100.0),
    ("turn", 2.0, 100.0),
];

const LOAD_WIDTH: usize = 28;

/// The lines of each row, by its name.
#[derive(Default)]
pub struct Table(pub BTreeMap<String, Vec<String>>);

impl Table {
    pub fn read() -> Self {
        let text = std::fs::read_to_string(PATH).unwrap();
        let rows = text.split("\n\n").skip(1).map(|row| {
            let mut lines = row.lines().map(str::to_owned);
            (lines.next().unwrap(), lines.skip(1).collect())
        });
        Self(rows.collect())
    }

    pub fn write(&self) {
        let mut text = HEAD.to_owned();
        let columns = COLUMNS.map(|it| format!("{:>10}", it.0)).concat();
        for (name, lines) in &self.0 {
            text += &format!(
                "\n{name}\n{:LOAD_WIDTH$}{columns}\n{}\n",
                "",
                lines.join("\n")
            );
        }
        std::fs::write(PATH, text).unwrap();
    }

    /// The row's recorded line for the same load as `line`.
    pub fn find(&self, name: &str, line: &str) -> Option<&String> {
        self.0
            .get(name)?
            .iter()
            .find(|it| it.starts_with(&line[..LOAD_WIDTH]))
    }
}

pub fn line(load: Load, Cost { trips, counts }: Cost) -> String {
    let counts = [
        counts.messages,
        counts.mail,
        counts.reads,
        counts.work,
        counts.turn,
    ];
    let counts = counts.map(|count| format!(" {count:>9}")).concat();
    format!("{:LOAD_WIDTH$}{trips:>10.1}{counts}", format!("  {load}"))
}

/// Whether no figure of either line is well above the other's. One that has fallen counts too, or
/// it could rise again unseen.
pub fn is_near(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|line| {
        let figures = line[LOAD_WIDTH..].split_whitespace();
        Vec::from_iter(figures.map(|it| it.parse::<f64>().unwrap()))
    });
    COLUMNS.iter().enumerate().all(|(at, (_, factor, amount))| {
        one[at].max(other[at]) <= one[at].min(other[at]) * factor + amount
    })
}
