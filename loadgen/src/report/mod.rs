//! A command's results and their three output formats: terminal summary, versioned JSON and
//! self-contained HTML.

pub mod number;
pub(crate) mod saved;

mod envelope;
mod html;
mod plot;
mod publish;
mod run;
mod terminal;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::PathBuf;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use publish::check_file;
pub use run::{Run, begin};
pub(crate) use terminal::clean;

const PROGRAM_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Report outputs in addition to the terminal.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Outputs {
    /// Writes all results to this file as JSON; - writes to stdout and moves the summary to stderr
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Writes a report with plots to this file as HTML
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Includes the host name in the JSON and HTML reports
    #[arg(long)]
    pub with_hostname: bool,
}

#[derive(Debug, Default)]
pub struct Report {
    pub command: &'static str,
    /// The main heading, such as `Disk /var/lib/etcd`.
    pub title: String,
    /// The rating and a one-sentence conclusion.
    pub verdict: Option<(Tone, String)>,
    /// Run parameters other than the machine's, as name and value pairs.
    pub facts: Vec<(String, String)>,
    /// Text, tables and plots in display order.
    pub parts: Vec<Part>,
    /// A JSON object with the command's own keys.
    pub json: Value,
}

/// The parts before the first heading, which lead a report, and the others. The facts go between.
fn lead_and_rest(parts: &[Part]) -> (&[Part], &[Part]) {
    let heading = parts.iter().position(|it| matches!(it, Part::Heading(_)));
    parts.split_at(heading.unwrap_or(parts.len()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    /// Nothing went wrong, and there was no objective to meet.
    Plain,
    Good,
    /// Usable, with a caveat.
    Fair,
    /// Inconclusive.
    Open,
    Bad,
}

impl Tone {
    /// Its value in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Tone::Plain | Tone::Good => "good",
            Tone::Fair | Tone::Open => "fair",
            Tone::Bad => "bad",
        }
    }
}

#[derive(Clone, Debug)]
pub enum Part {
    /// The verdict on one of several subjects. On a page, these replace the report's own.
    Verdict(Tone, String),
    Heading(String),
    Text(String),
    /// A highlighted caveat. Before the first heading it applies to the whole run.
    Warning(String),
    Table(Table),
    /// Omitted from terminal output, except for [`Plot::Rates`].
    Plot(Plot),
}

impl Part {
    fn warning(&self) -> Option<&str> {
        match self {
            Part::Warning(text) => Some(text),
            _ => None,
        }
    }
}

impl Report {
    /// Adds a sentence to the verdict, whose tone is then no better than `tone`.
    pub fn qualify(&mut self, tone: Tone, sentence: &str) {
        if let Some((own, text)) = &mut self.verdict {
            *own = tone.max(*own);
            *text = format!("{}. {sentence}", text.trim_end_matches('.'));
        }
    }
}

/// `text` with a capital and a full stop.
pub fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = String::from_iter(letters.next().into_iter().flat_map(char::to_uppercase));
    format!("{first}{}.", letters.as_str().trim_end_matches('.'))
}

pub fn facts<'a>(all: impl IntoIterator<Item = (&'a str, String)>) -> Vec<(String, String)> {
    let fact = |(name, value): (&str, String)| (name.to_owned(), value);
    all.into_iter().map(fact).collect()
}

/// The table of failed calls, if there were any.
pub fn errors(errors: &crate::measured::Errors) -> Option<Part> {
    let all = errors.iter();
    let rows = all.map(|(name, of)| [(*name).to_owned(), number::count(of.0), of.1.clone()]);
    let table = Table::new("Failed calls", ["code", "count", "last message"], rows);
    (!errors.is_empty()).then_some(Part::Table(table))
}

/// A table. All-numeric columns other than the first are right-aligned.
#[derive(Clone, Debug, Default)]
pub struct Table {
    pub title: String,
    /// Names of the columns, with units.
    pub columns: Vec<String>,
    pub rows: Vec<Vec<String>>,
    /// For a heat map, the shade of the cell in each row and column.
    pub heat: HashMap<(usize, usize), f64>,
}

pub struct HeatCell {
    /// Its row and its column.
    pub labels: [String; 2],
    pub text: String,
    /// From -1 (orange) over 0 (no colour) to 1 (blue).
    pub heat: f64,
}

impl Table {
    /// `columns` and `rows` may be arrays, vectors or iterators.
    pub fn new<C: Into<String>, R: Into<Vec<String>>>(
        title: impl Into<String>,
        columns: impl IntoIterator<Item = C>,
        rows: impl IntoIterator<Item = R>,
    ) -> Table {
        Table {
            title: title.into(),
            columns: columns.into_iter().map(Into::into).collect(),
            rows: rows.into_iter().map(Into::into).collect(),
            heat: HashMap::new(),
        }
    }

    /// Rows and columns come in the order of their first cells.
    pub fn heat_map(title: &str, cells: impl Iterator<Item = HeatCell>) -> Table {
        let mut map = Table::new(title, ["load"], Vec::<Vec<String>>::new());
        for cell in cells {
            let [row, column] = cell.labels;
            let y = map.rows.iter().take_while(|it| it[0] != row).count();
            let x = map.columns.iter().take_while(|it| **it != column).count();
            map.rows.resize(map.rows.len().max(y + 1), vec![row]);
            map.columns.resize(map.columns.len().max(x + 1), column);
            map.rows[y].resize(map.columns.len(), String::new());
            map.rows[y][x] = cell.text;
            map.heat.insert((y, x), cell.heat.clamp(-1.0, 1.0));
        }
        map
    }

    /// The CSS colour of a cell, pale enough to read on.
    fn shade(&self, row: usize, column: usize) -> Option<String> {
        let heat = self.heat.get(&(row, column))?;
        let (colour, percent) = (u8::from(*heat < 0.0), heat.abs() * 55.0);
        Some(format!("var(--s{colour}) {percent:.0}%"))
    }

    /// The header and all rows, padded to equal length. Each cell is paired with whether it is
    /// right-aligned.
    fn lines(&self) -> Vec<Vec<(&str, bool)>> {
        let is_right = |i: usize| {
            let mut cells = self.rows.iter().filter_map(|row| row.get(i));
            i > 0 && cells.all(|cell| number::is_numeric(cell))
        };
        let all = || std::iter::once(&self.columns).chain(&self.rows);
        let right: Vec<bool> = (0..all().map(Vec::len).max().unwrap_or(0))
            .map(is_right)
            .collect();
        all()
            .map(|row| {
                let cell = |(i, right): (usize, &bool)| (row.get(i).map_or("", |c| c), *right);
                right.iter().enumerate().map(cell).collect()
            })
            .collect()
    }
}

#[derive(Clone, Debug)]
pub enum Plot {
    /// Latency against the percentile, both on log axes (the percentile as 1/(1-p)).
    Percentiles {
        title: String,
        /// Name and latency histogram (nanoseconds) of each series.
        series: Vec<(String, Histogram<u64>)>,
    },
    /// Latency against rate, both on log axes. A terminal shows the first series.
    Rates {
        title: String,
        /// Name and positive (operations a second, nanoseconds) points of each series, by rate.
        series: Vec<(String, Vec<(f64, f64)>)>,
    },
    Timeline {
        title: String,
        /// The y-axis label, with its unit.
        label: String,
        log: bool,
        /// Name and (seconds since the start, value) points of each series.
        series: Vec<(String, Vec<(f64, f64)>)>,
        /// Intervals to highlight, such as stalls: start and end in seconds, and a label.
        marks: Vec<(f64, f64, String)>,
    },
    /// A bar chart of named values, such as ratios or rates.
    Bars {
        title: String,
        /// The value axis label, with its unit.
        label: String,
        /// Name and (name, value) bars of each group.
        groups: Vec<(String, Vec<(String, f64)>)>,
    },
}

/// A latency summary for JSON output, in microseconds.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Latency {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
    pub mean: f64,
    pub count: u64,
}

impl From<&Histogram<u64>> for Latency {
    /// `histogram` holds nanoseconds.
    fn from(histogram: &Histogram<u64>) -> Latency {
        let us = |nanos: u64| nanos as f64 / 1000.0;
        let at = |quantile| us(histogram.value_at_quantile(quantile));
        Latency {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: us(histogram.max()),
            mean: histogram.mean() / 1000.0,
            count: histogram.len(),
        }
    }
}
