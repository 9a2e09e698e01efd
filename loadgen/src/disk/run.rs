//! Executes the plan for each directory, with a progress bar, until done or interrupted.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::case::Case;
use super::files::{self, WorkDir};
use super::measure::{self, Measurement};
use super::plan::Plan;
use super::recorder::Stretch;
use super::results::{Failure, Results};
use super::{exhaust, priority};
use crate::machine::device::Device;
use crate::progress::{Progress, Stop};

/// Multiple of the time budget after which non-essential cases are skipped.
const LATE: f64 = 1.2;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub time: Duration,
    pub logs: usize,
    /// Time limit of the sustained write test. `None` disables it.
    pub exhaust: Option<Duration>,
    pub is_realtime: bool,
    pub stop: Stop,
}

/// Checks up front that `dir` is writable and has enough free space.
pub fn check(dir: &Path, settings: &Settings) -> io::Result<()> {
    let free = files::free_bytes(dir).map_err(|e| named(dir, &e))?;
    let need = measure::bytes_needed(settings.logs);
    if free < need {
        let (free, need) = (free >> 20, need >> 20);
        let text = format!("{free} MiB are free and {need} MiB are needed; make room");
        let error = io::Error::new(io::ErrorKind::StorageFull, text);
        return Err(named(dir, &error));
    }
    WorkDir::below(dir).map(drop).map_err(|e| named(dir, &e))
}

/// Prefixes the error message with `dir`.
fn named(dir: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", dir.display()))
}

/// Measures the disk that holds `dir`. Timestamps are relative to `zero`.
pub fn directory(dir: &Path, zero: Instant, settings: &Settings) -> io::Result<Results> {
    let device = Device::behind(dir).map_err(|e| named(dir, &e))?;
    let work = WorkDir::below(dir).map_err(|e| named(dir, &e))?;
    let plan = Plan::new(settings.time, settings.logs);
    let mut results = Results {
        dir: dir.to_owned(),
        device,
        measurements: Vec::new(),
        again: Vec::new(),
        failures: Vec::new(),
        left_out: plan.left_out.clone(),
        is_late: false,
        exhaustion: Vec::new(),
        is_partial: false,
        is_realtime: settings.is_realtime,
    };
    all_cases(&work, &plan, zero, settings, &mut results);
    if let Some(limit) = settings.exhaust.filter(|_| !settings.stop.is_set()) {
        priority::set(false);
        match exhaust::run(&work, limit, settings.stop) {
            Ok(found) => results.exhaustion = found,
            Err(_) if settings.stop.is_set() => {}
            // Keep the results gathered so far.
            Err(error) => results.left_out.push(format!("long writing ({error})")),
        }
    }
    results.is_partial = settings.stop.is_set();
    Ok(results)
}

/// A run on one directory.
struct Run<'a> {
    work: &'a WorkDir,
    zero: Instant,
    settings: &'a Settings,
    results: &'a mut Results,
    progress: Progress,
    done: Duration,
}

fn all_cases(
    work: &WorkDir,
    plan: &Plan,
    zero: Instant,
    settings: &Settings,
    results: &mut Results,
) {
    let once: Duration = plan.cases.iter().map(|case| plan.time(case)).sum();
    let again: Duration = plan.again.iter().map(|case| plan.time_again(case)).sum();
    let total = once + again * plan.looks;
    let dir = results.dir.display().to_string();
    let mut run = Run {
        work,
        zero,
        settings,
        results,
        progress: Progress::new(&dir, total.as_millis() as u64),
        done: Duration::ZERO,
    };
    let begin = Instant::now();
    let late = settings.time.mul_f64(LATE);
    let mut looks = 0;
    for (number, case) in plan.cases.iter().enumerate() {
        // On a slow disk, preparing the files uses up most of the budget.
        if number >= plan.essential && begin.elapsed() > late {
            let rest = plan.cases.len() - number;
            let text = format!("{rest} patterns, since the disk is slow and the time was over");
            run.results.left_out.push(text);
            run.results.is_late = true;
            break;
        }
        if number >= plan.essential && run.done >= total * (looks + 1) / plan.looks {
            run.repeat_key_cases(plan);
            looks += 1;
        }
        if let Some(measured) = run.measure(case, plan.time(case)) {
            run.results.measurements.push(measured);
        }
    }
    run.repeat_key_cases(plan);
}

impl Run<'_> {
    fn repeat_key_cases(&mut self, plan: &Plan) {
        for case in &plan.again {
            let measured = self.measure(case, plan.time_again(case));
            self.results.again.extend(measured);
        }
    }

    /// Returns `None` if interrupted or on failure. Failures are added to the results.
    fn measure(&mut self, case: &Case, length: Duration) -> Option<Measurement> {
        let (zero, stop) = (self.zero, self.settings.stop);
        if stop.is_set() {
            return None;
        }
        let dir = self.results.dir.display();
        self.progress.say(&format!("{dir}: {case}"));
        if self.settings.is_realtime {
            // Permission was already checked at startup.
            priority::set(priority::can_use_realtime(case));
        }
        let measured = measure::run(self.work, case, &Stretch { zero, length, stop });
        self.done += length;
        self.progress.set(self.done.as_millis() as u64);
        match measured {
            Ok(measured) => return Some(measured),
            Err(_) if stop.is_set() => {}
            Err(error) => self.results.failures.push(Failure::new(*case, &error)),
        }
        None
    }
}
