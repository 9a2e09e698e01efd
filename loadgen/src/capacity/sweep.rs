//! `--sweep`: closed loops over read share, value size and clients, shown as heat maps.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use serde::Serialize;
use serde_json::{Value, json};

use super::driver::Driver;
use super::workload::{KEY_BYTES, Name, Workload};
use super::{Args, verdict};
use crate::guard::Guard;
use crate::judge::{Doubt, Verdict};
use crate::progress::Stop;
use crate::report::number::{self, Unit};
use crate::report::{self, HeatCell, Latency, Part, Report, Table, Tone};
use crate::session::Outcome;
use crate::shape::{Shape, Written};

/// A read percentage, a value size and a number of clients.
type Point = [u32; 3];

/// The rounds of one point.
#[derive(Default, Serialize)]
struct Rounds {
    rates: Vec<f64>,
    p99s_us: Vec<f64>,
    errors: u64,
    keys: u64,
    limited_by: Option<Doubt>,
    steady_state: bool,
}

#[derive(Default)]
pub struct Sweep {
    points: BTreeMap<Point, Rounds>,
    caveats: BTreeSet<String>,
    /// The trial that took the generator the most effort.
    busiest: Outcome,
    shape: Shape,
    is_cut: bool,
}

/// The row and the column of a point in a heat map.
pub fn labels([reads, size, clients]: Point) -> [String; 2] {
    let row = format!("{reads}% reads, {} B", number::count(size.into()));
    let plural = if clients == 1 { "" } else { "s" };
    [row, format!("{clients} client{plural}")]
}

fn median(all: &[f64]) -> f64 {
    let mut all = all.to_vec();
    all.sort_by(f64::total_cmp);
    all[all.len() / 2].midpoint(all[(all.len() - 1) / 2])
}

impl Sweep {
    /// Each round visits all points, so that a passing disturbance spoils no point's median.
    pub async fn run(args: &Args, guard: &Rc<Guard>, stop: Stop) -> Result<Sweep, String> {
        let mut sweep = Sweep::default();
        let largest = args.value_size.iter().fold(0, |a, b| a.max(*b)) as usize;
        let keys = Written::of(args.keys.unwrap_or(0).into(), KEY_BYTES + largest);
        if let Some(shortage) = guard.shortage("the keys", keys) {
            return Err(shortage.text);
        }
        for round in 1..=args.rounds {
            for size in args.value_size.iter().take_while(|_| !stop.is_set()) {
                let keys = args.planned_keys(Name::Put) as usize;
                let workload = Workload::simple(Name::Put, keys, *size as usize, args.seed);
                let driver = Driver::new(args, guard, workload, 0.0, stop).await;
                let mut driver = driver.map_err(|why| format!("cannot fill the store: {why}"))?;
                for reads in &args.read_percent {
                    for clients in args.clients.iter().take_while(|_| !stop.is_set()) {
                        let at = (round, [*reads, *size, *clients]);
                        sweep.measure(args, &mut driver, at, stop).await?;
                    }
                }
            }
        }
        (sweep.shape, sweep.is_cut) = (guard.shape.clone(), stop.is_set());
        Ok(sweep)
    }

    async fn measure(
        &mut self,
        args: &Args,
        driver: &mut Driver<'_>,
        (round, point @ [reads, _, clients]): (u32, Point),
        stop: Stop,
    ) -> Result<(), String> {
        let what = format!("round {round}: {}", labels(point).join(", "));
        driver.workload.read_percent.store(reads, Relaxed);
        let trial = driver.trial(&what, (None, clients as usize), args.trial);
        let trial = trial.await?;
        if stop.is_set() {
            return Ok(());
        }
        let (rounds, caveats) = (self.points.entry(point).or_default(), &mut self.caveats);
        rounds.steady_state = (round == 1 || rounds.steady_state) && trial.unsteady.is_none();
        rounds.rates.push(trial.rate);
        rounds.p99s_us.push(Latency::from(&trial.latencies()).p99);
        rounds.errors += trial.errors();
        rounds.keys = driver.footprint.keys;
        let judge = trial.outcome.judge();
        rounds.limited_by = rounds
            .limited_by
            .or(judge.blame(judge.is_saturated).doubt());
        let bound = |limit: Doubt| format!("≥ means at least: {}.", limit.text());
        let failed = |code| format!("* marks loads with errors: {code}.");
        caveats.extend(rounds.limited_by.map(bound));
        caveats.extend(trial.outcome.results.errors.keys().map(failed));
        caveats.extend(trial.unsteady.as_deref().map(verdict::unsteady));
        let planned = args.planned_keys(Name::Put).into();
        if rounds.keys < planned && round == 1 {
            caveats.insert(verdict::too_small(args, rounds.keys, planned));
        }
        if trial.outcome.effort.max(self.busiest.effort) == trial.outcome.effort {
            self.busiest = trial.outcome;
        }
        Ok(())
    }

    /// Whether every point has a rate.
    pub fn verdict(&self) -> Verdict {
        match self.points.values().all(|it| median(&it.rates) > 0.0) {
            _ if self.is_cut => Verdict::Inconclusive(Doubt::EarlyEnd),
            true => Verdict::Met,
            false => Verdict::Missed,
        }
    }

    /// The lowest and the highest median.
    fn range(&self, of: fn(&Rounds) -> &[f64]) -> [f64; 2] {
        let all = || self.points.values().map(|rounds| median(of(rounds)));
        [f64::min, f64::max].map(|pick| all().reduce(pick).unwrap_or(0.0))
    }

    fn heat_map(&self, title: &str, unit: Unit, of: fn(&Rounds) -> &[f64]) -> Part {
        let ([low, high], is_rate) = (self.range(of).map(f64::ln_1p), matches!(unit, Unit::Rate));
        let cell = |(point, rounds): (&Point, &Rounds)| {
            let value = median(of(rounds));
            let is_bound = is_rate && rounds.limited_by.is_some();
            let mark = if rounds.errors > 0 { "*" } else { "" };
            let heat = (value.ln_1p() - low) / (high - low).max(1.0);
            HeatCell {
                labels: labels(*point),
                text: number::at_least(is_bound, &unit.show(value)) + mark,
                heat: if is_rate { heat } else { -heat },
            }
        };
        Part::Table(Table::heat_map(title, self.points.iter().map(cell)))
    }

    pub fn report(&self, args: &Args) -> Report {
        let [low, high] = self.range(|it| &it.rates).map(number::rate);
        let (tone, lead) = match self.verdict().is_met() {
            None => (Tone::Open, "The run was ended early. "),
            Some(false) => (Tone::Bad, "Some loads completed nothing. "),
            Some(true) if self.caveats.is_empty() => (Tone::Plain, ""),
            Some(true) => (Tone::Fair, ""),
        };
        let mut text = format!("{lead}{} loads gave {low} to {high}.", self.points.len());
        text.extend(self.caveats.iter().flat_map(|caveat| [" ", caveat]));
        let mut parts = Vec::from_iter(self.busiest.effort.warning().map(Part::Warning));
        parts.push(self.heat_map("Throughput", Unit::Rate, |it| &it.rates));
        parts.push(self.heat_map("Latency, p99", Unit::Microseconds, |it| &it.p99s_us));
        let mut facts = args.facts(&self.shape);
        facts.push(("rounds", format!("{} of {:?}", args.rounds, args.trial)));
        let point = |([reads, size, clients], rounds): (&Point, &Rounds)| {
            json!({
                "read_percent": reads, "value_bytes": size, "clients": clients, "rounds": rounds,
                "operations_per_second": median(&rounds.rates), "p99_us": median(&rounds.p99s_us),
            })
        };
        Report {
            command: "capacity",
            title: "Medians by read share, value size and clients".to_owned(),
            verdict: Some((tone, text)),
            facts: report::facts(facts),
            parts,
            json: json!({
                "sweep": self.points.iter().map(point).collect::<Value>(),
                "ended_early": self.is_cut, "generator": self.busiest.generator_json(),
            }),
        }
    }
}
