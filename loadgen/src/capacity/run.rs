//! Runs one search per workload and value size.

use std::rc::Rc;
use std::time::Duration;

use super::Args;
use super::demand::Demand;
use super::driver::Driver;
use super::footprint;
use super::outage::{self, Absent, Outage};
use super::question::spare;
use super::search::{Plan, SearchResult, search};
use super::sizing::Sizing;
use super::workload::{KEY_BYTES, Name, Workload};
use crate::client::Options;
use crate::guard::Guard;
use crate::kubernetes::model::Model;
use crate::progress::{Progress, Stop};
use crate::server_process::Usage;

pub struct Found {
    pub name: Name,
    /// For the kubernetes workload, the average.
    pub value_bytes: usize,
    pub searched: SearchResult,
    pub sizing: Sizing,
}

impl Found {
    pub fn own_us(&self) -> u64 {
        self.searched
            .steps
            .iter()
            .map(|(held, _)| held.own_us)
            .sum()
    }

    pub fn server(&self) -> Option<Usage> {
        let all = self
            .searched
            .steps
            .iter()
            .filter_map(|(held, _)| held.server);
        all.reduce(|sum, one| Usage {
            cpu_us: sum.cpu_us + one.cpu_us,
            rss_bytes: sum.rss_bytes.max(one.rss_bytes),
        })
    }
}

pub struct AllFound {
    pub all: Vec<Found>,
    /// The cluster from `--question` and the operations per second it needs.
    pub asked: Option<(Model, f64)>,
    pub is_cut: bool,
    /// The `--max-rate` limit.
    pub most: f64,
    pub quota_bytes: Option<u64>,
}

impl AllFound {
    pub fn kubernetes(&self) -> f64 {
        let found = self.all.iter().find(|found| found.name == Name::Kubernetes);
        found.map_or(0.0, |found| found.searched.rate())
    }

    /// Whether the result is conclusive, i.e. not cut short by an interrupt or `--max-rate`.
    pub fn is_known(&self) -> bool {
        let is_beyond = |(_, asked): &(Model, f64)| {
            let held = self.kubernetes();
            *asked > held && held >= self.most
        };
        !self.is_cut && !self.asked.as_ref().is_some_and(is_beyond)
    }

    /// Whether every search found a rate and the cluster, if any, fits.
    pub fn is_met(&self) -> bool {
        let fits = |(_, asked): &(Model, f64)| spare(*asked, self.kubernetes()) >= 0.0;
        self.all.iter().all(|found| found.searched.found.is_some())
            && self.asked.as_ref().is_none_or(fits)
    }
}

pub async fn run(args: &Args, guard: &Rc<Guard>, stop: Stop) -> Result<AllFound, String> {
    if args.member_down.is_some() {
        outage::check(&guard.options, &guard.shape).await?;
    }
    let model = args.question.unwrap_or_else(|| Model::of_nodes(5000));
    let mut all = Vec::new();
    for (name, size) in args.searches() {
        if stop.is_set() {
            break;
        }
        if !all.is_empty() {
            // The keys of one search would penalize the next.
            let deleted = guard.delete_keys().await;
            deleted.map_err(|status| status.to_string())?;
        }
        let case = Case {
            args,
            guard,
            name,
            size,
            model,
            stop,
        };
        match case.run().await {
            Ok(found) => all.push(found),
            Err(_) if stop.is_set() => {}
            Err(why) => return Err(why),
        }
    }
    if all.is_empty() {
        return Err("stopped before anything was measured".to_owned());
    }
    let asks = |model: Model| (model, model.writes_per_second() + model.gets_per_second());
    Ok(AllFound {
        all,
        asked: args.question.map(asks),
        quota_bytes: guard.quota_bytes(),
        is_cut: stop.is_set(),
        most: f64::from(args.max_rate),
    })
}

const ENDED_EARLY: &str = "the run was ended early";

/// One workload with one value size.
struct Case<'a> {
    args: &'a Args,
    guard: &'a Rc<Guard>,
    name: Name,
    size: usize,
    model: Model,
    stop: Stop,
}

impl Case<'_> {
    async fn run(&self) -> Result<Found, String> {
        let (options, model) = (&self.guard.options, &self.model);
        let (driver, searched) = self.search(options).await?;
        let footprint = driver.footprint();
        // Its watches would add to the load of a second search.
        drop(driver);
        let copy_speed = tokio::select! {
            biased;
            () = self.stop.wait() => Err(ENDED_EARLY.to_owned()),
            speed = footprint::copy_speed(options) => speed,
        };
        let demand = self.demand(searched.rate());
        let outage = match self.args.member_down {
            Some(_) if self.stop.is_set() => Some(Err(ENDED_EARLY.to_owned())),
            Some(limit) => Some(self.outage(&demand, limit).await),
            None => None,
        };
        self.guard.set_absent(None);
        let mean = model.bytes_per_second() / model.writes_per_second().max(1e-9);
        Ok(Found {
            name: self.name,
            value_bytes: if self.name == Name::Kubernetes {
                mean as usize
            } else {
                self.size
            },
            sizing: Sizing {
                shape: self.guard.shape.clone(),
                demand,
                highest: searched.rate(),
                most: f64::from(self.args.max_rate),
                footprint,
                copy_speed,
                outage,
            },
            searched,
        })
    }

    /// Fills the keys and searches the highest rate through the endpoints of `options`.
    async fn search(&self, options: &Options) -> Result<(Driver, SearchResult), String> {
        let (args, name, stop) = (self.args, self.name, self.stop);
        let keys = args.keys as usize;
        let (workload, watchers) = match name {
            Name::Kubernetes => (
                Workload::kubernetes(&self.model, keys, args.seed),
                args.apiservers as usize,
            ),
            _ => (Workload::simple(name, keys, self.size, args.seed), 0),
        };
        let progress = Progress::new(&format!("filling the keys of {name}"), 0);
        let connections = args.connections as usize;
        let driver = Driver::new(self.guard, options, connections, watchers, workload, stop).await;
        drop(progress);
        let mut driver = driver.map_err(|status| status.to_string())?;
        let plan = Plan {
            first: f64::from(args.first_rate),
            most: f64::from(args.max_rate),
            near: f64::from(args.within) / 100.0,
            trial: args.trial.min(args.hold),
            hold: args.hold,
        };
        let searched = search(&mut driver, &args.objective, plan, || stop.is_set()).await?;
        Ok((driver, searched))
    }

    fn demand(&self, highest: f64) -> Demand {
        let (args, is_cluster) = (self.args, self.name == Name::Kubernetes);
        let asked = args.question.filter(|_| is_cluster);
        let asked = asked.map(|model| model.writes_per_second() + model.gets_per_second());
        let given = asked.or(args.plan_rate.map(f64::from));
        let rate = given.unwrap_or(highest);
        let keys = f64::from(args.plan_keys.unwrap_or(args.keys));
        let write_bytes = (KEY_BYTES + self.size) as f64;
        let demand = Demand {
            operations_per_second: rate,
            given: given.is_some(),
            keys,
            live_bytes: keys * write_bytes,
            writes_per_second: if self.name == Name::Put { rate } else { 0.0 },
            write_bytes,
            history_seconds: args.plan_history.as_secs_f64(),
        };
        if is_cluster {
            demand.of_cluster(&self.model)
        } else {
            demand
        }
    }

    async fn outage(&self, demand: &Demand, limit: Duration) -> Result<Outage, String> {
        // Nobody must be asked to stop a member if another has failed during the first search.
        outage::check(&self.guard.options, &self.guard.shape).await?;
        let absent = Absent::wait(&self.guard.options, limit, self.stop).await?;
        self.guard.set_absent(Some(absent.number));
        let searched = match self.search(&absent.others).await {
            _ if self.stop.is_set() => Err(ENDED_EARLY.to_owned()),
            searched => searched,
        };
        let (mut driver, searched) = searched.inspect_err(|_| absent.release())?;
        let endpoint = absent.endpoint().to_owned();
        if !absent.is_down().await {
            return Err(format!("{endpoint} came back before the search ended"));
        }
        let load = (
            demand.operations_per_second.min(searched.rate()),
            self.args.trial,
        );
        let rejoin = absent.rejoin(&mut driver, load, limit, self.stop).await;
        Ok(Outage {
            endpoint,
            searched,
            rejoin,
        })
    }
}
