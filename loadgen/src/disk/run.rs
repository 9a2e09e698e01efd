//! Executes the plan for each directory, with a progress bar, until done or interrupted.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use runtime::executor::Runtime;

use super::case::{Case, Pattern};
use super::doubt::Doubt;
use super::files::{self, WorkDir};
use super::measure::{self, Measurement};
use super::plan::{MEASURED, Plan};
use super::recorder::Interval;
use super::results::{Failure, Results};
use super::verdict::{self, Class};
use super::{exhaust, priority};
use crate::progress::{Progress, Stop};
use tuning::device::Device;

/// Filling one file may take `1 / SETUP_PARTS` of the run.
const SETUP_PARTS: u32 = 40;
/// Cases are shortened to fit the time that is left, but not below this fraction of their plan.
const SHORTEST: f64 = 0.4;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub time: Duration,
    pub logs: usize,
    /// Time limit of the sustained write test. `None` disables it.
    pub exhaust: Option<Duration>,
    pub is_realtime: bool,
    pub runtime: Runtime,
    pub stop: Stop,
}

/// Checks up front that `dir` is writable and has enough free space.
pub fn check(dir: &Path, settings: &Settings) -> io::Result<()> {
    let free = files::free_bytes(dir).map_err(|e| named(dir, &e))?;
    let need = measure::bytes_needed(settings.logs);
    if free < need {
        let (free, need) = (free >> 20, need >> 20);
        let text = format!("{free} MiB are free and {need} MiB are needed");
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
            Err(error) => results.left_out.push(format!("sustained writes ({error})")),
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
    began: Instant,
    /// The planned time of the cases that are still to come.
    planned: Duration,
    skipped: usize,
}

fn all_cases(
    work: &WorkDir,
    plan: &Plan,
    zero: Instant,
    settings: &Settings,
    results: &mut Results,
) {
    let once: Duration = plan.cases.iter().map(|case| plan.time(case)).sum();
    let total = once + plan.repeat_time() * plan.looks;
    let dir = results.dir.display().to_string();
    let mut run = Run {
        work,
        zero,
        settings,
        results,
        progress: Progress::new(&dir, settings.time.as_millis() as u64),
        began: Instant::now(),
        planned: total,
        skipped: 0,
    };
    let mut looks = 1;
    for (number, case) in plan.cases.iter().enumerate() {
        if number >= plan.essential {
            if number == plan.essential {
                run.gather_samples(plan);
            }
            if run.left() < plan.repeat_time() {
                run.skipped += plan.cases.len() - number;
                break;
            }
            if looks < plan.looks && total - run.planned >= total * looks / plan.looks {
                run.repeat_key_cases(plan);
                looks += 1;
            }
        }
        let length = run.take_time(plan.time(case));
        match run.can_continue() {
            true => {
                let measured = run.measure(case, length);
                run.results.measurements.extend(measured);
            }
            false => run.skipped += 1,
        }
    }
    run.planned = plan.repeat_time();
    run.repeat_key_cases(plan);
    run.gather_samples(plan);
    if run.skipped > 0 && !settings.stop.is_set() {
        let why = match run.has_space() {
            true => "time ran out",
            false => "the volume is nearly full",
        };
        let text = format!("{} patterns, since {why}", run.skipped);
        run.results.left_out.push(text);
        run.results.is_late = true;
    }
}

impl Run<'_> {
    fn left(&self) -> Duration {
        self.settings.time.saturating_sub(self.began.elapsed())
    }

    /// Other users of the volume may fill it during the run.
    fn has_space(&self) -> bool {
        let free = files::free_bytes(self.work.path());
        free.map_or(true, |free| free >= 2 * files::SPARE_BYTES)
    }

    fn can_continue(&self) -> bool {
        !self.left().is_zero() && !self.settings.stop.is_set() && self.has_space()
    }

    /// The time for a case that was `planned`: less if the run is behind.
    fn take_time(&mut self, planned: Duration) -> Duration {
        let share = self.left().as_secs_f64() * MEASURED / self.planned.as_secs_f64().max(1e-3);
        self.planned = self.planned.saturating_sub(planned);
        planned.mul_f64(share.clamp(SHORTEST, 1.0)).min(self.left())
    }

    fn repeat_key_cases(&mut self, plan: &Plan) {
        for case in &plan.again {
            let length = self.take_time(plan.time_again(case));
            self.repeat(case, length);
        }
    }

    /// Measures a case again, unless the time left is too short to be worth it.
    fn repeat(&mut self, case: &Case, length: Duration) {
        if self.can_continue() && self.left() > length {
            let measured = self.measure(case, length);
            self.results.again.extend(measured);
        }
    }

    /// While the disk looks unfit from too few samples, spends the time on taking more.
    fn gather_samples(&mut self, plan: &Plan) {
        let beside = [Pattern::Etcd, Pattern::Wal].map(|log| Case::new(log).with_background());
        let length = self.settings.time / 20;
        while self.lacks_samples() {
            let before = self.results.again.len();
            for case in plan.again.iter().chain(&beside) {
                self.repeat(case, length);
            }
            if self.results.again.len() == before {
                return;
            }
        }
    }

    fn lacks_samples(&self) -> bool {
        let judged = [verdict::by_etcd, verdict::by_stoa].map(|by| by(self.results));
        let numbers = judged.iter().flatten().flat_map(|one| &one.numbers);
        let unfit = numbers.filter(|number| number.class == Class::Unfit);
        let doubts: Vec<Option<Doubt>> = unfit.map(|number| number.doubt).collect();
        doubts.contains(&Some(Doubt::FewSamples)) && !doubts.contains(&None)
    }

    /// Returns `None` if interrupted or on failure. Failures are added to the results.
    fn measure(&mut self, case: &Case, length: Duration) -> Option<Measurement> {
        let (zero, stop) = (self.zero, self.settings.stop);
        let case = &self.results.as_server(*case);
        let dir = self.results.dir.display();
        self.progress.say(&format!("{dir}: {case}"));
        if self.settings.is_realtime {
            // Permission was already checked at startup.
            priority::set(priority::can_use_realtime(case));
        }
        let setup = self.settings.time / SETUP_PARTS;
        let stretch = Interval {
            zero,
            length,
            setup,
            stop,
        };
        let measured = measure::run(self.work, case, &stretch, self.settings.runtime);
        self.progress.set(self.began.elapsed().as_millis() as u64);
        match measured {
            Ok(measured) => return Some(measured),
            Err(_) if stop.is_set() => {}
            Err(error) => self.results.failures.push(Failure::new(*case, &error)),
        }
        None
    }
}
