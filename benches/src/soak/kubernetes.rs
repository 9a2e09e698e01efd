//! The two programs that run beside the members all day: the played Kubernetes, and the backup.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use loadgen::client::calls;
use loadgen::progress::Stop;
use serde::Deserialize;
use testkit::client::pb;
use testkit::limit::WAIT_TIMEOUT;
use testkit::node;
use testkit::process::{Process, done};
use testkit::target::{Target, bind};

use super::members::Members;
use super::record::{PlayedSecond, Recorder};
use crate::played::player;
use crate::{Failure, connect, wait};

/// The player's exit code for a lost write, or a cache that differs from the store.
const VIOLATION: i32 = 4;

const FILL_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(4);
/// Far more than disturbances can add to a period. The day stops the player.
const OVERRUN_MAX: Duration = Duration::from_secs(3600);

/// The member that serves the played apiserver.
pub const PLAYED_MEMBER: usize = 0;

/// Longer than a period, so that the backup takes its snapshots when the day asks for them.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_secs(900);

/// One apiserver at one member, so that all heartbeats share a connection.
pub struct Player {
    process: Process,
    json: PathBuf,
    pub compaction_interval: Duration,
}

#[derive(Deserialize)]
struct Played {
    unchecked: Option<String>,
    timeline: Vec<Second>,
    /// Start and end in the player's seconds, and a label.
    marks: Vec<(f64, f64, String)>,
}

#[derive(Deserialize)]
struct Second {
    end_seconds: f64,
    end_unix_seconds: f64,
    writes_per_second: f64,
    errors_total: u64,
    p50_us: f64,
    p99_us: f64,
}

impl Player {
    pub fn start(
        members: &Members,
        nodes: u32,
        pods: u32,
        period: Duration,
        periods: u32,
    ) -> Result<Self, Failure> {
        let json = members.scratch().join("player.json");
        let time = (period + OVERRUN_MAX) * periods;
        let mut command = player(&members.hosts[PLAYED_MEMBER].secured, nodes, time)?;
        // With small nodes and no past, pods are most of the store.
        command.args(["--apiservers=1", "--node-bytes=5000", "--age=0s"]);
        command.args([
            format!("--pods-per-node={}", pods.div_ceil(nodes)),
            format!("--compact-every={}ms", period.as_millis().div_ceil(2)),
            format!("--restart-apiserver-every={}ms", period.as_millis()),
        ]);
        command.args(["--keep-keys", "--json-timeline", "--json"]);
        bind(command.arg(&json));
        let process = Process::spawn(&mut command, &members.scratch().join("player.log"))?;
        Ok(Self {
            process,
            json,
            compaction_interval: period / 2,
        })
    }

    /// Waits until the store is filled and the steady load has begun, which writes the first event.
    pub fn wait_for_load(&mut self, members: &mut Members, stop: Stop) -> Result<(), Failure> {
        let events = pb::RangeRequest {
            range_end: calls::prefix_end("/registry/events/"),
            count_only: true,
            ..calls::read("/registry/events/")
        };
        let addr = members.targets[PLAYED_MEMBER].addr();
        let has_event = async || {
            let channel = connect(addr).await.ok()?;
            Some(channel.range(&events).await.ok()?.count > 0)
        };
        let began = Instant::now();
        while wait(has_event()) != Some(true) {
            members.check_running()?;
            self.check_running()?;
            if stop.is_set() {
                return Err("interrupted".into());
            } else if began.elapsed() > FILL_TIMEOUT {
                return Err(format!("the store is not filled after {FILL_TIMEOUT:?}").into());
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        Ok(())
    }

    pub fn check_running(&mut self) -> Result<(), Failure> {
        match self.process.try_wait()? {
            Some(ended) => Err(self.failure(&format!("ended early with {ended}"))),
            None => Ok(()),
        }
    }

    /// Stops the player, which then looks for lost writes, and records its seconds.
    pub fn finish(mut self, recorder: &Recorder) -> Result<(), Failure> {
        let ended = self.process.stop(WAIT_TIMEOUT)?;
        let json = std::fs::read(&self.json).unwrap_or_default();
        let played: Played = serde_json::from_slice(&json)
            .map_err(|why| self.failure(&format!("ended with {ended} and no report ({why})")))?;
        let second = |pair: &[Second]| {
            let [start, end] = [0, 1].map(|at| recorder.time_of(pair[at].end_unix_seconds));
            let writes_ms = [pair[1].p50_us, pair[1].p99_us].map(|us| us / 1e3);
            PlayedSecond {
                span: start..end,
                writes_ms: (pair[1].writes_per_second > 0.0).then_some(writes_ms),
                failed: pair[1].errors_total - pair[0].errors_total,
            }
        };
        recorder.day().played = played.timeline.windows(2).map(second).collect();
        if let Some(first) = played.timeline.first() {
            let zero = recorder.time_of(first.end_unix_seconds) - first.end_seconds;
            let mark = |(start, end, label)| (zero + start..zero + end, label);
            recorder.day().routine = played.marks.into_iter().map(mark).collect();
        }
        match played.unchecked {
            _ if ended.code() == Some(VIOLATION) => Err(self.failure("found a violation")),
            Some(why) => Err(self.failure(&format!("made no check ({why})"))),
            None => Ok(()),
        }
    }

    fn failure(&self, what: &str) -> Failure {
        format!("the player {what}:\n{}", self.process.log_text()).into()
    }
}

/// Stoa's continuous backup.
pub struct Backup {
    process: Process,
    dir: PathBuf,
}

impl Backup {
    pub fn start(members: &Members, period: Duration) -> Result<Self, Failure> {
        let dir = members.scratch().join("backup");
        let endpoints = Vec::from_iter(members.targets.iter().map(Target::endpoint)).join(",");
        let mut command = Command::new(node::stoa()?);
        command.args(["backup", "run", "--endpoints", &endpoints]);
        let interval = SNAPSHOT_INTERVAL_MIN.max(2 * period);
        command.arg(format!("--interval={}ms", interval.as_millis()));
        bind(command.arg(&dir));
        let mut process = Process::spawn(&mut command, &members.scratch().join("backup.log"))?;
        process.wait_for_line("archiving changes", 0, WAIT_TIMEOUT)?;
        Ok(Self { process, dir })
    }

    pub fn check_running(&mut self) -> Result<(), Failure> {
        match self.process.try_wait()? {
            Some(ended) => Err(format!(
                "the backup ended with {ended}:\n{}",
                self.process.log_text()
            )
            .into()),
            None => Ok(()),
        }
    }

    /// How many snapshots the backup has saved.
    pub fn snapshots(&self) -> usize {
        self.process.log_text().matches("saved a snapshot").count()
    }

    /// Stops the backup, and verifies it.
    pub fn finish(mut self) -> Result<(), Failure> {
        self.check_running()?;
        if !self.process.stop(WAIT_TIMEOUT)?.success() {
            return Err(format!("the backup failed:\n{}", self.process.log_text()).into());
        }
        let mut verify = Command::new(node::stoa()?);
        Ok(done(verify.args(["backup", "verify"]).arg(&self.dir))?)
    }
}
