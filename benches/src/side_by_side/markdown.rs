//! The tables as they go into the manual, with the command, the machine and the date.

use loadgen::machine::Machine;
use loadgen::report::{Part, Run, Table, number};

use super::run::{Ended, Plan};
use super::show;

/// Line width of paragraphs, matching the docs.
const COLUMNS: usize = 100;

/// Renders the whole section. `command` is the command that produced the results.
pub fn page(plan: &Plan, ended: &Ended, command: &str, run: &Run) -> String {
    let mut out = format!("## Side by side with etcd\n\n    {command}\n\n");
    let date = run.began_text();
    let date = date.split('T').next().unwrap_or_default();
    let shards = show::shards(plan).map(|shards| format!(" with {shards} shards"));
    let names = show::names(plan);
    let (stoa, others) = names.split_first().map_or(("", &[][..]), |(a, b)| (a, b));
    let nodes = match plan.settings.nodes {
        1 => String::new(),
        nodes => format!(", clusters of {nodes} nodes on this machine"),
    };
    let intro = format!(
        "{date}, {}; {}; {stoa}{} against {}{nodes}, default flags. Medians of {} rounds with the \
         lowest and the highest; a ratio is formed within each round. The load generator shares \
         the CPUs.",
        machine(&run.machine),
        show::disk(plan),
        shards.unwrap_or_default(),
        others.join(" and "),
        plan.settings.rounds
    );
    paragraph(&mut out, &intro);
    for warning in show::warnings(ended) {
        paragraph(&mut out, &format!("**{}**", escaped(&warning)));
    }
    for part in show::tables(plan, ended) {
        match part {
            Part::Heading(text) => out += &format!("### {text}\n\n"),
            Part::Text(text) => paragraph(&mut out, &text),
            Part::Table(table) if table.columns[0] == "load" => rows(&mut out, &pivot(&table)),
            Part::Table(table) => rows(&mut out, &table),
            Part::Warning(_) | Part::Plot(_) => {}
        }
    }
    out.truncate(out.trim_end().len());
    out + "\n"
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

fn paragraph(out: &mut String, text: &str) {
    let mut columns = 0;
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
    out.push_str("\n\n");
}

/// Turns a table with a row per load and figure into one with a row per load and server.
fn pivot(table: &Table) -> Table {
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

/// Renders a table, blanking a first cell that repeats the one above.
fn rows(out: &mut String, table: &Table) {
    out.push_str(&line(&table.columns));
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
    out.push('\n');
}

fn line(cells: &[String]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| escaped(cell)).collect();
    let line = format!("| {} |\n", cells.join(" | "));
    line.replace("|  |", "| |")
}

fn escaped(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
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

    #[test]
    fn table_cells_are_escaped_and_aligned() {
        let cells = |row: [&str; 3]| row.map(str::to_owned).to_vec();
        let table = Table {
            title: String::new(),
            columns: cells(["load", "figure", "ratio"]),
            rows: vec![
                cells(["put-1", "p50", "0.7 (0.6–0.8)"]),
                cells(["put-1", "p99", "–"]),
                cells(["a|b", "p99", "1"]),
            ],
        };
        let mut out = String::new();
        rows(&mut out, &table);
        let expected = "| load | figure | ratio |\n|---|---|---|\n\
                        | put-1 | p50 | 0.7 (0.6–0.8) |\n| | p99 | – |\n| a\\|b | p99 | 1 |\n\n";
        assert_eq!(out, expected);
    }
}
