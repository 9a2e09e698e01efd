//! Runs one search per workload and value size.

use std::rc::Rc;
use std::time::Duration;

use super::Args;
use super::demand::Demand;
use super::driver::Driver;
use super::footprint;
use super::outage::{self, Absent, Outage};
use super::search::{Plan, SearchResult, search};
use super::sizing::Sizing;
use super::trial::Limit;
use super::workload::{KEY_BYTES, Name, Workload};
use crate::guard::Guard;
use crate::progress::Stop;

pub struct Found {
    pub name: Name,
    /// For the kubernetes workload, the average.
    pub value_bytes: usize,
    pub searched: SearchResult,
    pub sizing: Sizing,
    /// The keys of a store of the planned size.
    pub planned_keys: u64,
}

impl Found {
    pub fn has_planned_keys(&self) -> bool {
        self.sizing.footprint.keys >= self.planned_keys
    }

    /// Why the rate was not measured in a steady state, if so.
    pub fn unsteady(&self) -> Option<&str> {
        let trial = self.searched.answer().or(self.searched.ceiling());
        trial?.unsteady.as_deref()
    }
}

pub struct AllFound {
    /// Never empty.
    pub all: Vec<Found>,
    pub is_cut: bool,
    pub quota_bytes: Option<u64>,
}

pub async fn run(args: &Args, guard: &Rc<Guard>, stop: Stop) -> Result<AllFound, String> {
    if args.member_down.is_some() {
        outage::check(&guard.options, &guard.shape).await?;
    }
    let mut all = Vec::new();
    for (name, size) in args.searches() {
        if stop.is_set() {
            break;
        }
        let case = Case {
            args,
            guard,
            name,
            size,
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
    Ok(AllFound {
        all,
        quota_bytes: guard.quota_bytes(),
        is_cut: stop.is_set(),
    })
}

/// One workload with one value size.
struct Case<'a> {
    args: &'a Args,
    guard: &'a Rc<Guard>,
    name: Name,
    size: usize,
    stop: Stop,
}

impl Case<'_> {
    async fn run(&self) -> Result<Found, String> {
        let (options, model) = (&self.guard.options, &self.args.model());
        let (args, planned) = (self.args, self.demand(0.0));
        let workload = |keys: u32| match self.name {
            Name::Kubernetes => Workload::kubernetes(model, keys as usize, args.seed),
            name => Workload::simple(name, keys as usize, self.size, args.seed),
        };
        let keys = args.planned_keys(self.name);
        // No run can show that a store above the quota fits, so its history is not worth the time.
        let fits = planned.bytes() < self.guard.quota_bytes().unwrap_or(u64::MAX) as f64;
        let history = planned.history() * if fits { planned.write_bytes } else { 0.0 };
        let measured = workload(args.keys.unwrap_or(keys));
        let driver = Driver::new(args, self.guard, measured, history, self.stop).await;
        let mut driver = driver.map_err(|status| format!("cannot fill the store: {status}"))?;
        let searched = self.search(&mut driver).await?;
        let footprint = driver.footprint;
        let copy_speed = tokio::select! {
            biased;
            () = self.stop.wait() => Err(Limit::EarlyEnd.text().to_owned()),
            speed = footprint::copy_speed(options) => speed,
        };
        let demand = self.demand(searched.rate());
        let outage = match self.args.member_down {
            Some(_) if self.stop.is_set() => Some(Err(Limit::EarlyEnd.text().to_owned())),
            Some(limit) => Some(self.outage(driver, &demand, limit).await),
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
            planned_keys: workload(keys).keys(),
            sizing: Sizing {
                shape: self.guard.shape.clone(),
                demand,
                highest: searched.rate(),
                limit: searched.limit,
                footprint,
                copy_speed,
                outage,
            },
            searched,
        })
    }

    async fn search(&self, driver: &mut Driver<'_>) -> Result<SearchResult, String> {
        let args = self.args;
        let plan = Plan {
            first: f64::from(args.first_rate),
            most: f64::from(args.max_rate),
            needed: self.demand(0.0).operations_per_second,
            near: f64::from(args.within) / 100.0,
            trial: args.trial.min(args.hold),
            hold: args.hold,
        };
        search(driver, &args.objective, plan, || self.stop.is_set()).await
    }

    fn demand(&self, highest: f64) -> Demand {
        let (args, is_cluster) = (self.args, self.name == Name::Kubernetes);
        let asked = args.question.filter(|_| is_cluster);
        let asked = asked.map(|model| model.writes_per_second() + model.gets_per_second());
        let given = asked.or(args.plan_rate.map(f64::from));
        let rate = given.unwrap_or(highest);
        let keys = f64::from(args.planned_keys(self.name));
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
            demand.of_cluster(&self.args.model())
        } else {
            demand
        }
    }

    async fn outage(
        &self,
        mut driver: Driver<'_>,
        demand: &Demand,
        limit: Duration,
    ) -> Result<Outage, String> {
        // Nobody must be asked to stop a member if another has failed during the first search.
        outage::check(&self.guard.options, &self.guard.shape).await?;
        let absent = Absent::wait(&self.guard.options, limit, self.stop).await?;
        self.guard.set_absent(Some(absent.number));
        let searched = match driver.reconnect(&absent.others).await {
            Ok(()) => self.search(&mut driver).await,
            Err(status) => Err(status.to_string()),
        };
        let searched = match searched {
            _ if self.stop.is_set() => Err(Limit::EarlyEnd.text().to_owned()),
            searched => searched,
        };
        let searched = searched.inspect_err(|_| absent.release())?;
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
