//! Plots for the `disk` report.

use super::name;
use crate::disk::case::{Case, Pattern};
use crate::disk::exhaust::Exhaustion;
use crate::disk::judged::Judged;
use crate::disk::measure::Measurement;
use crate::disk::plan::GROUPED;
use crate::report::Plot;

/// More curves of several disks would be hard to tell apart.
const SERIES_MAX: usize = 6;

/// A series label, prefixed with the disk name if there are several disks.
fn label(disks: &[Judged], disk: &Judged, what: &str) -> String {
    match disks.len() {
        1 => what.to_owned(),
        _ => format!("{}: {what}", name(disk)),
    }
}

/// Latency curves of durable writes. Shows fewer per disk when comparing disks, to stay readable.
pub(super) fn percentiles(disks: &[Judged]) -> Plot {
    let one = Case::new;
    let mut cases = vec![
        (one(Pattern::OverwriteFdatasync), "overwrite-fdatasync"),
        (one(Pattern::Wal), "Stoa's WAL"),
        (one(Pattern::Etcd), "etcd's WAL"),
        (one(Pattern::DirectDsync), "direct-dsync"),
        (
            one(Pattern::Wal).with_background(),
            "Stoa's WAL beside a checkpoint",
        ),
    ];
    if disks.len() > 1 {
        cases.truncate((SERIES_MAX / disks.len()).max(1));
    }
    let mut series = Vec::new();
    for disk in disks {
        for (case, what) in &cases {
            if let Some(measured) = disk.results.get(disk.results.as_server(*case)) {
                let name = label(disks, disk, what);
                series.push((name, measured.recorder.histogram.clone()));
            }
        }
    }
    Plot::Percentiles {
        title: "Latency of one durable write".to_owned(),
        series,
    }
}

pub(super) fn rates(disks: &[Judged]) -> Plot {
    let one = Case::new;
    let cases = [
        one(Pattern::OverwriteFdatasync),
        one(Pattern::DirectDsync),
        one(Pattern::DirectDsync).depth(4),
        one(Pattern::Etcd),
        one(Pattern::Wal),
        one(Pattern::Etcd).depth(GROUPED),
        one(Pattern::Wal).depth(GROUPED),
    ];
    let group = |case: Case| {
        let bar = |disk: &Judged| {
            let measured = disk.results.get(disk.results.as_server(case));
            let rate = measured.map(Measurement::per_second)?;
            Some((name(disk), rate))
        };
        let pattern = match case.pattern {
            Pattern::Wal => "Stoa's WAL",
            Pattern::Etcd => "etcd's WAL",
            other => other.name(),
        };
        let title = match case.depth {
            1 => pattern.to_owned(),
            depth if case.pattern.is_log() => format!("{pattern}, {depth} clients"),
            depth => format!("{pattern}, depth {depth}"),
        };
        (title, disks.iter().filter_map(bar).collect())
    };
    let groups: Vec<(String, Vec<(String, f64)>)> = cases.into_iter().map(group).collect();
    Plot::Bars {
        title: "Durable writes a second".to_owned(),
        label: "writes a second".to_owned(),
        groups: groups
            .into_iter()
            .filter(|(_, bars)| !bars.is_empty())
            .collect(),
    }
}

/// Timeline of the slowest durable write per 100 ms, with stalls marked.
pub(super) fn over_time(disks: &[Judged]) -> Plot {
    let (mut series, mut marks) = (Vec::new(), Vec::new());
    for disk in disks {
        let measurements = &disk.results.rounds;
        for (what, beside) in [("durable writes", false), ("beside a checkpoint", true)] {
            let wanted =
                |m: &&Measurement| m.case.pattern.is_durable() && m.case.background == beside;
            let mut points = Vec::new();
            for round in measurements.iter().filter(wanted) {
                points.extend(round.recorder.worst_over_time());
                // Breaks the line, since nothing was measured until the next round.
                points.push((f64::NAN, f64::NAN));
            }
            if !points.is_empty() {
                series.push((label(disks, disk, what), points));
            }
        }
        marks.extend(disk.stalls.marked.iter().map(|mark| {
            let text = format!("stall of {:.0} ms", mark.took * 1e3);
            (mark.at, mark.at + mark.took, label(disks, disk, &text))
        }));
    }
    Plot::Timeline {
        title: "Slowest write per 100 ms".to_owned(),
        label: "ms".to_owned(),
        log: true,
        series,
        marks,
    }
}

/// Marks the period after burst credits or the fast cache were exhausted.
fn exhaustion_mark(long: &Exhaustion) -> Option<(f64, f64, String)> {
    let fell = format!("{} slowed down", long.what);
    Some((long.fell_at?, long.seconds, fell))
}

pub(super) fn exhaustion(disk: &Judged) -> Option<Plot> {
    let long = &disk.results.exhaustion;
    if long.is_empty() {
        return None;
    }
    let series = long
        .iter()
        .map(|one| (one.what.to_owned(), one.rates.clone()));
    Some(Plot::Timeline {
        title: format!("Sustained writes on {}", name(disk)),
        label: "writes a second".to_owned(),
        log: true,
        series: series.collect(),
        marks: long.iter().filter_map(exhaustion_mark).collect(),
    })
}
