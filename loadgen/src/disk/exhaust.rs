//! The optional sustained write test. It runs until a cloud volume's burst credits or a drive's
//! fast cache are exhausted, or time runs out, and reports when and how far the rate dropped.

use std::fs::{File, OpenOptions};
use std::time::{Duration, Instant};
use std::{fmt, io};

use serde::Serialize;

use super::files::{self, WorkDir};
use super::measure::{self, FILE_BYTES};
use super::recorder::Interval;
use super::uring::{self, Shape};
use crate::progress::{Progress, Stop};

const PIECE: Duration = Duration::from_secs(5);
/// Averaging window for comparing rates.
const WINDOW_SECONDS: usize = 10;
/// A rate below this fraction of the initial one counts as a drop.
const FALLEN: f64 = 0.6;
/// How long to continue after a drop, to measure the sustained rate.
const AFTER: Duration = Duration::from_secs(30);
/// Maximum size of the written region. Writes wrap around within it.
const REGION_MAX: u64 = 64 << 30;

#[derive(Clone, Debug, Serialize)]
pub struct Exhaustion {
    pub what: &'static str,
    pub block_bytes: usize,
    /// Whether each write was durable before it was counted.
    pub is_synced: bool,
    pub seconds: f64,
    pub bytes: u64,
    pub first_per_second: f64,
    pub last_per_second: f64,
    /// Seconds from the start until the rate dropped, if it did.
    pub fell_at: Option<f64>,
    /// Samples of (start offset in seconds, writes per second).
    pub rates: Vec<(f64, f64)>,
}

impl fmt::Display for Exhaustion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, first, last) = (self.what, self.first_per_second, self.last_per_second);
        let gib = self.bytes as f64 / (1u64 << 30) as f64;
        match self.fell_at {
            Some(at) => write!(
                f,
                "{what}: fell after {at:.0} s from {first:.0} to {last:.0} writes a second \
                 (burst credits or a fast cache are used up); only the lower rate is sustainable"
            ),
            None if self.rates.len() < 2 * WINDOW => {
                write!(
                    f,
                    "{what}: too short to show a slowdown; raise --exhaust-limit"
                )
            }
            None => write!(
                f,
                "{what}: did not fall in {:.0} s and {gib:.1} GiB ({first:.0} writes a second at \
                 first, {last:.0} at the end)",
                self.seconds
            ),
        }
    }
}

/// Writes small synced blocks for half of `limit`, then large blocks for the other half. Each phase
/// ends early if its rate drops.
pub fn run(
    work: &WorkDir,
    limit: Duration,
    stop: Stop,
    found: &mut Vec<Exhaustion>,
) -> io::Result<()> {
    let (path, bytes) = work.written("exhaust", FILE_BYTES, limit / 20, stop)?;
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let file = files::open(&path, OpenOptions::new().write(true), flags)?;
    let small = Phase {
        what: "durable writes of 4 KiB",
        block: 4096,
        is_synced: true,
        depth: 4,
        region: bytes,
    };
    found.extend(small.run(&file, limit / 2, stop)?);
    let room = files::free_bytes(work.path())?.saturating_sub(files::SPARE_BYTES);
    let region = (room / 2).min(REGION_MAX);
    if region < FILE_BYTES {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let file = files::open_direct_if_possible(&work.path().join("region"))?;
    files::reserve(&file, region)?;
    let large = Phase {
        what: "writes of 128 KiB",
        block: 128 << 10,
        is_synced: false,
        depth: 8,
        region,
    };
    found.extend(large.run(&file, limit / 2, stop)?);
    work.forget("region");
    Ok(())
}

struct Phase {
    what: &'static str,
    block: usize,
    is_synced: bool,
    depth: usize,
    region: u64,
}

impl Phase {
    /// Returns `None` if stopped before the first write.
    fn run(&self, file: &File, limit: Duration, stop: Stop) -> io::Result<Option<Exhaustion>> {
        let bar = format!("{} until it slows down", self.what);
        let progress = Progress::new(&bar, limit.as_millis() as u64);
        let mut places = measure::round(self.block, self.region);
        let zero = Instant::now();
        let (mut rates, mut count) = (Vec::new(), 0);
        let mut fell: Option<f64> = None;
        let is_after = |at: f64| zero.elapsed().as_secs_f64() > at + AFTER.as_secs_f64();
        while zero.elapsed() < limit && !stop.is_set() && !fell.is_some_and(is_after) {
            let length = PIECE.min(limit.saturating_sub(zero.elapsed()));
            let interval = Interval {
                length,
                zero,
                setup: Duration::ZERO,
                stop,
            };
            let (block, depth) = (self.block, self.depth);
            let piece = uring::run(file, Shape::Write, block, depth, &mut places, &interval)?;
            count += piece.count;
            let seconds = piece.length().as_secs_f64().max(1e-6);
            // Skip a sample cut too short, e.g. by Ctrl-C, to give a comparable rate.
            if rates.is_empty() || seconds > PIECE.as_secs_f64() / 2.0 {
                rates.push((piece.began().as_secs_f64(), piece.count as f64 / seconds));
            }
            fell = fell_at(&rates);
            progress.set(zero.elapsed().as_millis() as u64);
        }
        let exhaustion = |(first, last)| Exhaustion {
            what: self.what,
            block_bytes: self.block,
            is_synced: self.is_synced,
            seconds: zero.elapsed().as_secs_f64(),
            bytes: count * self.block as u64,
            first_per_second: first,
            last_per_second: last,
            fell_at: fell,
            rates: rates.clone(),
        };
        Ok(ends(&rates).map(exhaustion))
    }
}

const WINDOW: usize = WINDOW_SECONDS / PIECE.as_secs() as usize;

fn ends(rates: &[(f64, f64)]) -> Option<(f64, f64)> {
    let mean =
        |part: &[(f64, f64)]| part.iter().map(|(_, rate)| rate).sum::<f64>() / part.len() as f64;
    let len = WINDOW.min(rates.len());
    (len > 0).then(|| (mean(&rates[..len]), mean(&rates[rates.len() - len..])))
}

/// Start of the first window entirely below the threshold, unless the rate recovered by the end.
fn fell_at(rates: &[(f64, f64)]) -> Option<f64> {
    let (first, last) = ends(rates)?;
    let is_low = |window: &[(f64, f64)]| window.iter().all(|(_, rate)| *rate < FALLEN * first);
    let low = rates.windows(WINDOW).find(|window| is_low(window))?;
    (last < FALLEN * first).then(|| low[0].0)
}

#[cfg(test)]
mod tests;
