//! The tables as they go into the manual, with the command, the machine and the date.

use loadgen::machine::Machine;
use loadgen::report::{Part, Run, number};

use super::run::{Ended, Plan};
use super::show;
use crate::markdown::{self, escaped, paragraph};

/// Renders the whole section. `command` is the command that produced the results.
pub fn page(plan: &Plan, ended: &Ended, command: &str, run: &Run) -> String {
    let mut out = format!("## Side by side with etcd\n\n    {command}\n\n");
    let date = run.began_text();
    let date = date.split('T').next().unwrap_or_default();
    let nodes = match plan.settings.nodes {
        1 => String::new(),
        nodes => format!(", clusters of {nodes} nodes on this machine"),
    };
    let intro = format!(
        "{date}, {}; {}; {}{nodes}{}. Medians of {} rounds with the lowest and the highest; a \
         ratio is formed within each round. The load generator shares the CPUs.",
        machine(&run.machine),
        show::disk(plan),
        show::names(plan).join(" and "),
        if plan.settings.tls {
            ", mutual TLS"
        } else {
            ""
        },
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
                out += &markdown::table(&show::pivot(&table))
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
