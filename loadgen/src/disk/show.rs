//! Builds the `disk` report: a verdict per disk, the metrics behind it, all measurements, and
//! plots. Multiple disks share the same tables and plots.

mod plots;

use std::time::Duration;

use runtime::executor::Runtime;

use super::case::{Case, Pattern};
use super::findings::Severity;
use super::json;
use super::judged::Judged;
use super::measure::Measurement;
use super::plan::GROUPED;
use super::verdict::{Class, Judgement, Number};
use crate::report::{self, Part, Report, Table, Tone};

pub fn report(disks: &[Judged], runtime: Runtime, interrupted: bool) -> Report {
    let names: Vec<String> = disks.iter().map(name).collect();
    let mut parts = Vec::new();
    if interrupted {
        let text = "The run was ended early; results are partial.";
        parts.push(Part::Warning(text.to_owned()));
    }
    for disk in disks {
        summary(disk, disks.len() > 1, &mut parts);
    }
    if disks.len() > 1 {
        parts.push(Part::Heading("Devices".to_owned()));
        parts.push(Part::Table(facts_table(disks)));
    }
    parts.push(Part::Heading("Basis of the verdict".to_owned()));
    parts.push(Part::Table(numbers(disks)));
    parts.push(Part::Heading("Measurements".to_owned()));
    parts.push(Part::Table(compared(disks)));
    parts.push(Part::Plot(plots::percentiles(disks)));
    parts.push(Part::Plot(plots::rates(disks)));
    parts.push(Part::Plot(plots::over_time(disks)));
    for disk in disks {
        parts.extend(plots::exhaustion(disk).map(Part::Plot));
        parts.push(Part::Table(everything(disk)));
        parts.extend(missing(disk).map(Part::Text));
    }
    let mut facts = match disks {
        [one] => facts(one),
        // Multiple disks get a comparison table instead.
        _ => Vec::new(),
    };
    facts.push(("WAL runtime".to_owned(), runtime.name().to_owned()));
    Report {
        command: "disk",
        title: format!("Disk {}", names.join(" and ")),
        verdict: Some(verdict(disks)),
        facts,
        parts,
        json: json::disks(disks, runtime.name(), interrupted),
    }
}

fn name(disk: &Judged) -> String {
    disk.results.dir.display().to_string()
}

fn verdict(disks: &[Judged]) -> (Tone, String) {
    let worst = disks.iter().map(Judged::class).min().flatten();
    let tone = match worst {
        None | Some(Class::Unfit) => Tone::Bad,
        Some(Class::Small | Class::Medium) => Tone::Fair,
        Some(Class::Large | Class::Xlarge) => Tone::Good,
    };
    let words: Vec<String> = disks
        .iter()
        .map(|disk| describe(disk, disks.len() > 1))
        .collect();
    (tone, words.join(". "))
}

fn describe(disk: &Judged, several: bool) -> String {
    let reason = disk.reason();
    let words = match disk.class() {
        None => format!("inconclusive: {reason}"),
        Some(Class::Unfit) => format!("unfit for a WAL: {reason}"),
        Some(class) => format!("fit for {} cluster: {reason}", class.with_article()),
    };
    match several {
        true => format!("{}: {words}", name(disk)),
        false => words,
    }
}

/// Findings and advice for one disk, before any table.
fn summary(disk: &Judged, several: bool, parts: &mut Vec<Part>) {
    if several {
        parts.push(Part::Heading(name(disk)));
    }
    for finding in &disk.findings {
        parts.push(match finding.gravity {
            Severity::Note => Part::Text(sentence(&finding.text)),
            Severity::Warning | Severity::Unfit => Part::Warning(sentence(&finding.text)),
        });
    }
    let servers = [("etcd", &disk.etcd), ("Stoa", &disk.stoa)];
    for (server, judgement) in servers {
        parts.extend(
            judgement
                .as_ref()
                .map(|one| Part::Text(commits(server, one))),
        );
    }
    if let Some(timeouts) = disk.timeouts {
        let mut text = format!(
            "Recommended timeouts: heartbeat interval {} ms (twice the p99.9 sync), election \
             timeout {} ms (ten heartbeats, or twice the longest sync plus two heartbeats). Add \
             the network latency between members.",
            timeouts.heartbeat_ms, timeouts.election_ms
        );
        if timeouts.is_beyond {
            text.push_str(" The longest sync would need more than the maximum election timeout.");
        }
        parts.push(Part::Text(text));
    }
    if let Some(advice) = &disk.advice {
        let text = format!(
            "Tuning profile: {}. {}",
            advice.profile.name,
            sentence(&advice.reasons.join("; "))
        );
        parts.push(Part::Text(text));
    }
    for exhaustion in disk
        .results
        .exhaustion
        .iter()
        .filter(|one| one.fell_at.is_none())
    {
        parts.push(Part::Text(sentence(&exhaustion.to_string())));
    }
}

fn commits(server: &str, judgement: &Judgement) -> String {
    let class = match judgement.class {
        Class::Unfit if !judgement.is_below(Class::Small) => "inconclusive".to_owned(),
        Class::Unfit => "too slow for any cluster".to_owned(),
        class => format!("fast enough for {} cluster", class.with_article()),
    };
    let grouped = match judgement.commits_grouped {
        0.0 => String::new(),
        commits => format!(", and {commits:.0} with 64 clients"),
    };
    format!(
        "{server} alone: {class}. Expect {:.0} commits a second with one client{grouped}.",
        judgement.commits_alone
    )
}

fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first: String = letters
        .next()
        .into_iter()
        .flat_map(char::to_uppercase)
        .collect();
    format!("{first}{}.", letters.as_str().trim_end_matches('.'))
}

/// Device properties as reported by the kernel, in the same order for every disk.
fn facts(disk: &Judged) -> Vec<(String, String)> {
    let device = &disk.results.device;
    let unknown = || "unknown".to_owned();
    let yes_no = |flag: Option<bool>| match flag {
        Some(true) => "yes".to_owned(),
        Some(false) => "no".to_owned(),
        None => unknown(),
    };
    let text = |value: &Option<String>| value.clone().unwrap_or_else(unknown);
    let sectors = [
        device
            .logical_block_bytes
            .map(|size| format!("{size} logical")),
        device
            .physical_block_bytes
            .map(|size| format!("{size} physical")),
    ];
    let sectors: Vec<String> = sectors.into_iter().flatten().collect();
    let sectors = Some(sectors.join(", ")).filter(|text| !text.is_empty());
    report::facts([
        ("Device", device.summary()),
        ("Rotational, as the kernel says", yes_no(device.rotational)),
        ("Write cache", text(&device.write_cache)),
        ("FUA", yes_no(device.fua)),
        ("Scheduler", text(&device.scheduler)),
        ("Sector bytes", text(&sectors)),
        ("File system", text(&device.file_system)),
        ("Mount options", text(&device.mount_options)),
        ("Not found out", device.unknown.join("; ")),
    ])
}

/// Describes the skipped and unsupported cases.
fn missing(disk: &Judged) -> Option<String> {
    let failed = disk
        .results
        .failures
        .iter()
        .filter(|failure| failure.is_unsupported);
    let mut why: Vec<(String, usize)> = Vec::new();
    for failure in failed {
        match why.iter_mut().find(|(known, _)| *known == failure.why) {
            Some((_, count)) => *count += 1,
            None => why.push((failure.why.clone(), 1)),
        }
    }
    let mut lines: Vec<String> = disk.results.left_out.clone();
    lines.extend(
        why.into_iter()
            .map(|(why, count)| format!("{count} patterns: {why}")),
    );
    (!lines.is_empty()).then(|| format!("Not measured on {}: {}.", name(disk), lines.join("; ")))
}

/// The cases shown in the comparison table, if measured.
fn compared_cases() -> Vec<Case> {
    let one = Case::new;
    vec![
        one(Pattern::OverwriteFdatasync),
        one(Pattern::OverwriteFdatasync).depth(4),
        one(Pattern::AppendFdatasync),
        one(Pattern::DirectDsync),
        one(Pattern::DirectDsync).depth(4),
        one(Pattern::DirectDsync).logs(2),
        one(Pattern::LinkedFsync),
        one(Pattern::Etcd),
        one(Pattern::Etcd).with_background(),
        one(Pattern::Etcd).depth(GROUPED),
        one(Pattern::Wal),
        one(Pattern::Wal).with_background(),
        one(Pattern::Wal).depth(GROUPED),
        one(Pattern::WalWriteSync),
        one(Pattern::SequentialWrite).block(128 << 10).depth(8),
        one(Pattern::SequentialRead).block(128 << 10).depth(8),
        one(Pattern::RandomWrite).depth(8),
        one(Pattern::RandomRead).depth(8),
    ]
}

fn compared(disks: &[Judged]) -> Table {
    let mut rows = Vec::new();
    for case in compared_cases() {
        for disk in disks {
            let case = disk.results.as_server(case);
            let Some(measured) = disk.results.get(case) else {
                continue;
            };
            let mut row = vec![case.to_string()];
            if disks.len() > 1 {
                row.push(name(disk));
            }
            row.extend(numbers_of(measured));
            rows.push(row);
        }
    }
    let mut columns = vec!["pattern"];
    if disks.len() > 1 {
        columns.push("disk");
    }
    columns.extend(COLUMNS);
    Table::new("Rates and latencies", columns, rows)
}

const COLUMNS: [&str; 5] = ["per second", "p50 us", "p99 us", "p99.9 us", "max us"];

fn numbers_of(measured: &Measurement) -> [String; 5] {
    [
        format!("{:.0}", measured.per_second()),
        us(measured.quantile(0.5)),
        us(measured.quantile(0.99)),
        us(measured.quantile(0.999)),
        us(measured.max()),
    ]
}

fn us(time: Duration) -> String {
    format!("{:.0}", time.as_secs_f64() * 1e6)
}

/// Device properties with one column per disk.
fn facts_table(disks: &[Judged]) -> Table {
    let of_each: Vec<_> = disks.iter().map(facts).collect();
    let names = of_each.first().into_iter().flatten();
    let row = |(i, (fact, _)): (usize, &(String, String))| -> Vec<String> {
        let values = of_each.iter().map(|facts| facts[i].1.clone());
        std::iter::once(fact.clone()).chain(values).collect()
    };
    let columns = std::iter::once(String::new()).chain(disks.iter().map(name));
    Table::new("", columns, names.enumerate().map(row))
}

fn everything(disk: &Judged) -> Table {
    let row = |measured: &Measurement| {
        let mut row = vec![measured.case.to_string()];
        row.extend(numbers_of(measured));
        row
    };
    let columns = std::iter::once("measurement").chain(COLUMNS);
    Table::new(
        format!("All measurements on {}", name(disk)),
        columns,
        disk.results.measurements.iter().map(row),
    )
}

fn numbers(disks: &[Judged]) -> Table {
    let mut rows = Vec::new();
    for disk in disks {
        for (server, judgement) in [("etcd", &disk.etcd), ("Stoa", &disk.stoa)] {
            for number in judgement.iter().flat_map(|one| &one.numbers) {
                let what = format!("{server}: {}", number.what);
                let mut row = vec![what];
                if disks.len() > 1 {
                    row.push(name(disk));
                }
                row.extend(cells(number));
                rows.push(row);
            }
        }
    }
    let mut columns = vec!["number"];
    if disks.len() > 1 {
        columns.push("disk");
    }
    columns.extend([
        "unit", "measured", "small", "medium", "large", "xlarge", "class",
    ]);
    Table::new(
        "Thresholds by class; the lowest class counts",
        columns,
        rows,
    )
}

fn cells(number: &Number) -> Vec<String> {
    let sign = if number.is_limit { "<= " } else { ">= " };
    let measured = match number.measured {
        small if small < 100.0 => format!("{small:.2}"),
        large => format!("{large:.0}"),
    };
    let mut cells = vec![number.unit.to_owned(), measured];
    cells.extend(number.needed.iter().map(|need| format!("{sign}{need:.0}")));
    cells.push(match (number.class, number.doubt) {
        (Class::Unfit, Some(_)) => "inconclusive".to_owned(),
        (class, _) => class.to_string(),
    });
    cells
}

#[cfg(test)]
mod tests;
