//! Holds a step's measurements against the objectives.

use std::collections::HashSet;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::cache::CONSISTENT_READ_LIMIT;
use super::cluster::Cluster;
use super::record::{Kind, Measured};
use crate::judge::{Judge, Verdict};
use crate::measured;
use crate::model::Verb;
use crate::report::{Table, number};

/// A storm's last work takes this many calls, one after the other.
const STORM_CALLS: u32 = 5;

pub struct Objective {
    /// Its name in JSON.
    key: String,
    pub name: String,
    /// Objectives of one kind share a row of the report.
    kind: &'static str,
    /// The limit and the measured value, in `unit`.
    figures: [f64; 2],
    /// `ms`, or empty for a count.
    unit: &'static str,
    pub verdict: Verdict,
}

impl Objective {
    fn new(name: String, kind: &'static str, spans: [Duration; 2], verdict: Verdict) -> Objective {
        let (key, figures) = (name.clone(), spans.map(|it| it.as_nanos() as f64 / 1e6));
        Objective {
            key,
            name,
            kind,
            figures,
            unit: "ms",
            verdict,
        }
    }

    /// The limit and the measured value.
    pub fn shown(&self) -> [String; 2] {
        self.figures.map(|value| match self.unit {
            "ms" => number::latency_of(value * 1e6),
            _ => number::plain(value),
        })
    }

    pub fn json(&self) -> Value {
        json!({
            "name": self.key, "limit": self.figures[0], "measured": self.figures[1],
            "unit": self.unit, "held": self.verdict == Verdict::Met,
            "inconclusive": self.verdict.doubt().is_some(),
        })
    }
}

/// Judges all objectives, and puts first those that come off worst. `lists` also knows the
/// generator's delay before the load.
pub fn judge(cluster: &Cluster, measured: &Measured, [load, lists]: [Judge; 2]) -> Vec<Objective> {
    let (args, mut all) = (&cluster.args, Vec::new());
    let read_limit = match cluster.has_progress {
        true => args.list_objective.min(CONSISTENT_READ_LIMIT),
        false => args.list_objective,
    };
    let p99 = |name: String, kind: Kind, of: &Histogram<u64>| {
        // Lists are so rare that each has to be in time.
        let (kind, judge, quantile, limit) = match kind {
            Kind::Write(_) | Kind::Get => ("call", load, 0.99, args.write_objective),
            Kind::Lag => ("lag", load, 0.99, args.lag_objective),
            Kind::ConsistentRead => ("read", lists, 0.99, read_limit),
            Kind::List | Kind::Count => ("list", lists, 1.0, args.list_objective),
        };
        // Whether a step has enough samples is decided by all of its writes together.
        let verdict = Some(judge.percentile((of, 0), quantile, limit)).filter(|it| !it.is_within());
        let spans = [limit, Duration::from_nanos(of.value_at_quantile(quantile))];
        let verdict = verdict.unwrap_or(Verdict::Met);
        let mut one = Objective::new(format!("{name}, p99"), kind, spans, verdict);
        if quantile == 1.0 || of.len() < measured::samples_min(quantile) {
            one.name = format!("{name}, slowest of {}", of.len());
        }
        one
    };
    for (series, of) in &measured.latencies {
        all.push(p99(series.name(), series.0, of));
    }
    // In a long run the steady load would hide a storm.
    for (storm, seconds, of) in &measured.storms {
        let (kind, write) = (storm.name(), Kind::Write(Verb::Update));
        let writes = p99(format!("writes in the {kind}"), write, &of.writes);
        all.push(Objective { kind, ..writes });
        all.push(p99(format!("watch lag in the {kind}"), Kind::Lag, &of.lag));
        if let Some(length) = storm.length() {
            let name = format!("overrun of the {kind}");
            let over = Duration::from_secs_f64(*seconds).saturating_sub(length);
            let limit = STORM_CALLS * args.write_objective.max(Duration::from_secs(1));
            let verdict = load.delay(over.saturating_sub(limit));
            all.push(Objective::new(name, "storm", [limit, over], verdict));
        }
    }
    let (failed, missed) = (measured::errors_total(&measured.errors), measured.missed);
    for (name, count, overdue) in [
        ("failed calls", failed, measured::timeouts(&measured.errors)),
        ("work that was not done in time", missed, missed),
        ("acknowledged writes that were lost", measured.lost, 0),
    ] {
        let verdict = lists.failures(count, overdue, 0);
        let mut one = Objective::new(name.to_owned(), "count", Default::default(), verdict);
        (one.figures[1], one.unit) = (count as f64, "");
        all.push(one);
    }
    let used = |one: &Objective| one.figures[1] / one.figures[0].max(1e-9);
    all.sort_by(|a, b| b.verdict.cmp(&a.verdict).then(used(b).total_cmp(&used(a))));
    all
}

/// The objective of each kind that comes off worst.
pub fn table(title: String, all: &[Objective]) -> Table {
    let mut kinds = HashSet::new();
    let rows = all.iter().filter(|one| kinds.insert(one.kind)).map(|one| {
        let [limit, measured] = one.shown();
        [one.name.clone(), limit, measured, one.verdict.name().into()]
    });
    Table::new(title, ["objective", "limit", "measured", "result"], rows)
}
