//! Detects disk problems other than speed: implausibly fast syncs, settings that lose synced data,
//! and stalls.

use std::time::Duration;

use serde::Serialize;
use tuning::device::{Device, Kind};

use super::case::Pattern;
use super::measure::Measurement;
use super::plan::SYNCS_WANTED;
use super::results::Results;
use super::stalls::Stalls;
use crate::report::number;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Note,
    /// Investigate before trusting the disk.
    Warning,
    /// Acknowledged writes will be lost in a power cut. The disk must not hold a log.
    Unfit,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub name: &'static str,
    pub gravity: Severity,
    pub text: String,
}

impl Finding {
    /// Whether a cache seems to acknowledge syncs. That is safe only if it survives a power cut.
    pub fn needs_power_cut(&self) -> bool {
        matches!(self.name, "too-fast" | "sync-costs-nothing")
    }
}

/// Lower bound for a write and a flush on any bus-attached device.
const BUS_SYNC_MIN: Duration = Duration::from_micros(8);
/// Lower bound for two commands over SATA.
const SATA_SYNC_MIN: Duration = Duration::from_micros(40);
/// Lower bound for a spinning disk: at 15,000 rpm the mean rotational delay is 2 ms.
const SPINNING_SYNC_MIN: Duration = Duration::from_micros(1500);
/// A real sync slows a write down by more than this factor.
const SYNC_SLOWDOWN_MIN: f64 = 1.25;

const POWER_CUT_ADVICE: &str =
    "Run `stoa-loadgen disk power-cut`, and give --power-cut-passed if the disk passes";

pub fn find(results: &Results, stalls: &Stalls) -> Vec<Finding> {
    let device = &results.device;
    let mut found = Vec::new();
    found.extend(in_memory(device));
    found.extend(too_fast(results));
    found.extend(ineffective_sync(results));
    found.extend(mount(device));
    if let Some(name) = &device.flushes_dropped_by {
        let text = format!(
            "the disk has a write-back cache, but /sys/block/{name}/queue/write_cache is set to \
             write through: the kernel sends it no flushes"
        );
        found.push(finding("flushes-dropped", Severity::Unfit, text));
    }
    for (case, before) in &results.slowed {
        let before = number::rate(*before);
        let text =
            format!("{case} fell to under half of its first {before}; the later rate counts");
        found.push(finding("slowed-down", Severity::Warning, text));
    }
    found.extend(throttled(results));
    found.extend(few_samples(results));
    let warning = results.cpu_contention().warning();
    found.extend(warning.map(|text| finding("busy-processors", Severity::Warning, text)));
    if device.needs_flushes() {
        let text = "the write cache is on and the device has no FUA: each sync costs a write and \
                    a full cache flush, and durability depends on the device honouring the flush";
        found.push(finding(
            "cache-without-fua",
            Severity::Note,
            text.to_owned(),
        ));
    }
    found.extend(stalled(stalls));
    for failure in results
        .failures
        .iter()
        .filter(|failure| !failure.is_unsupported)
    {
        let text = format!("{} failed: {}", failure.case, failure.why);
        found.push(finding("failed", Severity::Unfit, text));
    }
    found.extend(
        results
            .exhaustion
            .iter()
            .filter(|one| one.fell_at.is_some())
            .map(|one| finding("exhausted", Severity::Warning, one.to_string())),
    );
    found.sort_by_key(|finding| std::cmp::Reverse(finding.gravity));
    found
}

fn finding(name: &'static str, gravity: Severity, text: String) -> Finding {
    Finding {
        name,
        gravity,
        text,
    }
}

fn in_memory(device: &Device) -> Option<Finding> {
    let text = "the directory is in memory: nothing there survives a power cut";
    let is_memory = device.kind == Kind::Memory;
    is_memory.then(|| finding("in-memory", Severity::Unfit, text.to_owned()))
}

fn fastest(results: &Results) -> Option<(&Measurement, Duration)> {
    let patterns = [
        Pattern::OverwriteFdatasync,
        Pattern::DirectDsync,
        Pattern::DirectDsyncPwrite,
    ];
    let measured = patterns
        .iter()
        .filter_map(|pattern| results.first(*pattern));
    measured
        .map(|one| (one, one.quantile(0.5)))
        .min_by_key(|(_, median)| *median)
}

fn too_fast(results: &Results) -> Option<Finding> {
    let device = &results.device;
    let (measured, median) = fastest(results)?;
    // Persistent memory really can be this fast.
    let is_pmem = |name: &String| name.starts_with("pmem");
    if device.kind == Kind::Memory || device.name.iter().chain(&device.made_of).any(is_pmem) {
        return None;
    }
    let us = median.as_secs_f64() * 1e6;
    let fact = format!("the median of {} is {us:.1} us", measured.case);
    if median < BUS_SYNC_MIN {
        let text = format!("{fact}: too fast for any device, so the sync does not reach one");
        return Some(finding("too-fast", Severity::Unfit, text));
    }
    let what = match device.local_drive()? {
        _ if device.rotational == Some(true) && median < SPINNING_SYNC_MIN => "a spinning disk",
        Kind::Scsi if median < SATA_SYNC_MIN => "a flush over SATA",
        _ => return None,
    };
    let text = format!(
        "{fact}: too fast for {what}, so a cache acknowledges syncs and may lose them in a power \
         cut. {POWER_CUT_ADVICE}"
    );
    Some(finding("too-fast", Severity::Warning, text))
}

/// Detects syncs that add no latency to a write.
fn ineffective_sync(results: &Results) -> Option<Finding> {
    let median = |pattern| Some(results.first(pattern)?.quantile(0.5).as_secs_f64() * 1e6);
    let synced = median(Pattern::OverwriteFdatasync)?;
    let unsynced = median(Pattern::BufferedUnsynced)?;
    if synced < unsynced * 2.0 {
        let text = format!(
            "fdatasync adds no time to a buffered write ({synced:.1} us with, {unsynced:.1} us \
             without): it does nothing (eatmydata, or a file system that ignores it)"
        );
        return Some(finding("sync-does-nothing", Severity::Unfit, text));
    }
    let (synced, unsynced) = (
        median(Pattern::DirectDsync).or(median(Pattern::DirectDsyncPwrite))?,
        median(Pattern::SequentialWrite)?,
    );
    let has_cache = results.device.write_cache.as_deref() == Some("write back");
    if synced > unsynced * SYNC_SLOWDOWN_MIN || !has_cache {
        return None;
    }
    let text = format!(
        "a direct write takes {synced:.0} us synced and {unsynced:.0} us unsynced, though the \
         device reports a volatile cache: either the cache is power-protected or flushes are \
         ignored. {POWER_CUT_ADVICE}"
    );
    Some(finding("sync-costs-nothing", Severity::Warning, text))
}

fn throttled(results: &Results) -> Option<Finding> {
    let measured = results.alone(Pattern::DirectDsync)?;
    if !measured.durable().is_throttled() {
        return None;
    }
    let text = format!(
        "the median durable write takes {:.0} us, yet only {:.0} complete a second: they pass in \
         bursts, as under an IOPS limit (a cgroup, a cloud volume) or a drive's garbage \
         collection",
        measured.quantile(0.5).as_secs_f64() * 1e6,
        measured.per_second()
    );
    Some(finding("bursts", Severity::Warning, text))
}

fn few_samples(results: &Results) -> Option<Finding> {
    let wals = [Pattern::Etcd, results.server_log()].map(|wal| results.alone(wal));
    let least = wals.iter().flatten().map(|wal| wal.recorder.count).min()?;
    (least < SYNCS_WANTED).then(|| {
        let [least, wanted] = [least, SYNCS_WANTED].map(number::count);
        let text = format!(
            "a commit p99 rests on {least} syncs, and a firm one takes {wanted}: give a longer \
             --duration"
        );
        finding("few-operations", Severity::Note, text)
    })
}

fn mount(device: &Device) -> Option<Finding> {
    let dangerous = [
        "nobarrier",
        "barrier=0",
        "volatile",
        "fsync=volatile",
        "fsync_mode=nobarrier",
        "nostrictsync",
    ];
    let mut options = device.all_mount_options().flat_map(|all| all.split(','));
    let found = options.find(|option| dangerous.contains(option))?;
    let text = format!("mounted with {found}: a sync does not make a write durable");
    Some(finding("no-barriers", Severity::Unfit, text))
}

fn stalled(stalls: &Stalls) -> Option<Finding> {
    let counts = stalls.counts;
    if counts.over_10ms == 0 {
        return None;
    }
    let rhythm = stalls.every_seconds.map_or(String::new(), |seconds| {
        format!("; they recur every {seconds:.1} s, which suggests a periodic task or a throttle")
    });
    let text = format!(
        "stalls of single writes: {} over 10 ms, {} over 100 ms, {} over 1 s{rhythm}",
        counts.over_10ms, counts.over_100ms, counts.over_1000ms
    );
    let gravity = match counts.over_100ms {
        0 => Severity::Note,
        _ => Severity::Warning,
    };
    Some(finding("stalls", gravity, text))
}

#[cfg(test)]
mod tests;
