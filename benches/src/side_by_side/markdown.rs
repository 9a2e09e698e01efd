//! The tables as they go into the manual, with the command, the machine and the date.

use loadgen::machine::Machine;
use loadgen::report::{Part, Run, Table, number};

use super::run::{Ended, Plan};
use super::show;
use crate::markdown::{self, escaped, paragraph};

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
    out += &paragraph(&intro);
    for warning in show::warnings(ended) {
        out += &paragraph(&format!("**{}**", escaped(&warning)));
    }
    for part in show::tables(plan, ended) {
        match part {
            Part::Heading(text) => out += &format!("### {text}\n\n"),
            Part::Text(text) => out += &paragraph(&text),
            Part::Table(table) if table.columns[0] == "load" => {
                out += &markdown::table(&pivot(&table))
            }
            Part::Table(table) => out += &markdown::table(&table),
            Part::Warning(_) | Part::Plot(_) => {}
        }
    }
    out.truncate(out.trim_end().len());
    out + "\n"
}

pub fn machine(machine: &Machine) -> String {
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
