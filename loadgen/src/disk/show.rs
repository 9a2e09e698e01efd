//! Builds the `disk` report: a verdict per disk, the metrics behind it, all measurements, and
//! plots. Multiple disks share the same tables and plots.

mod plots;

use runtime::executor::Runtime;

use super::findings::Severity;
use super::json;
use super::judged::Judged;
use super::verdict::{Class, Judgement, Number, metric_label};
use crate::report::number::{self, plain};
use crate::report::{self, Part, Report, Table, Tone};

pub fn report(disks: &[Judged], runtime: Runtime, interrupted: bool) -> Report {
    let names: Vec<String> = disks.iter().map(name).collect();
    let mut parts = Vec::new();
    if interrupted {
        let text = "The run was ended early; results are partial.";
        parts.push(Part::Warning(text.to_owned()));
    }
    parts.push(Part::Table(numbers("The tightest figures", disks, 3)));
    for disk in disks {
        summary(disk, disks.len() > 1, &mut parts);
    }
    if disks.len() > 1 {
        parts.push(Part::Heading("Devices".to_owned()));
        parts.push(Part::Table(facts_table(disks)));
    }
    parts.push(Part::Heading("Basis of the verdict".to_owned()));
    parts.push(Part::Table(numbers("All figures", disks, usize::MAX)));
    parts.push(Part::Heading("Measurements".to_owned()));
    parts.push(Part::Plot(plots::percentiles(disks)));
    parts.push(Part::Plot(plots::rates(disks)));
    parts.push(Part::Plot(plots::over_time(disks)));
    for disk in disks {
        parts.extend(plots::exhaustion(disk).map(Part::Plot));
    }
    parts.push(Part::Table(measurements(disks)));
    for disk in disks {
        parts.extend(missing(disk).map(Part::Text));
        let unknown = disk.results.device.unknown.join("; ");
        parts.push(Part::Text(format!(
            "Unknown about {}: {unknown}.",
            name(disk)
        )));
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
        _ if disks.iter().any(|disk| disk.nodes() == Some(0)) => Tone::Bad,
        None | Some(Class::Unfit) => Tone::Open,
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
    let bound = if disk.may_be_better() {
        "at least "
    } else {
        ""
    };
    let words = match disk.nodes() {
        None => format!("inconclusive: {reason}"),
        Some(0) => format!("unfit for a WAL: {reason}"),
        Some(nodes) => format!("fit for {bound}{}: {reason}", cluster(nodes)),
    };
    match several {
        true => format!("{}: {words}", name(disk)),
        false => words,
    }
}

fn cluster(nodes: u32) -> String {
    let (class, nodes) = (Class::of(nodes), number::count(nodes.into()));
    format!("{nodes} Kubernetes nodes (class {class})")
}

/// Findings and advice for one disk.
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
    // Speed means nothing while syncs may not be durable.
    if disk.durability_finding().is_none() {
        parts.extend(disk.servers().map(commits).map(Part::Text));
        if matches!((&disk.etcd, &disk.stoa), (Some(a), Some(b)) if a.nodes != b.nodes) {
            let text = "The verdict is the lower rating; --server judges for etcd or Stoa alone.";
            parts.push(Part::Text(text.to_owned()));
        }
    }
    if let Some(timeouts) = disk.timeouts {
        let mut text = format!(
            "Recommended timeouts: heartbeat interval {} ms (twice the p99.9 sync), election \
             timeout {} ms (ten heartbeats, or twice the longest sync plus two heartbeats), but \
             no less than etcd's defaults. Add the network latency between members.",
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

fn commits((server, judgement): (&str, &Judgement)) -> String {
    let class = match judgement.proven_nodes() {
        None => "inconclusive".to_owned(),
        Some(0) => "too slow for any cluster".to_owned(),
        Some(nodes) => format!("fast enough for {}", cluster(nodes)),
    };
    let grouped = match judgement.commits_grouped {
        0.0 => String::new(),
        commits => format!(", and {} with 64 clients", plain(commits)),
    };
    let alone = plain(judgement.commits_alone);
    format!("{server}: {class}. Its WAL made {alone} commits a second with one client{grouped}.")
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
    let size = |bytes: Option<u64>| text(&bytes.map(number::bytes));
    report::facts([
        ("Device", device.summary()),
        ("Reported as rotational", yes_no(device.rotational)),
        ("Write cache", text(&device.write_cache)),
        ("FUA", yes_no(device.fua)),
        ("Scheduler", text(&device.scheduler)),
        ("Logical sector", size(device.logical_block_bytes)),
        ("Physical sector", size(device.physical_block_bytes)),
        ("File system", text(&device.file_system)),
        ("Mount options", text(&device.mount_options)),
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

/// A table whose second column names the disk, if there are several.
fn table(disks: &[Judged], title: &str, columns: &[&str], rows: Vec<Vec<String>>) -> Table {
    let mut table = Table::new(title, columns.iter().copied(), rows);
    if disks.len() == 1 {
        for row in table.rows.iter_mut().chain([&mut table.columns]) {
            row.remove(1);
        }
    }
    table
}

fn measurements(disks: &[Judged]) -> Table {
    let mut rows = Vec::new();
    for disk in disks {
        for one in &disk.results.measurements {
            let (case, histogram) = (one.case, &one.recorder.histogram);
            let cells = [case.to_string(), name(disk), plain(one.per_second())];
            let mut row = number::percentiles(&cells, histogram);
            row.push(plain(one.recorder.length().as_secs_f64()));
            rows.push((case, row));
        }
    }
    rows.sort_by_key(|(case, _)| *case);
    let rows = rows.into_iter().map(|(_, row)| row).collect();
    let columns = [
        "pattern", "disk", "ops/s", "p50", "p99", "p99.9", "max", "seconds",
    ];
    table(disks, "Rates and latencies", &columns, rows)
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

/// The `most` metrics of each disk that allow the fewest nodes.
fn numbers(title: &str, disks: &[Judged], most: usize) -> Table {
    let mut rows = Vec::new();
    for disk in disks {
        for (server, number) in disk.numbers().into_iter().take(most) {
            let metric = format!("{server}: {}", metric_label(number.what));
            rows.push([vec![metric, name(disk)], cells(number)].concat());
        }
    }
    let columns = ["metric", "disk", "measured", "nodes", "next size", "needs"];
    table(disks, title, &columns, rows)
}

fn cells(one: &Number) -> Vec<String> {
    let nodes = match (one.nodes, one.lacks_samples(), one.doubt) {
        (0, _, Some(_)) | (1.., true, _) => "–".to_owned(),
        (nodes, _, doubt) => number::at_least(doubt.is_some(), &plain(nodes.into())),
    };
    let sign = if one.is_limit { "≤" } else { "≥" };
    let mut cells = vec![one.show(one.measured), nodes];
    let next = |(nodes, need)| {
        [
            plain(f64::from(nodes)),
            format!("{sign} {}", one.show(need)),
        ]
    };
    cells.extend(one.missed.map(next).unwrap_or_default());
    cells
}

#[cfg(test)]
mod tests;
