//! Sizes a cluster for a demand, from how each server stores its data and from what a search has
//! measured, if anything. `docs/reference/loadgen.md` compares the estimates with real servers.

use super::answer::{Answer, TOPICS, Topic};
use super::demand::Demand;
use super::footprint::Footprint;
use super::outage::Outage;
use crate::judge::Doubt;
use crate::model::DiskDemand;
use crate::report::number::{self, Unit};
use crate::shape::{Product, Shape};

const MIB: f64 = (1 << 20) as f64;
/// etcd keeps five WAL files of 64 MB, and prepares a sixth.
const ETCD_WAL_BYTES: f64 = 6.0 * 64e6;
/// Stoa's reserve and WALs. However many those are, they share the space of one.
const STOA_WAL_BYTES: f64 = 960.0 * MIB;

/// What a member is assumed to take without its index and its values.
const BASE_MEMORY_BYTES: f64 = 50e6;
/// The leader's CPU time for an operation in a storm, with TLS and two apiservers that watch.
const STOA_CPU_SECONDS: f64 = 100e-6;
const ETCD_CPU_SECONDS: f64 = 500e-6;

/// An answer, or why there is none.
type Answered = Result<Answer, String>;

/// All that a plan rests on.
pub struct Sizing {
    pub shape: Shape,
    pub demand: Demand,
    /// The highest rate that met the objective, or 0.
    pub highest: f64,
    pub limit: Option<Doubt>,
    pub footprint: Footprint,
    /// Bytes a second of a snapshot.
    pub copy_speed: Result<f64, String>,
    /// `None` without `--member-down`.
    pub outage: Option<Result<Outage, String>>,
}

fn bytes(number: f64) -> String {
    Unit::Bytes.show(number)
}

fn round_up(bytes: f64, step_mib: f64) -> f64 {
    (bytes / step_mib / MIB).ceil() * step_mib * MIB
}

impl Sizing {
    /// A plan that rests on the model alone.
    pub fn unmeasured(shape: Shape, demand: Demand) -> Sizing {
        Sizing {
            shape,
            demand,
            highest: 0.0,
            limit: None,
            footprint: Footprint::default(),
            copy_speed: Err("the run ended before it was measured".to_owned()),
            outage: None,
        }
    }

    /// The topics that apply, with their answers.
    pub fn answers(&self) -> Vec<(&'static Topic, Answer)> {
        let [sync, reads, listed, written] = self
            .disk_speed()
            .map_or([None, None, None, None], |all| all.map(Some));
        let known = |answer: Answered| Some(answer.unwrap_or_else(Answer::unknown));
        let all: [_; TOPICS.len()] = [
            Some(self.store()),
            Some(self.quota()),
            Some(self.memory()),
            Some(self.disk()),
            self.cores(),
            sync,
            reads,
            listed,
            written,
            known(self.copy()),
            known(self.rejoin()),
            known(self.member_down()),
            known(self.headroom()),
        ];
        let all = TOPICS.iter().zip(all);
        all.filter_map(|(topic, answer)| Some((topic, answer?)))
            .collect()
    }

    /// The value of the topic with this JSON key, if it applies and is known.
    pub fn value(&self, key: &str) -> Option<f64> {
        self.answers().iter().find(|it| it.0.key == key)?.1.value
    }

    fn store(&self) -> Answer {
        let demand = &self.demand;
        let (written, seen) = (demand.written(), self.footprint.growth.factor());
        let factor = seen.unwrap_or(self.shape.store_bytes(written) / written.bytes);
        let from = format!(
            "{} of current keys and values and {} of history, times the {factor:.2} bytes that {}",
            bytes(demand.live_bytes),
            bytes(demand.history() * demand.write_bytes),
            seen.map_or(
                "are assumed for each byte",
                |_| "the store grew for each byte written in this run"
            ),
        );
        Answer::estimated((written.bytes * factor).round(), from)
    }

    pub fn store_bytes(&self) -> f64 {
        self.store().value.unwrap_or_default()
    }

    fn quota_bytes(&self) -> f64 {
        crate::guard::quota_for(self.store_bytes())
    }

    fn quota(&self) -> Answer {
        let from = "twice the store size, for late compactions and bursts, rounded up to 256 MiB";
        Answer::estimated(self.quota_bytes(), from.to_owned())
    }

    /// The server that the plan is for: Stoa, unless it is known to be etcd.
    pub fn product(&self) -> Product {
        self.shape.product.unwrap_or(Product::Stoa)
    }

    /// The index in memory, with the slack of growing vectors and of Go's collector.
    fn index_bytes(&self, product: Product) -> f64 {
        let (key, version) = match product {
            Product::Stoa => (200.0, 84.0),
            Product::Etcd => (400.0, 48.0),
        };
        self.demand.keys * key + self.demand.history() * version
    }

    fn memory(&self) -> Answer {
        let (product, store) = (self.product(), self.store_bytes());
        // What comes on top of a memory that includes so many bytes of the planned store.
        let rest = |included: u64| {
            let rest = (1.0 - included as f64 / store).max(0.0);
            let data = match product {
                Product::Stoa => self.demand.live_bytes,
                Product::Etcd => store * rest,
            };
            [self.index_bytes(product) * rest, data]
        };
        let assumed = format!("{} assumed for the process", bytes(BASE_MEMORY_BYTES));
        let mut best = (BASE_MEMORY_BYTES, rest(0), assumed);
        let sum = |(base, [index, data], _): &(f64, [f64; 2], String)| base + index + data;
        // A run may show that a member needs more than the model says, but not that less will do.
        if let Some(seen) = self.footprint.memory {
            let text = format!(
                "{} resident in this run with a store of {}, not counting Stoa's cache",
                number::bytes(seen.resident_bytes),
                number::bytes(seen.store_bytes),
            );
            let measured = (seen.resident_bytes as f64, rest(seen.store_bytes), text);
            if sum(&measured) > sum(&best) {
                best = measured;
            }
        }
        let what = match product {
            Product::Stoa => "to cache the current values",
            Product::Etcd => "of mapped database",
        };
        let (_, [index, data], base) = &best;
        let from = format!(
            "{base}, plus {} of index and {} {what}, all doubled for bursts and catching up, and \
             rounded up to 512 MiB; large lists and more watchers need more",
            bytes(*index),
            bytes(*data),
        );
        Answer::estimated(round_up(2.0 * sum(&best), 512.0), from)
    }

    fn cores(&self) -> Option<Answer> {
        let peak = self.demand.cluster?.peak_per_second();
        let each = match self.product() {
            Product::Stoa => STOA_CPU_SECONDS,
            Product::Etcd => ETCD_CPU_SECONDS,
        };
        let from = format!(
            "{} while a zone fails, at {} of the leader's CPU each, doubled for lists and \
             compactions; at least 2",
            number::rate(peak),
            Unit::Seconds.show(each),
        );
        Some(Answer::estimated((2.0 * peak * each).ceil().max(2.0), from))
    }

    /// The thresholds by which `disk` rates a disk for the planned cluster.
    fn disk_speed(&self) -> Option<[Answer; 4]> {
        let disk = DiskDemand::of(&self.demand.cluster?);
        let (disk, why) = match self.product() {
            Product::Stoa => (
                disk,
                "half of what lets a write wait for four syncs within 1 s",
            ),
            Product::Etcd => (disk.for_etcd(), "the limit in etcd's documentation"),
        };
        let all = [
            (disk.commit * 1e3, why),
            (
                disk.reads,
                "twice the writes and gets, in case nothing is cached",
            ),
            (
                disk.listed,
                "twice what lets two apiservers list all objects in a minute",
            ),
            (
                disk.written,
                "twice what the WAL, the store and its rewrites take",
            ),
        ];
        Some(all.map(|(value, from)| Answer::estimated(value, from.to_owned())))
    }

    fn disk(&self) -> Answer {
        let (product, quota) = (self.product(), self.quota_bytes());
        let (copies, why) = match (product, self.shape.members) {
            (Product::Etcd, _) => (2.0, "a copy to defragment or catch up"),
            (Product::Stoa, Some(1)) if self.demand.cluster.is_none() => (2.0, "as much garbage"),
            (Product::Stoa, _) => (3.0, "as much garbage, a copy to catch up"),
        };
        let (rest, what) = match product {
            Product::Etcd => {
                // The WAL reaches back to the last snapshot, by the default --snapshot-count.
                let version = self.shape.version.as_deref().unwrap_or_default();
                let is_old = version.starts_with("3.4.") || version.starts_with("3.5.");
                let entries = if is_old { 100_000.0 } else { 10_000.0 };
                (
                    ETCD_WAL_BYTES + entries * self.demand.write_bytes,
                    "WAL at etcd's defaults",
                )
            }
            Product::Stoa => (
                STOA_WAL_BYTES + 2.0 * self.index_bytes(product),
                "checkpoints, reserve and WAL",
            ),
        };
        let from = format!(
            "a full quota, {why}, and {} of {what}, rounded up to 1 GiB; no backups",
            bytes(rest)
        );
        Answer::estimated(round_up(copies * quota + rest, 1024.0), from)
    }

    fn copy(&self) -> Answered {
        let (store, speed) = (self.store_bytes(), self.copy_speed.clone()?);
        let from = format!(
            "the store size at the {} a second at which a snapshot reached this host; a \
             rough guide, since the member's network, disk and start are not measured",
            bytes(speed)
        );
        Ok(Answer::estimated(store / speed, from))
    }

    fn rejoin(&self) -> Answered {
        let untried = "no member was down; --member-down measures it on three or more members";
        let outage = self.outage.as_ref().ok_or(untried)?.as_ref()?;
        let rejoin = outage.rejoin.as_ref()?;
        let from = format!(
            "for {}, from {} until it served a linearizable read, {} revisions \
             after it went down, under {} and with this run's store",
            outage.endpoint,
            rejoin.since,
            number::count(rejoin.missed),
            number::rate(rejoin.rate),
        );
        Ok(Answer::measured(rejoin.seconds, from))
    }

    fn member_down(&self) -> Answered {
        let capped = |mut answer: Answer, limit: Option<Doubt>| {
            answer.at_least = limit.is_some();
            answer
                .from
                .extend(limit.iter().flat_map(|it| ["; ", it.text()]));
            Ok(answer)
        };
        if let Some(Ok(outage)) = &self.outage {
            let (rate, endpoint) = (outage.searched.size(), &outage.endpoint);
            let from = format!("a second search while {endpoint} was down");
            return capped(Answer::measured(rate, from), outage.searched.limit());
        }
        let members = self
            .shape
            .members
            .ok_or("the server did not list its members")?;
        if members < 3 {
            let from = format!("a cluster of {members} has no quorum without one of its members");
            return Ok(Answer::estimated(0.0, from));
        }
        if self.highest == 0.0 {
            return Err("no rate was found with all members".to_owned());
        }
        let left = members - 1;
        let from = format!(
            "{left}/{members} of the highest rate, as if equal members shared all work; \
             --member-down measures it"
        );
        let rate = self.highest * left as f64 / members as f64;
        capped(Answer::estimated(rate, from), self.limit)
    }

    fn headroom(&self) -> Answered {
        let (down, asked) = (self.member_down()?, self.demand.operations_per_second);
        let rate = down.value.filter(|rate| *rate > 0.0);
        let rate = rate.ok_or("there is none, since no rate meets the objective then")?;
        if !self.demand.given {
            return Err("it needs your load; give --plan-rate or --question".to_owned());
        }
        if asked > rate && down.at_least {
            return Err("the search ended too early to tell".to_owned());
        }
        Ok(Answer {
            value: Some(1.0 - asked / rate),
            at_least: down.at_least,
            basis: down.basis,
            from: format!(
                "the share that a load of {} leaves of {}",
                number::rate(asked),
                number::rate(rate)
            ),
        })
    }

    /// Says so if the measured store lacked much of the given demand's history.
    pub fn short_history(&self) -> Option<String> {
        let (held, planned) = (self.footprint.store_bytes? as f64, self.store_bytes());
        let is_short = self.demand.given && held < 0.8 * planned;
        let (held, planned) = (bytes(held), bytes(planned));
        is_short.then(|| format!("The store held {held} of the planned {planned}."))
    }

    /// What the members have too little of for the planned Kubernetes cluster, if anything.
    pub fn lacks(&self) -> Option<&'static str> {
        let (cores, memory) = (self.cores()?.value?, self.memory().value?);
        let lacks_cores = self.shape.cores.is_some_and(|has| (has as f64) < cores);
        let lacks_memory = self
            .shape
            .memory_limit_bytes
            .is_some_and(|has| (has as f64) < memory);
        match (lacks_cores, lacks_memory) {
            (true, true) => Some("CPU and memory"),
            (true, false) => Some("CPU"),
            (false, true) => Some("memory"),
            (false, false) => None,
        }
    }

    /// Says so if the given rate needs all members.
    pub fn shortfall(&self) -> Option<String> {
        let is_short = self.headroom().ok()?.value < Some(0.0);
        is_short.then(|| "The planned rate may not be met with one member down.".to_owned())
    }
}

#[cfg(test)]
mod tests;
