//! JSON output. `docs/reference/loadgen.md` describes the format.

use serde_json::{Value, json};

use super::judged::Judged;
use super::measure::{self, Measurement};
use super::stalls;
use crate::report::Latency;

pub fn disks(disks: &[Judged], runtime: &str, interrupted: bool) -> Value {
    json!({
        "interrupted": interrupted,
        "runtime": runtime,
        "seed": measure::SEED,
        "disks": disks.iter().map(disk).collect::<Vec<_>>(),
    })
}

fn disk(disk: &Judged) -> Value {
    let results = &disk.results;
    let (beside, quiet): (Vec<_>, Vec<_>) = results
        .measurements
        .iter()
        .partition(|one| one.case.background);
    let measurements =
        |all: Vec<&Measurement>| all.into_iter().map(measurement).collect::<Vec<_>>();
    let rounds = results.rounds.iter().enumerate();
    let again =
        rounds.filter(|(n, round)| results.rounds[..*n].iter().any(|r| r.case == round.case));
    let failure = |failure: &super::results::Failure| {
        json!({
            "pattern": failure.case.pattern.name(),
            "block_bytes": failure.case.block_bytes,
            "depth": failure.case.depth,
            "logs": failure.case.logs,
            "background": failure.case.background,
            "unsupported": failure.is_unsupported,
            "why": failure.why,
        })
    };
    let profile = disk.advice.as_ref().map(|advice| {
        json!({
            "name": advice.profile.name,
            "settings": advice.profile,
            "reasons": advice.reasons,
        })
    });
    json!({
        "dir": results.dir.display().to_string(),
        "judged_for": results.server,
        "verdict": disk.class(),
        "nodes": disk.nodes(),
        "inconclusive": disk.class().is_none(),
        "reason": disk.reason(),
        "complete": !results.is_partial && !results.is_late,
        "device": results.device,
        "attention": results.cpu_contention(),
        "measurements": measurements(quiet),
        "measurements_again": measurements(again.map(|(_, round)| round).collect()),
        "measurements_beside_checkpoint": measurements(beside),
        "not_measured": results.failures.iter().map(failure).collect::<Vec<_>>(),
        "left_out": results.left_out,
        "etcd": disk.etcd,
        "stoa": disk.stoa,
        "stoa_pattern": results.server_log().name(),
        "findings": disk.findings,
        "stalls": disk.stalls,
        "timeouts": disk.timeouts,
        "profile": profile,
        "exhaustion": results.exhaustion,
    })
}

fn measurement(measured: &Measurement) -> Value {
    let case = &measured.case;
    json!({
        "pattern": case.pattern.name(),
        "block_bytes": case.block_bytes,
        "depth": case.depth,
        "logs": case.logs,
        "began_seconds": measured.recorder.began().as_secs_f64(),
        "seconds": measured.recorder.length().as_secs_f64(),
        "per_second": measured.per_second(),
        "latency_us": Latency::from(&measured.recorder.histogram),
        "stalls": stalls::count(&measured.recorder.slow),
    })
}
