//! Executes the plan for each directory, with a progress bar, until done or interrupted.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use runtime::executor::{Runtime, check_io_uring};
use tuning::device::Device;

use super::case::{Case, Pattern, Server};
use super::files::{self, WorkDir, named};
use super::recorder::Interval;
use super::results::{Failure, Results};
use super::{exhaust, measure, plan, priority, verdict};
use crate::model::Inputs;
use crate::progress::{Progress, Stop};

/// Filling one file may take `1 / SETUP_PARTS` of the duration.
const SETUP_PARTS: u32 = 40;
/// Each case of the survey takes `1 / SURVEY_PARTS` of the duration, and no other case less.
const SURVEY_PARTS: u32 = 120;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub time: Duration,
    pub server: Server,
    pub logs: Option<usize>,
    pub has_survey: bool,
    /// Time limit of the sustained write test. `None` disables it.
    pub exhaust: Option<Duration>,
    pub is_realtime: bool,
    pub has_passed_power_cut: bool,
    pub inputs: Inputs,
    pub required_nodes: Option<u32>,
    pub runtime: Runtime,
    pub stop: Stop,
}

impl Settings {
    fn logs_max(&self) -> usize {
        let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
        let default = if self.has_survey {
            cpus.clamp(4, 16)
        } else {
            2
        };
        self.logs.unwrap_or(default)
    }
}

/// Checks up front that `dir` is writable and has enough free space.
pub fn check(dir: &Path, settings: &Settings) -> io::Result<()> {
    files::require_free(dir, measure::bytes_needed(settings.logs_max())).map_err(named(dir))?;
    WorkDir::below(dir).map(drop).map_err(named(dir))
}

/// Measures the disk that holds `dir`. Timestamps are relative to `zero`.
pub fn directory(dir: &Path, zero: Instant, settings: &Settings) -> io::Result<Results> {
    let work = WorkDir::below(dir).map_err(named(dir))?;
    let mut results = Results {
        dir: dir.to_owned(),
        device: Device::behind(dir).map_err(named(dir))?,
        server: settings.server,
        is_realtime: settings.is_realtime,
        has_passed_power_cut: settings.has_passed_power_cut,
        inputs: settings.inputs,
        required_nodes: settings.required_nodes,
        ..Results::default()
    };
    let mut survey = plan::survey(settings.server, settings.logs_max());
    if !settings.has_survey {
        survey.clear();
        let text = "other block sizes, depths and numbers of logs (give --survey)";
        results.left_out.push(text.to_owned());
    }
    let total = settings.time + settings.time / SURVEY_PARTS * survey.len() as u32;
    let run = Run {
        work: &work,
        zero,
        settings,
        results: &mut results,
        progress: Progress::new(&dir.display().to_string(), total.as_millis() as u64),
        began: Instant::now(),
        skipped: 0,
    };
    run.all(&survey);
    if let Some(limit) = settings.exhaust {
        priority::set(false);
        let ended = exhaust::run(&work, limit, settings.stop, &mut results.exhaustion);
        results.lacks_exhaustion = ended.is_err() || settings.stop.is_set();
        if let Some(error) = ended.err().filter(|_| !settings.stop.is_set()) {
            let case = Case::new(Pattern::DirectDsync).depth(4);
            results.failures.push(Failure::new(case, &error));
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
    skipped: usize,
}

impl Run<'_> {
    fn all(mut self, survey: &[Case]) {
        let Settings { server, logs, .. } = *self.settings;
        let first = plan::first_round(server, logs, check_io_uring().is_ok());
        self.round(&first, plan::SECOND_ROUND_WEIGHT);
        self.round(&second_round(self.results, self.left()), 0);
        for case in survey {
            if self.results.get(self.results.as_server(*case)).is_none() {
                self.measure(*case, self.settings.time / SURVEY_PARTS);
            }
        }
        if self.skipped > 0 && !self.settings.stop.is_set() {
            let why = match self.has_space() {
                true => "time ran out",
                false => "the volume is nearly full",
            };
            let text = format!("{} patterns, since {why}", self.skipped);
            self.results.left_out.push(text);
            self.results.is_late = true;
        }
    }

    /// Divides the time that is left by weight, and keeps the weight `reserved` for later.
    fn round(&mut self, cases: &[(Case, u32)], reserved: u32) {
        let mut weights = reserved + cases.iter().map(|(_, weight)| weight).sum::<u32>();
        for (case, weight) in cases {
            let share = self.left() / weights * *weight;
            self.measure(*case, length(share, self.settings.time));
            weights -= weight;
        }
    }

    fn left(&self) -> Duration {
        self.settings.time.saturating_sub(self.began.elapsed())
    }

    /// Other users of the volume may fill it during the run.
    fn has_space(&self) -> bool {
        let free = files::free_bytes(self.work.path());
        free.map_or(true, |free| free >= 2 * files::SPARE_BYTES)
    }

    fn measure(&mut self, case: Case, length: Duration) {
        let (zero, stop) = (self.zero, self.settings.stop);
        if length.is_zero() || stop.is_set() || !self.has_space() {
            self.skipped += 1;
            return;
        }
        let case = self.results.as_server(case);
        let dir = self.results.dir.display();
        self.progress.say(&format!("{dir}: {case}"));
        if self.settings.is_realtime {
            // Permission was already checked at startup.
            priority::set(priority::can_use_realtime(&case));
        }
        let setup = self.settings.time / SETUP_PARTS;
        let interval = Interval {
            zero,
            length,
            setup,
            stop,
        };
        match measure::run(self.work, &case, &interval, self.settings.runtime) {
            Ok(measured) => self.results.add(measured),
            Err(_) if stop.is_set() => {}
            Err(error) => self.results.failures.push(Failure::new(case, &error)),
        }
        self.progress.set(self.began.elapsed().as_millis() as u64);
    }
}

/// How long a case runs whose `share` of the `duration` is left. A rationed disk lets a burst
/// through, so a run that is late skips its last cases rather than measure each for an instant.
fn length(share: Duration, duration: Duration) -> Duration {
    match share.is_zero() {
        true => share,
        false => share.max(duration / SURVEY_PARTS),
    }
}

/// The serial cases again, since a disk may slow down, weighted in thousandths of the time that is
/// `left`. Each WAL gets a quarter, or what it needs for [`plan::SYNCS_WANTED`] and a margin. The
/// baselines get the rest, if that is worth measuring. What limits a verdict is confirmed too.
fn second_round(results: &Results, left: Duration) -> Vec<(Case, u32)> {
    let share = |case| {
        let measured = results.get(results.as_server(case))?;
        let lacking = plan::SYNCS_WANTED.saturating_sub(measured.recorder.count);
        let need = lacking as f64 / measured.per_second() / left.as_secs_f64();
        Some((case, ((need * 1250.0).round() as u32).clamp(250, 1000)))
    };
    let wals = [Pattern::Wal, Pattern::Etcd].map(Case::new);
    let mut cases: Vec<_> = wals.into_iter().filter_map(share).collect();
    let rest = 1000_u32.saturating_sub(cases.iter().map(|(_, share)| share).sum());
    for pattern in plan::BASELINES {
        if rest >= 100 && results.alone(pattern).is_some() {
            cases.push((Case::new(pattern), rest.min(500) / 2));
        }
    }
    for judged in [verdict::by_stoa(results), verdict::by_etcd(results)] {
        let numbers = judged.into_iter().flat_map(|it| it.numbers);
        let weakest = numbers.min_by_key(|it| it.nodes).and_then(|it| it.case);
        // `as_server` is its own inverse.
        let weakest = weakest.map(|case| results.as_server(case));
        let new = weakest.filter(|case| cases.iter().all(|known| known.0 != *case));
        cases.extend(new.map(|case| (case, 500)));
    }
    cases
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::world;

    #[test]
    fn late_run_measures_no_case_for_an_instant() {
        let ms = Duration::from_millis;
        let lengths = [0, 3, 900].map(|share| length(ms(share), ms(60_000)));
        assert_eq!(lengths, [0, 500, 900].map(ms));
    }

    #[test]
    fn the_second_round_goes_to_wals_that_lack_syncs_and_to_the_limit() {
        let mut results = world::disk(tuning::device::Kind::Nvme, 2000, 2000);
        let left = Duration::from_secs(25);
        assert_eq!(second_round(&results, left).len(), 5);
        let [wal, etcd] = [Pattern::Wal, Pattern::Etcd].map(Case::new);
        world::replace(&mut results, etcd, &[2000; 2000]);
        let cases = [(wal, 250), (etcd, 800), (wal.depth(plan::GROUPED), 500)];
        assert_eq!(second_round(&results, left), cases);
    }
}
