//! Sizes a cluster for a demand, from what a search measured and how each server stores its data.
//! `docs/reference/loadgen.md` compares the estimates with real servers.

use super::answer::{Answer, TOPICS};
use super::demand::Demand;
use super::footprint::Footprint;
use super::outage::Outage;
use crate::judge::Doubt;
use crate::report::number::{self, Unit};
use crate::shape::{Product, Shape};

const MIB: f64 = (1 << 20) as f64;
/// etcd keeps five WAL files of 64 MB, and prepares a sixth.
const ETCD_WAL_BYTES: f64 = 6.0 * 64e6;
/// Stoa's reserve and WALs. However many those are, they share the space of one.
const STOA_WAL_BYTES: f64 = 960.0 * MIB;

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

impl Sizing {
    /// The answers, in the order of [`TOPICS`].
    pub fn answers(&self) -> [Answer; TOPICS.len()] {
        let all = [
            Ok(self.store()),
            self.quota(),
            self.memory(),
            self.disk(),
            self.copy(),
            self.rejoin(),
            self.member_down(),
            self.headroom(),
        ];
        all.map(|answer| answer.unwrap_or_else(Answer::unknown))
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

    fn quota(&self) -> Answered {
        let from = "twice the store size, for late compactions and bursts, rounded up to 256 MiB";
        Ok(Answer::estimated(self.quota_bytes(), from.to_owned()))
    }

    fn product(&self) -> Result<Product, &'static str> {
        self.shape
            .product
            .ok_or("the client port has no /metrics of etcd or Stoa")
    }

    /// The index in memory, with the slack of growing vectors and of Go's collector.
    fn index_bytes(&self, product: Product) -> f64 {
        let (key, version) = match product {
            Product::Stoa => (200.0, 84.0),
            Product::Etcd => (400.0, 48.0),
        };
        self.demand.keys * key + self.demand.history() * version
    }

    fn memory(&self) -> Answered {
        let (product, store) = (self.product()?, self.store_bytes());
        let seen = self
            .footprint
            .memory
            .ok_or("no member's memory was measured")?;
        // The part of the planned store that the measured memory does not include.
        let rest = (1.0 - seen.store_bytes as f64 / store).max(0.0);
        let index = self.index_bytes(product) * rest;
        let (but, data, what) = match product {
            Product::Stoa => (
                ", not counting the cache",
                self.demand.live_bytes,
                "to cache the current values",
            ),
            Product::Etcd => ("", store * rest, "of mapped database"),
        };
        let from = format!(
            "{} resident in this run with a store of {}{but}, plus {} of index and {} {what}, all \
             doubled for bursts and catching up; large lists and more watchers need more",
            number::bytes(seen.resident_bytes),
            number::bytes(seen.store_bytes),
            bytes(index),
            bytes(data),
        );
        Ok(Answer::estimated(
            2.0 * (seen.resident_bytes as f64 + index + data).round(),
            from,
        ))
    }

    fn disk(&self) -> Answered {
        let (product, quota) = (self.product()?, self.quota_bytes());
        let (copies, why) = match (product, self.shape.members) {
            (Product::Etcd, _) => (2.0, "a copy to defragment or catch up"),
            (Product::Stoa, Some(1)) => (2.0, "as much garbage"),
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
            "a full quota, {why}, and {} of {what}; no backups",
            bytes(rest)
        );
        Ok(Answer::estimated((copies * quota + rest).round(), from))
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

    /// Says so if the given rate needs all members.
    pub fn shortfall(&self) -> Option<String> {
        let is_short = self.headroom().ok()?.value < Some(0.0);
        is_short.then(|| "The planned rate may not be met with one member down.".to_owned())
    }
}

#[cfg(test)]
mod tests;
