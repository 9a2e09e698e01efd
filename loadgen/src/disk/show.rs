//! Builds the `disk` report: a verdict per disk, the metrics behind it, all measurements, and
//! plots. Several disks first stand side by side, and then each has a section.

mod plots;

use runtime::executor::Runtime;

use super::case::{Case, Pattern};
use super::findings::Severity;
use super::json;
use super::judged::Judged;
use super::verdict::{Class, Judgement, Number, metric_label};
use crate::report::number::{self, plain};
use crate::report::{self, Part, Report, Table, Tone, sentence};

pub fn report(disks: &[Judged], runtime: Runtime, interrupted: bool) -> Report {
    let names: Vec<String> = disks.iter().map(name).collect();
    let mut parts = Vec::new();
    if interrupted {
        let text = "The run was ended early; results are partial.";
        parts.push(Part::Warning(text.to_owned()));
    }
    match disks {
        [one] => {
            summary(one, &mut parts);
            parts.push(Part::Heading("Basis of the verdict".to_owned()));
            parts.push(Part::Table(numbers("All figures", one, usize::MAX)));
            parts.push(Part::Heading("Measurements".to_owned()));
            parts.push(Part::Plot(plots::percentiles(disks)));
        }
        _ => side_by_side(disks, &mut parts),
    }
    parts.push(Part::Plot(plots::rates(disks)));
    parts.push(Part::Plot(plots::over_time(disks)));
    for disk in disks {
        parts.extend(plots::exhaustion(disk).map(Part::Plot));
        let title = match disks {
            [_] => "Rates and latencies".to_owned(),
            _ => format!("Rates and latencies of {}", name(disk)),
        };
        parts.push(Part::Table(measurements(&title, disk)));
    }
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

/// What leads the report of several disks, and a section for each.
fn side_by_side(disks: &[Judged], parts: &mut Vec<Part>) {
    let verdict = |disk| Part::Verdict(tone(disk), format!("{}.", describe(disk, true)));
    parts.extend(disks.iter().map(verdict));
    let mut table = by_disk("Syncs", disks, syncs);
    if table
        .rows
        .iter()
        .flatten()
        .any(|cell| cell.starts_with('~'))
    {
        table.title += " (~ marks a figure from too few samples)";
    }
    parts.push(Part::Table(table));
    parts.push(Part::Plot(plots::percentiles(disks)));
    parts.extend(shared_devices(disks).map(Part::Warning));
    parts.push(Part::Text(disks[0].results.inputs.sentence()));
    for disk in disks {
        parts.push(Part::Heading(name(disk)));
        summary(disk, parts);
    }
    parts.push(Part::Heading("Devices".to_owned()));
    parts.push(Part::Table(by_disk("", disks, facts)));
    parts.push(Part::Heading("Basis of the verdicts".to_owned()));
    for disk in disks {
        let title = format!("All figures of {}", name(disk));
        parts.push(Part::Table(numbers(&title, disk, usize::MAX)));
    }
    parts.push(Part::Heading("Measurements".to_owned()));
}

/// A sentence for each directory that is on the device of an earlier one, as it is if a disk has
/// not been mounted.
fn shared_devices(disks: &[Judged]) -> impl Iterator<Item = String> {
    disks.iter().enumerate().filter_map(|(place, disk)| {
        let device = disk.results.device.name.as_ref()?;
        let is_on_it = |it: &&Judged| it.results.device.name.as_ref() == Some(device);
        let (first, second) = (name(disks[..place].iter().find(is_on_it)?), name(disk));
        Some(format!(
            "{first} and {second} are on the same device, {device}. If you meant two disks, check \
             that both are mounted."
        ))
    })
}

fn tone(disk: &Judged) -> Tone {
    match disk.class() {
        None => Tone::Open,
        Some(Class::Unfit) => Tone::Bad,
        Some(Class::Small | Class::Medium) => Tone::Fair,
        Some(Class::Large | Class::Xlarge) => Tone::Good,
    }
}

/// The worst disk sets the tone.
fn verdict(disks: &[Judged]) -> (Tone, String) {
    let tone = disks.iter().map(tone).max().unwrap_or(Tone::Open);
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
    let mut words = match disk.nodes() {
        None => format!("inconclusive: {reason}"),
        Some(0) => format!("unfit for a WAL: {reason}"),
        Some(nodes) => format!("fit for {bound}{}: {reason}", cluster(nodes)),
    };
    // The lower rating counts, so a disk for Stoa would be turned down by etcd's.
    let alone = disk.stoa.as_ref().and_then(Judgement::proven_nodes);
    let is_higher = |nodes: &u32| disk.nodes().is_some_and(|both| *nodes > both);
    if let Some(nodes) = alone
        .filter(is_higher)
        .filter(|_| disk.durability_finding().is_none())
    {
        words += &format!(
            ". On Stoa alone, it carries {} nodes",
            number::count(nodes.into())
        );
    }
    match several {
        true => format!("{}: {words}", name(disk)),
        false => words,
    }
}

fn cluster(nodes: u32) -> String {
    let (class, nodes) = (Class::of(nodes), number::count(nodes.into()));
    format!("{nodes} Kubernetes nodes (class {class})")
}

/// The deciding figures, findings and advice for one disk.
fn summary(disk: &Judged, parts: &mut Vec<Part>) {
    parts.push(Part::Table(numbers("The tightest figures", disk, 3)));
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
             timeout {} ms (ten heartbeats, or twice the second-slowest sync plus two heartbeats), \
             but no less than etcd's defaults. Add the network latency between members.",
            timeouts.heartbeat_ms, timeouts.election_ms
        );
        if timeouts.is_beyond {
            text.push_str(" The slowest syncs would need more than the maximum election timeout.");
        }
        parts.push(Part::Text(text));
    } else {
        let text = "Timeouts can be recommended only from 1,000 syncs of a WAL. Give a longer \
                    --duration.";
        parts.push(Part::Text(text.to_owned()));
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

/// The durable writes of one client, in the same order for every disk.
fn syncs(disk: &Judged) -> Vec<(String, String)> {
    let (results, mut rows) = (&disk.results, Vec::new());
    let get = |case| results.get(results.as_server(case));
    let mut add = |what: &str, figure: &str, value: Option<String>| {
        rows.push((format!("{what}, {figure}"), value.unwrap_or("–".to_owned())));
    };
    let at = |case, quantile| {
        let latencies = &get(case)?.recorder.histogram;
        let is_rough = latencies.len() < crate::measured::samples_min(quantile);
        let shown = number::latency(latencies.value_at_quantile(quantile));
        Some(format!("{}{shown}", if is_rough { "~" } else { "" }))
    };
    let (sync, what) = (
        Case::new(Pattern::OverwriteFdatasync),
        "write and fdatasync",
    );
    add(
        what,
        "rate",
        get(sync).map(|it| number::rate(it.per_second())),
    );
    add(what, "p50", at(sync, 0.5));
    add(what, "p99", at(sync, 0.99));
    for (what, pattern) in [("etcd's WAL", Pattern::Etcd), ("Stoa's WAL", Pattern::Wal)] {
        if results.server.needs(pattern) {
            let log = Case::new(pattern);
            add(what, "p99", at(log, 0.99));
            add(
                what,
                "p99 beside a checkpoint",
                at(log.with_background(), 0.99),
            );
        }
    }
    rows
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

fn measurements(title: &str, disk: &Judged) -> Table {
    let mut all = Vec::from_iter(&disk.results.measurements);
    all.sort_by_key(|one| one.case);
    let rows = all.into_iter().map(|one| {
        let cells = [one.case.to_string(), plain(one.per_second())];
        let mut row = number::percentiles(&cells, &one.recorder.histogram);
        row.push(plain(one.recorder.length().as_secs_f64()));
        row
    });
    let columns = ["pattern", "ops/s", "p50", "p99", "p99.9", "max", "seconds"];
    Table::new(title, columns, rows)
}

/// A table with a column for each disk, and the named values of `rows`.
fn by_disk(title: &str, disks: &[Judged], rows: fn(&Judged) -> Vec<(String, String)>) -> Table {
    let of_each: Vec<_> = disks.iter().map(rows).collect();
    let names = of_each.first().into_iter().flatten();
    let row = |(i, (name, _)): (usize, &(String, String))| -> Vec<String> {
        let values = of_each.iter().map(|rows| rows[i].1.clone());
        std::iter::once(name.clone()).chain(values).collect()
    };
    let columns = std::iter::once(String::new()).chain(disks.iter().map(name));
    Table::new(title, columns, names.enumerate().map(row))
}

/// The `most` metrics that allow the fewest nodes.
fn numbers(title: &str, disk: &Judged, most: usize) -> Table {
    let rows = disk
        .numbers()
        .into_iter()
        .take(most)
        .map(|(server, number)| {
            let metric = format!("{server}: {}", metric_label(number.what));
            [vec![metric], cells(number)].concat()
        });
    let columns = ["metric", "measured", "nodes", "next size", "needs"];
    Table::new(title, columns, rows)
}

fn cells(one: &Number) -> Vec<String> {
    let nodes = match (one.nodes, one.lacks_samples(), one.doubt) {
        (0, _, Some(_)) | (1.., true, _) => "–".to_owned(),
        (nodes, _, doubt) => number::at_least(doubt.is_some(), &plain(nodes.into())),
    };
    let sign = if one.is_limit { "≤" } else { "≥" };
    let mut cells = vec![one.show_measured(), nodes];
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
