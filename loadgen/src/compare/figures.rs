//! Picks from each command's report the results that can be compared. A key that a report lacks
//! gives no figure.

use serde_json::Value;

use super::context::load_flags;
use super::rank::{Evidence, Figure};
use crate::capacity::answer::TOPICS;
use crate::capacity::sweep;
use crate::report::number::Unit;
use crate::report::saved::{Saved, items, text};

const BOUND: &str = "lower bound";
const ERRORS: &str = "errors";
const BUSY: &str = "busy host";
/// A disk's figure from under 30 samples, or with one long pause, is taken to be off by at most
/// this factor.
const FEW_SAMPLES_FACTOR: f64 = 10.0;

struct Figures {
    /// The group and the evidence of the figures that are added next.
    group: String,
    evidence: Evidence,
    all: Vec<Figure>,
}

/// The figures of `saved`, named so that they pair with those of `other`.
pub fn of(saved: &Saved, other: &Saved) -> Vec<Figure> {
    let (json, mut evidence) = (&saved.json, Evidence::default());
    evidence.load = load_flags(json);
    let is_cut = [&json["ended_early"], &json["interrupted"]].contains(&&true.into());
    let is_cut = is_cut || json["complete"] == false;
    evidence.void(skips_syncs(json), "skipped syncs");
    evidence.void(is_cut, "ended early");
    let mut figures = Figures {
        group: "Results".to_owned(),
        evidence,
        all: Vec::new(),
    };
    match saved.command {
        "bench" => figures.bench(json),
        "kubernetes" => figures.kubernetes(json),
        "capacity" if json["sweep"].is_array() => figures.sweep(json),
        "capacity" => figures.capacity(json, &other.json),
        _ => figures.disks(json),
    }
    figures.all
}

fn skips_syncs(json: &Value) -> bool {
    json["server"]["skips_syncs"] == true
}

/// Notes how much of a disk's `figure` may be due to its threads having `waited` for a CPU, which
/// is a share of their time. `mean` is the mean latency, in the unit of a p99.
fn allow_for_busy_host(figure: &mut Figure, waited: f64, mean: Option<f64>) {
    if waited <= crate::disk::WAITED_MAX {
        return;
    }
    if figure.higher_is_better {
        // The share is a mean over several patterns, so one of them may have waited more.
        return figure.held_back_by(1.0 / (1.0 - 2.0 * waited).max(1e-9), BUSY);
    }
    // All the waiting may have hit the slowest hundredth of the operations.
    let best = mean.map_or(0.0, |mean| figure.value - 100.0 * waited * mean);
    figure.evidence.may_reach.push((BUSY, best));
}

fn is_positive(value: &Value) -> bool {
    value.as_f64() > Some(0.0)
}

impl Figures {
    fn add(&mut self, name: &str, unit: Unit, value: &Value) -> Option<&mut Figure> {
        let mut evidence = self.evidence.clone();
        // A server that was spared some of the load looks cheaper and quicker than it is.
        if matches!(unit, Unit::Microseconds | Unit::Bytes) {
            evidence.cannot_win = evidence.cannot_win.or(evidence.cannot_lose);
        }
        self.all.push(Figure {
            group: self.group.clone(),
            name: name.to_owned(),
            unit,
            value: value.as_f64()?,
            higher_is_better: matches!(unit, Unit::Rate | Unit::Fraction),
            is_estimate: false,
            cell: None,
            evidence,
        });
        self.all.last_mut()
    }

    /// The figures from here on are ranked only if the other run has the same values of `keys`.
    fn depends_on(&mut self, json: &Value, keys: &[&str]) {
        let values = keys.iter().map(|key| text(&json[key]) + " ");
        self.evidence.load.extend(values);
    }

    fn latency(&mut self, name: &str, latency: &Value, keys: &[&str]) {
        let count = latency["count"].as_f64().unwrap_or(f64::MAX);
        // Without samples the percentiles are 0, which is no result.
        for key in keys.iter().filter(|_| count > 0.0) {
            let (name, nines) = (format!("{name}, {key}"), key.matches('9').count());
            if let Some(Figure { evidence, .. }) =
                self.add(&name, Unit::Microseconds, &latency[key])
            {
                if count.log10() < nines.max(1) as f64 {
                    // More samples may show a longer tail, but none below a firm median.
                    let median = latency["p50"].as_f64().filter(|_| count >= 10.0);
                    evidence.flattered(true, "few samples");
                    evidence
                        .may_reach
                        .push(("few samples", median.unwrap_or(0.0)));
                }
                evidence.void(*key == "max", "one sample");
            }
        }
    }

    /// Adds the counts of what went wrong. A run with any wins on none of the figures that follow,
    /// since those leave the failed work out.
    fn failures(&mut self, json: &Value, counts: &[(&str, &Value)]) {
        let seconds = json["measured_seconds"].as_f64().map(f64::round);
        for (name, count) in counts {
            if let Some(figure) = self.add(name, Unit::Count, count) {
                figure.evidence.load += &format!("{seconds:?}");
            }
        }
        let (evidence, has_failed) = (
            &mut self.evidence,
            counts.iter().any(|it| is_positive(it.1)),
        );
        evidence.flattered(has_failed || json["caches_equal"] == false, ERRORS);
        let was_limit = json["generator"]["was_limit"] == true;
        evidence.held_back(was_limit, "generator was the limit");
        evidence.held_back(json["target"]["writes_held_back"] == true, "quota");
    }

    /// The keys that the commands with a server share.
    fn costs(&mut self, json: &Value) {
        let percentiles = ["p50", "p90", "p99", "p999", "max"];
        self.latency("latency", &json["latency_us"], &percentiles);
        let cpu = &json["server_cpu_us_per_operation"];
        self.add("server CPU per operation", Unit::Microseconds, cpu);
        self.add("server memory", Unit::Bytes, &json["server_rss_bytes"]);
        // The cache itself is no figure, since more of it is not worse.
        let [all, cache] = ["server_rss_bytes", "server_cache_bytes"].map(|key| json[key].as_f64());
        let rest = all.zip(cache).map(|(all, cache)| (all - cache).max(0.0));
        self.add("server memory without cache", Unit::Bytes, &rest.into());
    }

    fn bench(&mut self, json: &Value) {
        let is_closed = json["loop"] == "closed loop";
        self.depends_on(json, &["workload", "loop", "keys", "value_size"]);
        self.depends_on(json, if is_closed { &["clients"] } else { &[] });
        let faults = ("faults found by --check", &json["check"]["faults"]);
        self.failures(json, &[("errors", &json["errors"]), faults]);
        self.add("operations", Unit::Rate, &json["operations_per_second"]);
        self.costs(json);
        self.group = "By operation".to_owned();
        let mix = json["latency_us_by_operation"].as_object();
        for (name, latency) in mix.filter(|mix| mix.len() > 1).into_iter().flatten() {
            self.latency(name, latency, &["p50", "p99"]);
        }
        self.group = "By step".to_owned();
        for step in items(&json["steps"]) {
            let asked = Unit::Rate.show(step["rate_asked"].as_f64().unwrap_or_default());
            let name = format!("at {asked}, reached");
            self.add(&name, Unit::Rate, &step["rate_reached"]);
            self.latency(&format!("at {asked}"), &step["latency_us"], &["p99"]);
        }
    }

    fn kubernetes(&mut self, json: &Value) {
        // The builds that wrote no `generator` listed in smaller pages, and watched less.
        self.evidence.load += &json["generator"].is_null().to_string();
        let any_size = self.evidence.load.clone();
        self.depends_on(json, &["nodes", "pods", "changes_per_second"]);
        let counts = [
            ("errors", &json["errors"]),
            ("lost writes", &json["lost"]),
            ("gaps in watches", &json["gaps"]),
            ("unfinished lists", &json["lists_unfinished"]),
        ];
        self.failures(json, &counts);
        if let Some(nodes) = self.add("nodes held", Unit::Count, &json["nodes_held"]) {
            let failed = items(&json["steps"])
                .iter()
                .filter(|it| it["held"] == false)
                .filter(|it| it["verdict"] != "inconclusive" && it["verdict"] != "met");
            let ceiling = failed
                .filter_map(|it| it["nodes"].as_f64())
                .reduce(f64::min);
            (nodes.higher_is_better, nodes.evidence.load) = (true, any_size);
            let is_bound = ceiling.is_none() || json["at_least"] == true;
            nodes.evidence.held_back(is_bound, BOUND);
            nodes.evidence.rounds = vec![nodes.value, ceiling.map_or(nodes.value, |it| it - 1.0)];
        }
        if let Some(rate) = self.add("operations", Unit::Rate, &json["operations_per_second"]) {
            rate.evidence.void(true, "set by the load");
        }
        self.costs(json);
        self.latency("watch lag", &json["watch_lag_us"], &["p50", "p99"]);
        self.latency("list", &json["list_us"], &["p50", "p99"]);
        self.group = "By resource".to_owned();
        for one in items(&json["by_resource"]) {
            let name = format!("{} {}", text(&one["verb"]), text(&one["resource"]));
            self.latency(&name, &one["latency_us"], &["p99"]);
        }
    }

    fn capacity(&mut self, json: &Value, other: &Value) {
        self.depends_on(json, &["objective"]);
        let (searches, run) = (items(&json["searches"]), self.evidence.clone());
        // Two single searches pair even if their workloads differ.
        let are_single = searches.len() == 1 && items(&other["searches"]).len() == 1;
        for search in searches {
            let (workload, size) = (text(&search["workload"]), text(&search["value_bytes"]));
            match workload.as_str() {
                _ if are_single => {}
                "kubernetes" => self.group = workload,
                _ => self.group = format!("{workload}, {size} bytes"),
            }
            self.evidence = run.clone();
            self.depends_on(search, &["workload", "value_bytes"]);
            if search["keys"] != search["planned_keys"] {
                self.depends_on(search, &["keys"]);
            }
            // Only a steady state has compactions, which cost the writes and spare the reads.
            let reads = search["workload"] == "get" || search["workload"] == "range";
            self.evidence.load += &(reads || search["steady_state"] == true).to_string();
            let (rate, unbounded) = (&search["operations_per_second"], self.evidence.clone());
            let is_above = |step: &Value| step["rate"].as_f64() > rate.as_f64();
            let is_bound = search["limited_by"].is_string()
                || search["client_was_limit"] == true
                || !items(&search["steps"]).iter().any(is_above);
            self.evidence.held_back(is_bound, BOUND);
            self.add("operations", Unit::Rate, rate);
            if search["workload"] == "kubernetes" {
                self.add("headroom", Unit::Fraction, &json["question"]["spare"]);
            }
            for topic in &TOPICS {
                let (name, answer) = (topic.name.to_lowercase(), &search["plan"][topic.key]);
                if let Some(figure) = self.add(&name, topic.unit, &answer["value"]) {
                    figure.is_estimate = answer["basis"] != "measured";
                    figure.evidence.held_back(answer["at_least"] == true, BOUND);
                    let is_rejoin = topic.key == "rejoin_seconds";
                    figure.evidence.void(is_rejoin, "different outages");
                }
            }
            self.evidence = unbounded;
            self.depends_on(search, &["operations_per_second"]);
            self.costs(search);
        }
    }

    fn sweep(&mut self, json: &Value) {
        for point in items(&json["sweep"]) {
            let at = |key: &str| point[key].as_f64().unwrap_or_default() as u32;
            let labels = sweep::labels(["read_percent", "value_bytes", "clients"].map(at));
            let (rounds, mut evidence) = (&point["rounds"], Evidence::default());
            // A sweep that ends early leaves out the trial that was cut.
            evidence.load =
                load_flags(json) + &text(&rounds["keys"]) + &text(&rounds["steady_state"]);
            evidence.void(skips_syncs(json), "skipped syncs");
            evidence.flattered(is_positive(&rounds["errors"]), ERRORS);
            evidence.held_back(rounds["limited_by"].is_string(), BOUND);
            self.evidence = evidence;
            for (group, unit, median, each) in [
                ("Throughput", Unit::Rate, "operations_per_second", "rates"),
                ("Latency, p99", Unit::Microseconds, "p99_us", "p99s_us"),
            ] {
                self.group = group.to_owned();
                if let Some(figure) = self.add(&labels.join(", "), unit, &point[median]) {
                    let each = items(&rounds[each]).iter().filter_map(Value::as_f64);
                    (figure.cell, figure.evidence.rounds) = (Some(labels.clone()), each.collect());
                }
            }
        }
    }

    /// Disks pair in the order of `--dir`.
    fn disks(&mut self, json: &Value) {
        let run = self.evidence.clone();
        for (n, disk) in (1..).zip(items(&json["disks"])) {
            self.evidence = run.clone();
            // The builds that wrote no `judged_for` measured in short bursts.
            self.evidence.load = disk["judged_for"].is_null().to_string();
            let suspect = ["too-fast", "sync-costs-nothing"].map(Value::from);
            let is_unsafe = |it: &Value| it["gravity"] == "unfit" || suspect.contains(&it["name"]);
            let is_unsafe = items(&disk["findings"]).iter().any(is_unsafe);
            self.evidence.flattered(is_unsafe, "may lose data");
            let waited = disk["attention"]["waited"].as_f64().unwrap_or(0.0);
            self.group = format!("Disk {n}: basis of the verdict");
            for (server, key) in [("etcd", "etcd"), ("Stoa", "stoa")] {
                for number in items(&disk[key]["numbers"]) {
                    let (what, unit) = (text(&number["what"]), text(&number["unit"]));
                    let name = format!("{server}: {}, {unit}", crate::disk::metric_label(&what));
                    if let Some(figure) = self.add(&name, Unit::Count, &number["measured"]) {
                        figure.higher_is_better = number["is_limit"] == false;
                        let mean_ms = disk[key]["commits_alone"].as_f64().map(|rate| 1e3 / rate);
                        allow_for_busy_host(figure, waited, mean_ms);
                        let is_explained =
                            number["doubt"] == "busy-host" && !figure.evidence.may_reach.is_empty();
                        if number["doubt"].is_string() && !is_explained {
                            figure.held_back_by(FEW_SAMPLES_FACTOR, "in doubt");
                        }
                    }
                }
            }
            for (title, key) in [
                ("patterns", "measurements"),
                ("beside a checkpoint", "measurements_beside_checkpoint"),
            ] {
                self.group = format!("Disk {n}: {title}");
                for one in items(&disk[key]) {
                    let [pattern, block, depth, logs] =
                        ["pattern", "block_bytes", "depth", "logs"].map(|key| text(&one[key]));
                    let name = format!("{pattern}, {block} B, depth {depth}, logs {logs}");
                    let first = self.all.len();
                    self.add(&name, Unit::Rate, &one["per_second"]);
                    self.latency(&name, &one["latency_us"], &["p99"]);
                    for figure in &mut self.all[first..] {
                        allow_for_busy_host(figure, waited, one["latency_us"]["mean"].as_f64());
                    }
                }
            }
        }
    }
}
