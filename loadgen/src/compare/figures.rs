//! Picks from each command's report the results that can be compared. A key that a report lacks,
//! as those of older builds do, gives no figure.

use serde_json::Value;

use crate::capacity::answer::TOPICS;
use crate::report::number::Unit;
use crate::report::saved::{Saved, items, text};

pub struct Figure {
    /// The table that it belongs to.
    pub group: String,
    pub name: String,
    pub unit: Unit,
    pub value: f64,
    pub higher_is_better: bool,
    pub is_estimate: bool,
}

struct Figures {
    /// The group of the figures that are added next.
    group: String,
    all: Vec<Figure>,
}

/// The figures of `saved`, named so that they pair with those of `other`.
pub fn of(saved: &Saved, other: &Saved) -> Vec<Figure> {
    let mut figures = Figures {
        group: "Results".to_owned(),
        all: Vec::new(),
    };
    let json = &saved.json;
    match saved.command {
        "bench" => figures.bench(json),
        "kubernetes" => figures.kubernetes(json),
        "capacity" => figures.capacity(json, &other.json),
        _ => figures.disks(json),
    }
    figures.all
}

impl Figures {
    fn add(&mut self, name: &str, unit: Unit, value: &Value) -> Option<&mut Figure> {
        self.all.push(Figure {
            group: self.group.clone(),
            name: name.to_owned(),
            unit,
            value: value.as_f64()?,
            higher_is_better: matches!(unit, Unit::Rate | Unit::Fraction),
            is_estimate: false,
        });
        self.all.last_mut()
    }

    fn latency(&mut self, name: &str, latency: &Value, keys: &[&str]) {
        // Without samples the percentiles are 0, which is no result.
        if latency["count"].as_f64() != Some(0.0) {
            for key in keys {
                self.add(&format!("{name}, {key}"), Unit::Microseconds, &latency[key]);
            }
        }
    }

    /// The keys that the commands with a server share.
    fn load(&mut self, json: &Value) {
        self.add("operations", Unit::Rate, &json["operations_per_second"]);
        self.latency(
            "latency",
            &json["latency_us"],
            &["p50", "p90", "p99", "p999", "max"],
        );
        self.add("errors", Unit::Count, &json["errors"]);
        let cpu = &json["server_cpu_us_per_operation"];
        self.add("server CPU per operation", Unit::Microseconds, cpu);
        self.add("server memory", Unit::Bytes, &json["server_rss_bytes"]);
    }

    fn bench(&mut self, json: &Value) {
        self.load(json);
        // An open loop's rate equals its target even if the server fell behind.
        let in_time = json["operations_in_time"]
            .as_f64()
            .zip(json["measured_seconds"].as_f64());
        if let Some((operations, seconds)) = in_time.filter(|_| json["loop"] != "closed loop") {
            self.add(
                "operations in time",
                Unit::Rate,
                &(operations / seconds).into(),
            );
        }
        self.add(
            "faults found by --check",
            Unit::Count,
            &json["check"]["faults"],
        );
        self.group = "By operation".to_owned();
        let mix = json["latency_us_by_operation"].as_object();
        for (name, latency) in mix.filter(|mix| mix.len() > 1).into_iter().flatten() {
            self.latency(name, latency, &["p50", "p99"]);
        }
        self.group = "By step".to_owned();
        for step in items(&json["steps"]) {
            let asked = Unit::Rate.show(step["rate_asked"].as_f64().unwrap_or_default());
            self.add(
                &format!("at {asked}, reached"),
                Unit::Rate,
                &step["rate_reached"],
            );
            self.latency(&format!("at {asked}"), &step["latency_us"], &["p99"]);
        }
    }

    fn kubernetes(&mut self, json: &Value) {
        if let Some(nodes) = self.add("nodes held", Unit::Count, &json["nodes_held"]) {
            nodes.higher_is_better = true;
        }
        self.load(json);
        self.latency("watch lag", &json["watch_lag_us"], &["p50", "p99"]);
        self.latency("list", &json["list_us"], &["p50", "p99"]);
        self.add("lost writes", Unit::Count, &json["lost"]);
        self.add("gaps in watches", Unit::Count, &json["gaps"]);
        self.group = "By resource".to_owned();
        for one in items(&json["by_resource"]) {
            let name = format!("{} {}", text(&one["verb"]), text(&one["resource"]));
            self.latency(&name, &one["latency_us"], &["p99"]);
        }
    }

    fn capacity(&mut self, json: &Value, other: &Value) {
        self.add("headroom", Unit::Fraction, &json["question"]["spare"]);
        let searches = items(&json["searches"]);
        // Two single searches pair even if their workloads differ.
        let are_single = searches.len() == 1 && items(&other["searches"]).len() == 1;
        for search in searches {
            let (workload, size) = (text(&search["workload"]), text(&search["value_bytes"]));
            match workload.as_str() {
                _ if are_single => {}
                "kubernetes" => self.group = workload,
                _ => self.group = format!("{workload}, {size} bytes"),
            }
            self.load(search);
            for topic in &TOPICS {
                let (name, answer) = (topic.name.to_lowercase(), &search["plan"][topic.key]);
                if let Some(figure) = self.add(&name, topic.unit, &answer["value"]) {
                    figure.is_estimate = answer["basis"] != "measured";
                }
            }
        }
    }

    /// Disks pair in the order of `--dir`.
    fn disks(&mut self, json: &Value) {
        for (n, disk) in (1..).zip(items(&json["disks"])) {
            self.group = format!("Disk {n}: basis of the verdict");
            for (server, key) in [("etcd", "etcd"), ("Stoa", "stoa")] {
                for number in items(&disk[key]["numbers"]) {
                    let (what, unit) = (text(&number["what"]), text(&number["unit"]));
                    let name = format!("{server}: {}, {unit}", crate::disk::metric_label(&what));
                    if let Some(figure) = self.add(&name, Unit::Count, &number["measured"]) {
                        figure.higher_is_better = number["is_limit"] == false;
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
                    self.add(&name, Unit::Rate, &one["per_second"]);
                    self.latency(&name, &one["latency_us"], &["p99"]);
                }
            }
        }
    }
}
