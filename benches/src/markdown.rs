//! Paragraphs, tables and charts as they go into the manual. Each ends with an empty line.

use loadgen::report::{Table, number};

use crate::side_by_side::results::Spread;

/// Line width of paragraphs, matching the docs.
const COLUMNS: usize = 100;

pub fn paragraph(text: &str) -> String {
    let (mut out, mut columns) = (String::new(), 0);
    for word in text.split_whitespace() {
        let width = word.chars().count();
        if columns > 0 && columns + 1 + width > COLUMNS {
            out.push('\n');
            columns = 0;
        } else if columns > 0 {
            out.push(' ');
            columns += 1;
        }
        out.push_str(word);
        columns += width;
    }
    out + "\n\n"
}

/// Renders a table, blanking a first cell that repeats the one above.
pub fn table(table: &Table) -> String {
    let mut out = line(&table.columns);
    out.push_str(&format!("|{}\n", "---|".repeat(table.columns.len())));
    let mut above: Option<&String> = None;
    for row in &table.rows {
        let mut cells = row.clone();
        if above.is_some() && above == row.first() {
            cells[0].clear();
        }
        above = row.first();
        out.push_str(&line(&cells));
    }
    out + "\n"
}

fn line(cells: &[String]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| escaped(cell)).collect();
    let line = format!("| {} |\n", cells.join(" | "));
    line.replace("|  |", "| |")
}

fn escaped(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

/// `62,626 (61,020–63,500)`: the median, the lowest and the highest round.
pub fn spread(spread: Option<Spread>) -> String {
    let Some(spread) = spread else {
        return "–".to_owned();
    };
    let [median, lowest, highest] =
        [spread.median, spread.lowest, spread.highest].map(number::plain);
    if lowest == highest {
        median
    } else {
        format!("{median} ({lowest}–{highest})")
    }
}

pub struct Chart<'a> {
    pub title: &'a str,
    /// Of the values.
    pub label: &'a str,
    pub bars: Vec<(String, f64)>,
}

/// A bar chart for Mermaid, which draws it where the manual is read.
pub fn chart(chart: &Chart<'_>) -> String {
    let Chart { title, label, bars } = chart;
    let names = Vec::from_iter(bars.iter().map(|bar| format!("\"{}\"", bar.0))).join(", ");
    let values = Vec::from_iter(bars.iter().map(|bar| format!("{:.2}", bar.1))).join(", ");
    let top = bars.iter().map(|bar| bar.1).fold(1.0, f64::max).ceil();
    format!(
        "```mermaid\nxychart-beta horizontal\n    title \"{title}\"\n    x-axis [{names}]\n    \
         y-axis \"{label}\" 0 --> {top}\n    bar [{values}]\n```\n\n"
    )
}

#[cfg(test)]
mod checks {
    use super::*;

    #[test]
    fn table_cells_are_escaped_and_aligned() {
        let cells = |row: [&str; 3]| row.map(str::to_owned).to_vec();
        let rows = [
            ["put-1", "p50", "0.7 (0.6–0.8)"],
            ["put-1", "p99", "–"],
            ["a|b", "p99", "1"],
        ];
        let shown = table(&Table::new(
            "",
            ["load", "figure", "ratio"],
            rows.map(cells),
        ));
        let expected = "| load | figure | ratio |\n|---|---|---|\n\
                        | put-1 | p50 | 0.7 (0.6–0.8) |\n| | p99 | – |\n| a\\|b | p99 | 1 |\n\n";
        assert_eq!(shown, expected);
    }
}
