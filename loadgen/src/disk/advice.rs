//! Recommends a tuning profile: picks a built-in one, overrides the settings that
//! measurements contradict, and writes it in the server's format.

use std::io;
use std::path::Path;

use tuning::{DurableWrites, Lanes, Profile, Raft};

use super::case::{Case, Pattern};
use super::plan::GROUPED;
use super::results::Results;
use super::timeouts::Timeouts;

/// Speedup required to override the profile's durable write mode.
const BETTER: f64 = 1.15;
/// Minimum speedup of two logs over one to justify separate lanes.
const SCALES: f64 = 1.2;

/// A recommended profile and the reasons for it.
#[derive(Clone, Debug)]
pub struct Advice {
    pub profile: Profile,
    pub reasons: Vec<String>,
}

/// Selects and adjusts a profile, applying `timeouts` if given. Returns `None` if durable writes
/// were not measured.
pub fn advise(results: &Results, timeouts: Option<Timeouts>) -> Option<Advice> {
    let choice = results.server_profile()?;
    let mut advice = Advice {
        profile: choice.profile,
        reasons: vec![choice.reason],
    };
    if let Some(timeouts) = timeouts {
        advice.profile.raft = Some(Raft {
            heartbeat_interval_ms: timeouts.heartbeat_ms,
            election_timeout_ms: timeouts.election_ms,
        });
    }
    advice.durable_writes(results);
    advice.lanes(results);
    advice.profile.description = format!(
        "{}; adapted to what was measured",
        advice.profile.description
    );
    Some(advice)
}

impl Advice {
    /// Chooses `O_DSYNC` or write-then-sync by WAL throughput with one client and with many.
    fn durable_writes(&mut self, results: &Results) {
        let rate = |pattern, clients| {
            let measured = results.get(Case::new(pattern).depth(clients))?;
            Some(measured.per_second())
        };
        let ratios = [1, GROUPED].iter().filter_map(|clients| {
            Some(rate(Pattern::Wal, *clients)? / rate(Pattern::WalWriteSync, *clients)?)
        });
        let ratios: Vec<f64> = ratios.collect();
        if ratios.is_empty() {
            return;
        }
        let ratio = ratios
            .iter()
            .product::<f64>()
            .powf(1.0 / ratios.len() as f64);
        let better = match ratio {
            // Do not override run-time detection.
            _ if self.profile.wal.durable_writes == DurableWrites::Auto => return,
            ratio if ratio > BETTER => DurableWrites::Dsync,
            ratio if ratio < 1.0 / BETTER => DurableWrites::WriteSync,
            _ => return,
        };
        if self.profile.wal.durable_writes != better {
            self.profile.wal.durable_writes = better;
            self.reasons.push(format!(
                "durable_writes changed: O_DSYNC reached {ratio:.2} times the commit rate of \
                 write plus sync"
            ));
        }
    }

    /// Falls back to one lane per device if parallel logs do not scale.
    fn lanes(&mut self, results: &Results) {
        let one = results.alone(Pattern::DirectDsync);
        let two = results.get(Case::new(Pattern::DirectDsync).logs(2));
        let (Some(one), Some(two)) = (one, two) else {
            return;
        };
        let scale = two.per_second() / one.per_second();
        if scale < SCALES && self.profile.wal.lanes != Lanes::Device {
            self.profile.wal.lanes = Lanes::Device;
            self.reasons.push(format!(
                "lanes changed to one for each device: two logs reached {scale:.2} times the \
                 rate of one"
            ));
        }
    }

    /// Renders the profile as TOML, with the reasons as comments.
    pub fn to_file(&self, dir: &Path) -> String {
        let mut text = format!(
            "# Written by stoa-loadgen for {}. Give it to the server with --tuning-profile.\n",
            dir.display().to_string().replace(char::is_control, "?")
        );
        for reason in &self.reasons {
            text.push_str(&format!("# {reason}.\n"));
        }
        text + "\n" + &self.profile.to_toml()
    }

    pub fn write(&self, path: &Path, dir: &Path) -> io::Result<()> {
        std::fs::write(path, self.to_file(dir)).map_err(super::files::named(path))
    }
}

#[cfg(test)]
mod tests;
