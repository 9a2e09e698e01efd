//! Runs one search per workload and value size.

use std::rc::Rc;
use std::time::Duration;

use super::demand::Demand;
use super::driver::Driver;
use super::outage::{self, Absent, Outage};
use super::sizing::Sizing;
use super::trial::Trial;
use super::workload::{KEY_BYTES, Name, Workload};
use super::{Args, footprint};
use crate::guard::{Guard, Shortage};
use crate::judge::{Doubt, Verdict};
use crate::kubernetes;
use crate::model::NODES_MAX;
use crate::progress::Stop;
use crate::search::{Plan, Search};

pub struct Found {
    pub name: Name,
    /// For the kubernetes workload, the average.
    pub value_bytes: usize,
    pub searched: Search<Trial>,
    /// The cluster of `--question`, if it was played.
    pub played: Option<kubernetes::Found>,
    /// Set if the planned store exceeds the quota.
    pub over_quota: Option<Shortage>,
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
        trial?.trial.unsteady.as_deref()
    }
}

pub struct AllFound {
    /// Never empty.
    pub all: Vec<Found>,
    pub is_cut: bool,
    /// The server's, if it has one.
    pub quota_bytes: Option<u64>,
}

pub async fn run(args: &Args, guard: &Rc<Guard>, stop: Stop) -> Result<AllFound, String> {
    if args.member_down.is_some() {
        outage::check(&guard.options, &guard.shape).await?;
    }
    let case = |(name, size)| Case {
        args,
        guard,
        name,
        size,
        stop,
    };
    let cases = Vec::from_iter(args.searches().into_iter().map(case));
    cases.iter().try_for_each(Case::check_room)?;
    let mut all = Vec::new();
    for case in cases.iter().take_while(|_| !stop.is_set()) {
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
        is_cut: stop.is_set(),
        quota_bytes: guard.quota_bytes(),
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
    fn workload(&self, keys: Option<u32>) -> Workload {
        let args = self.args;
        let keys = keys.unwrap_or(args.planned_keys(self.name)) as usize;
        match self.name {
            Name::Kubernetes => Workload::kubernetes(&args.model(), keys, args.seed),
            name => Workload::simple(name, keys, self.size, args.seed),
        }
    }

    /// With `--keys` a small store stands in for the planned one, and is measured in any case.
    fn check_room(&self) -> Result<(), String> {
        let keys = self
            .args
            .keys
            .map(|_| self.workload(self.args.keys).written());
        if let Some(shortage) = keys.and_then(|keys| self.guard.shortage("the keys", keys)) {
            return Err(shortage.text);
        }
        let takes_long = keys.is_some() || self.args.searches().len() > 1;
        if let Some(Shortage { text, .. }) = self.unmeasured().over_quota.filter(|_| takes_long) {
            crate::command::announce(&format!("The plan will not fit: {text}."));
        }
        Ok(())
    }

    /// Unless the user gave the rate, only the planned keys count, if any.
    fn over_quota(&self, sizing: &Sizing) -> Option<Shortage> {
        let (guard, what) = (self.guard, "the planned store");
        let has_keys = self.args.plan_keys.is_some() && self.name != Name::Kubernetes;
        let shortage = match sizing.demand.given {
            true => guard.shortage_of(what, sizing.store_bytes()),
            false => guard.shortage(what, has_keys.then(|| self.demand(0.0).written())?),
        };
        shortage.filter(|it| it.verdict == Verdict::Missed)
    }

    fn unmeasured(&self) -> Found {
        let sizing = Sizing::unmeasured(self.guard.shape.clone(), self.demand(0.0));
        Found {
            name: self.name,
            value_bytes: match self.name {
                Name::Kubernetes => self.args.model().value_bytes(),
                _ => self.size,
            },
            searched: Search::new(self.plan()),
            played: None,
            over_quota: self.over_quota(&sizing),
            sizing,
            planned_keys: self.workload(None).keys(),
        }
    }

    async fn run(&self) -> Result<Found, String> {
        let (args, mut found) = (self.args, self.unmeasured());
        let (workload, has_room) = (self.workload(args.keys), found.over_quota.is_none());
        if has_room && workload.keys() >= found.planned_keys {
            found.played = self.play().await?;
        }
        let is_refuted = found.played.iter().any(|it| !it.verdict().is_within());
        if is_refuted || !has_room && args.keys.is_none() {
            return Ok(found);
        }
        let sizing = &mut found.sizing;
        let history = sizing.demand.history() * sizing.demand.write_bytes * f64::from(has_room);
        let driver = Driver::new(args, self.guard, workload, history, self.stop).await;
        let mut driver = driver.map_err(|status| format!("cannot fill the store: {status}"))?;
        found.searched = self.search(&mut driver).await?;
        (sizing.highest, sizing.limit) = (found.searched.size(), found.searched.limit());
        (sizing.demand, sizing.footprint) = (self.demand(sizing.highest), driver.footprint);
        tokio::select! {
            biased;
            () = self.stop.wait() => {}
            speed = footprint::copy_speed(&self.guard.options) => sizing.copy_speed = speed,
        };
        sizing.outage = match args.member_down {
            Some(_) if self.stop.is_set() => Some(Err(Doubt::EarlyEnd.text().to_owned())),
            Some(limit) => Some(self.outage(driver, &sizing.demand, limit).await),
            None => None,
        };
        self.guard.set_absent(None);
        found.over_quota = self.over_quota(sizing);
        Ok(found)
    }

    /// Plays the cluster of `--question`. An `--objective` that is laxer than the model's counts
    /// here too; a stricter one is left to the search.
    async fn play(&self) -> Result<Option<kubernetes::Found>, String> {
        let (args, objective) = (self.args, self.args.objective(self.name));
        let model = args.question.filter(|it| it.nodes <= NODES_MAX as usize);
        let Some(model) = model.filter(|_| self.name == Name::Kubernetes) else {
            return Ok(None);
        };
        let floor = objective.latencies().map(|it| it.1).max();
        let spans = [args.hold, floor.unwrap_or_default()];
        let play = kubernetes::Args::for_capacity(spans, args.apiservers, args.threads, args.seed);
        kubernetes::try_out(&play, args.inputs.apply(model), self.guard, self.stop)
            .await
            .map(Some)
    }

    fn plan(&self) -> Plan {
        Plan {
            first: self.args.first_rate.into(),
            least: 1.0,
            most: self.args.max_rate.into(),
            needed: self.demand(0.0).operations_per_second,
            near: f64::from(self.args.within) / 100.0,
            is_count: false,
            has_short: self.args.trial < self.args.hold,
        }
    }

    async fn search(&self, driver: &mut Driver<'_>) -> Result<Search<Trial>, String> {
        let (args, mut search) = (self.args, Search::new(self.plan()));
        while let Some(next) = search.next().filter(|_| !self.stop.is_set()) {
            let span = if next.is_full { args.hold } else { args.trial };
            let trial = driver.hold(next.size, span).await?;
            let (verdict, _) = trial.outcome.verdict(&args.objective(self.name));
            // An interrupted trial shows nothing.
            if !self.stop.is_set() {
                search.add(next, verdict, trial);
            }
        }
        Ok(search)
    }

    fn demand(&self, highest: f64) -> Demand {
        let (args, is_cluster) = (self.args, self.name == Name::Kubernetes);
        if is_cluster && args.question.is_some() {
            return Demand::of_question(&args.model(), args.plan_history);
        }
        let given = args.plan_rate.map(f64::from);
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
            cluster: None,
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
            _ if self.stop.is_set() => Err(Doubt::EarlyEnd.text().to_owned()),
            searched => searched,
        };
        let searched = searched.inspect_err(|_| absent.release())?;
        let endpoint = absent.endpoint().to_owned();
        if !absent.is_down().await {
            return Err(format!("{endpoint} came back before the search ended"));
        }
        let load = (
            demand.operations_per_second.min(searched.size()),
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
