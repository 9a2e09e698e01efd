//! A run's one-line conclusion and its exit code.

use super::run::Run;
use crate::judge::{Doubt, Verdict};
use crate::objective::Objective;
use crate::report::{Tone, number};

/// Released builds gave a violation this code here, and 4 in the other commands.
const EXIT_FAULT: u8 = 2;

pub(super) struct Conclusion {
    pub tone: Tone,
    pub text: String,
    pub exit_code: u8,
    /// The verdict on the objective, if there is one.
    pub objective: Option<Verdict>,
}

impl Conclusion {
    pub fn of(run: &Run) -> Conclusion {
        let (outcome, results) = (&run.outcome, &run.outcome.results);
        let p99 = number::percentile(&results.latencies(), 0.99);
        let mut all = Conclusion {
            tone: Tone::Plain,
            text: format!("{}, p99 {p99}", number::rate(results.per_second())),
            exit_code: 0,
            objective: None,
        };
        if results.operations() == 0 {
            all.add(Tone::Bad, "no operation that was due succeeded");
            all.exit_code = Verdict::Missed.exit_code();
        }
        let errors = format!("{} errors", number::count(results.errors_total()));
        let is_limit = outcome.is_generator_limit();
        let caveats = [
            (results.errors_total() > 0, errors.as_str()),
            (outcome.is_behind(), "below the target rate"),
            (is_limit, "limited by the load generator"),
            (!run.gaps.is_empty(), "incomplete"),
        ];
        for (_, caveat) in caveats.iter().filter(|(holds, _)| *holds) {
            all.add(Tone::Fair, caveat);
        }
        if let Some(objective) = &run.load.objective {
            all.judge(run, objective);
        }
        match run.check.as_ref().map(|it| (it.faults, it.compared)) {
            None => {}
            Some((0, 0)) => all.add(Tone::Fair, "the check had no writes to verify"),
            Some((0, _)) => all.add(Tone::Plain, "the check found no fault"),
            Some((faults, _)) => {
                let faults = number::count(faults);
                all.add(Tone::Bad, &format!("the check found faults: {faults}"));
                all.exit_code = EXIT_FAULT;
            }
        }
        all
    }

    fn add(&mut self, tone: Tone, text: &str) {
        (self.tone, self.text) = (self.tone.max(tone), format!("{}; {text}", self.text));
    }

    fn judge(&mut self, run: &Run, objective: &Objective) {
        let (text, needed) = (objective.text(), objective.samples_min());
        let (verdict, deciding) = match run.outcome.verdict(objective) {
            (_, it) if !run.gaps.is_empty() => (Verdict::Inconclusive(Doubt::Incomplete), it),
            (_, it) if run.outcome.results.operations() == 0 => (Verdict::Missed, it),
            judged => judged,
        };
        let says = match verdict.doubt() {
            Some(Doubt::FewSamples) => {
                format!("no verdict on {text}, which takes {needed} operations")
            }
            Some(doubt) => format!("no verdict on {text}: {}", doubt.text()),
            None if verdict == Verdict::Met => format!("met {text}"),
            None => format!("missed {deciding}"),
        };
        self.add(verdict.tone(false), &says);
        (self.objective, self.exit_code) = (Some(verdict), verdict.exit_code());
    }
}
