//! Runs one search per workload and value size.

use std::rc::Rc;

use super::Args;
use super::driver::Driver;
use super::question::spare;
use super::search::{Plan, SearchResult, search};
use super::workload::{Name, Workload};
use crate::client::Status;
use crate::guard::Guard;
use crate::kubernetes::model::Model;
use crate::progress::{Progress, Stop};
use crate::server_process::Usage;

pub struct Found {
    pub name: Name,
    /// For the kubernetes workload, the average.
    pub value_bytes: usize,
    pub searched: SearchResult,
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
    let mut names = args.workload.clone();
    if args.question.is_some() && !names.contains(&Name::Kubernetes) {
        names.push(Name::Kubernetes);
    }
    if names.is_empty() {
        names.push(Name::Put);
    }
    let model = args.question.unwrap_or_else(|| Model::of_nodes(5000));
    let mut all = Vec::new();
    for name in names {
        let sizes: &[u32] = match name {
            Name::Kubernetes => &[0],
            _ => &args.value_size,
        };
        for size in sizes {
            if stop.is_set() {
                break;
            }
            if !all.is_empty() {
                // The keys of one search would penalize the next.
                let deleted = guard.delete_keys().await;
                deleted.map_err(|status| status.to_string())?;
            }
            match one(args, guard, name, *size as usize, &model, stop).await {
                Ok(found) => all.push(found),
                Err(_) if stop.is_set() => {}
                Err(why) => return Err(why),
            }
        }
    }
    if all.is_empty() {
        return Err("stopped before anything was measured".to_owned());
    }
    let asks = |model: Model| (model, model.writes_per_second() + model.gets_per_second());
    Ok(AllFound {
        all,
        asked: args.question.map(asks),
        is_cut: stop.is_set(),
        most: f64::from(args.max_rate),
    })
}

async fn one(
    args: &Args,
    guard: &Rc<Guard>,
    name: Name,
    size: usize,
    model: &Model,
    stop: Stop,
) -> Result<Found, String> {
    let failed = |status: Status| status.to_string();
    let keys = args.keys as usize;
    let (workload, watchers, value_bytes) = match name {
        Name::Kubernetes => {
            let mean = model.bytes_per_second() / model.writes_per_second().max(1e-9);
            let workload = Workload::kubernetes(model, keys, args.seed);
            (workload, args.apiservers as usize, mean as usize)
        }
        _ => (Workload::simple(name, keys, size, args.seed), 0, size),
    };
    let progress = Progress::new(&format!("filling the keys of {name}"), 0);
    let connections = args.connections as usize;
    let driver = Driver::new(guard, connections, watchers, workload, stop);
    let driver = driver.await;
    drop(progress);
    let mut driver = driver.map_err(failed)?;
    let plan = Plan {
        first: f64::from(args.first_rate),
        most: f64::from(args.max_rate),
        near: f64::from(args.within) / 100.0,
        trial: args.trial.min(args.hold),
        hold: args.hold,
    };
    let searched = search(&mut driver, &args.objective, plan, || stop.is_set()).await?;
    Ok(Found {
        name,
        value_bytes,
        searched,
    })
}
