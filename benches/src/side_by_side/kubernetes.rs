//! Plays Kubernetes with `stoa-loadgen`, and reads a sample from its report.

use std::process::Stdio;
use std::time::Duration;

use loadgen::client::Options;
use loadgen::report::Latency;
use serde::Deserialize;

use super::results::Sample;
use super::workload::Cluster;
use crate::Failure;

/// Every node renews its lease each ten seconds, so less shows little.
const DURATION_MIN: Duration = Duration::from_secs(15);

/// The exit code of a complete run whose latency missed the objectives.
const MISSED: i32 = 3;
/// That of a run that was stopped, or whose generator may have caused the miss.
const INCONCLUSIVE: i32 = 5;

#[derive(Deserialize)]
struct Report {
    operations: u64,
    operations_per_second: f64,
    ended_early: bool,
    errors: u64,
    measured_seconds: f64,
    latency_us: Latency,
    server_cpu_us_per_operation: Option<f64>,
    client_cpu_us_per_operation: f64,
    server_rss_bytes: Option<u64>,
    server_cache_bytes: Option<u64>,
}

pub fn play(options: &Options, cluster: Cluster, duration: Duration) -> Result<Sample, Failure> {
    let output = crate::played::player(options, cluster.nodes, duration.max(DURATION_MIN))?
        .args(["--json", "-"])
        .args(["--apiservers", &cluster.apiservers.to_string()])
        .args((!cluster.relists).then_some("--restart-apiserver-every=0s"))
        // The store may hold the keys of other loads.
        .args(["--compact-every", "0s"])
        .stdin(Stdio::null())
        .output()?;
    if !matches!(output.status.code(), Some(0 | MISSED | INCONCLUSIVE)) {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let report: Report = serde_json::from_slice(&output.stdout)?;
    if report.errors > 0 || report.operations == 0 || report.ended_early {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(Sample {
        operations: report.operations,
        seconds: report.measured_seconds,
        operations_per_second: report.operations_per_second,
        latency_us: report.latency_us,
        server_cpu_us_per_operation: report.server_cpu_us_per_operation,
        client_cpu_us_per_operation: report.client_cpu_us_per_operation,
        server_rss_bytes: report.server_rss_bytes,
        server_cache_bytes: report.server_cache_bytes,
        // The report does not say when the measured time began.
        wake_ups_per_operation: None,
        system_calls_per_operation: None,
        page_faults_per_operation: None,
    })
}
