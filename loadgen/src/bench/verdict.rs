//! Judges a run: its one-line conclusion and its exit code.

use super::run::Run;
use crate::command::NO_VERDICT;
use crate::report::{Tone, number};

const EXIT_FAULT: u8 = 2;
/// No operation succeeded, or the objective was missed.
const EXIT_MISSED: u8 = 3;

pub(super) struct Verdict {
    pub tone: Tone,
    pub text: String,
    pub exit_code: u8,
    /// Whether the objective was met. `None` without one, or if that is open.
    pub is_met: Option<bool>,
}

impl Verdict {
    pub fn of(run: &Run) -> Verdict {
        let (outcome, results) = (&run.outcome, &run.outcome.results);
        let p99 = number::latency(results.latencies().value_at_quantile(0.99));
        let rate = number::rate(results.per_second());
        let mut verdict = Verdict {
            tone: Tone::Good,
            text: format!("{rate}, p99 {p99}"),
            exit_code: 0,
            is_met: None,
        };
        if results.operations() == 0 {
            verdict.text = format!("{rate}; no operation that was due succeeded");
            (verdict.tone, verdict.exit_code) = (Tone::Bad, EXIT_MISSED);
        }
        let errors = format!("{} errors", number::count(results.errors_total()));
        let caveats = [
            (results.errors_total() > 0, errors.as_str()),
            (outcome.is_behind(), "below the target rate"),
            (
                outcome.is_generator_limit(),
                "limited by the load generator",
            ),
            (!run.gaps.is_empty(), "incomplete"),
        ];
        for (_, caveat) in caveats.iter().filter(|(holds, _)| *holds) {
            verdict.add(Tone::Fair, caveat);
        }
        verdict.judge_objective(run);
        match run
            .check
            .as_ref()
            .map(|check| (check.faults, check.compared))
        {
            None => {}
            Some((0, 0)) => verdict.add(Tone::Fair, "the check had no writes to verify"),
            Some((0, _)) => verdict.add(Tone::Good, "the check found no fault"),
            Some((faults, _)) => {
                let faults = number::count(faults);
                verdict.add(Tone::Bad, &format!("the check found faults: {faults}"));
                verdict.exit_code = EXIT_FAULT;
            }
        }
        verdict
    }

    fn add(&mut self, tone: Tone, text: &str) {
        self.text = format!("{}; {text}", self.text);
        if self.tone == Tone::Good || tone == Tone::Bad {
            self.tone = tone;
        }
    }

    fn judge_objective(&mut self, run: &Run) {
        let (Some(objective), results) = (&run.load.objective, &run.outcome.results) else {
            return;
        };
        let missed = objective.missed(&results.latencies(), results.errors_total());
        let (text, needed) = (objective.text(), objective.samples_min());
        let (tone, says) = if !run.gaps.is_empty() {
            (Tone::Fair, format!("no verdict on {text}"))
        } else if !missed.is_empty() {
            (Tone::Bad, format!("missed {}", missed.join(", ")))
        } else if results.operations() < needed {
            (
                Tone::Fair,
                format!("no verdict on {text}, which takes {needed} operations"),
            )
        } else {
            (Tone::Good, format!("met {text}"))
        };
        self.add(tone, &says);
        (self.is_met, self.exit_code) = match tone {
            Tone::Good => (Some(true), 0),
            Tone::Fair => (None, NO_VERDICT),
            Tone::Bad => (Some(false), EXIT_MISSED),
        };
    }
}
