//! `--member-down`: measures a cluster while its operator stops one member and starts it again.
//! This only asks and observes. It never stops, starts or removes a member.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::future::join_all;
use proto::etcdserverpb as pb;
use tokio::time::{sleep, timeout};

use super::driver::Driver;
use super::trial::Trial;
use crate::client::{Channel, Options, calls, metrics, within};
use crate::progress::Stop;
use crate::search::Search;
use crate::shape::{self, Shape};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How much too early a process may date its start: Linux gives the boot time in whole seconds.
const START_SLACK_SECONDS: f64 = 2.0;

pub struct Outage {
    /// The endpoint of the member that was down.
    pub endpoint: String,
    pub searched: Search<Trial>,
    pub rejoin: Result<Rejoin, String>,
}

pub struct Rejoin {
    pub seconds: f64,
    /// The moment from which `seconds` count.
    pub since: &'static str,
    /// Revisions written since the member went down.
    pub missed: u64,
    /// Operations a second on the other members meanwhile.
    pub rate: f64,
}

/// A member that is down.
pub struct Absent {
    /// Its place among the endpoints.
    pub number: usize,
    /// The options for the other members.
    pub others: Options,
    all: Options,
    revision: i64,
}

#[allow(clippy::print_stderr)]
fn ask(text: &str) {
    eprintln!("stoa-loadgen capacity: {text}");
}

async fn statuses(options: &Options) -> Vec<Option<pb::StatusResponse>> {
    let one = async |number| shape::status(options, number).await.ok();
    join_all((0..options.endpoints.len()).map(one)).await
}

/// The revision of a linearizable read on endpoint `number`, which needs a leader and a member
/// that has caught up.
async fn read(options: &Options, number: usize) -> Option<i64> {
    let channel = Channel::connect(options, number).await.ok()?;
    let request = calls::read(crate::guard::CAPACITY);
    let answer = within(options.dial_limit(), channel.range(&request)).await;
    Some(answer.ok()?.header?.revision)
}

/// The time of a catch-up and its beginning, from the seconds since the operator was `asked` and
/// the `age` of the member's process. Its port is no guide: Stoa opens that when it has caught up.
fn catch_up(asked: f64, age: Option<f64>) -> (f64, &'static str) {
    match age.filter(|age| (0.0..asked + START_SLACK_SECONDS).contains(age)) {
        Some(age) => (
            age.min(asked),
            "the start of its process (by its clock, to about a second)",
        ),
        None => (
            asked,
            "the request to start it (it reported no plausible start time)",
        ),
    }
}

/// Polls `look` until it finds something, for at most `limit` or until `stop`.
async fn poll<T>(limit: Duration, stop: Stop, look: impl AsyncFn() -> Option<T>) -> Option<T> {
    let found = async {
        loop {
            match look().await {
                Some(found) => return found,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    };
    tokio::select! {
        found = timeout(limit, found) => found.ok(),
        () = stop.wait() => None,
    }
}

/// Checks that the cluster can lose a member, and that any of them would be missed.
pub async fn check(options: &Options, shape: &Shape) -> Result<(), String> {
    let members = shape
        .members
        .ok_or("--member-down needs a server that lists its members")?;
    if members < 3 {
        return Err(format!(
            "--member-down needs at least 3 voting members to keep a quorum; there are {members}"
        ));
    }
    let voters = statuses(options)
        .await
        .into_iter()
        .flatten()
        .filter(|one| !one.is_learner);
    let ids: BTreeSet<u64> = voters
        .filter_map(|one| Some(one.header?.member_id))
        .collect();
    if ids.len() != members || options.endpoints.len() != members {
        return Err(format!(
            "--member-down needs each of the {members} voting members running and named once in \
             --endpoints; {} answered",
            ids.len()
        ));
    }
    Ok(())
}

impl Absent {
    /// Asks the operator to stop a member, and waits until the others serve without it.
    pub async fn wait(options: &Options, limit: Duration, stop: Stop) -> Result<Absent, String> {
        let span = humantime::format_duration(limit);
        ask(&format!("stop one member now; waiting up to {span}"));
        let look = async || {
            let all = statuses(options).await;
            let number = all.iter().position(Option::is_none)?;
            let mut others = options.clone();
            others.endpoints.remove(number);
            let mut revision = 0;
            for other in 0..others.endpoints.len() {
                revision = read(&others, other).await?;
            }
            let absent = Absent {
                number,
                others,
                all: options.clone(),
                revision,
            };
            absent.is_down().await.then_some(absent)
        };
        let found = poll(limit, stop, look).await;
        found.ok_or(format!("no single member was stopped within {span}"))
    }

    pub fn endpoint(&self) -> &str {
        &self.all.endpoints[self.number]
    }

    pub async fn is_down(&self) -> bool {
        shape::status(&self.all, self.number).await.is_err()
    }

    /// Reminds the operator when the run cannot wait for the member.
    pub fn release(&self) {
        ask(&format!("{} may be started again", self.endpoint()));
    }

    /// Asks the operator to start the member, and times it until its first linearizable read.
    /// Meanwhile `load` runs at `rate`.
    pub async fn rejoin(
        &self,
        load: &mut Driver<'_>,
        (rate, trial): (f64, Duration),
        limit: Duration,
        stop: Stop,
    ) -> Result<Rejoin, String> {
        let (name, span) = (self.endpoint(), humantime::format_duration(limit));
        let asked = Instant::now();
        ask(&format!("start {name} again now; waiting up to {span}"));
        let timed = async {
            let revision = poll(limit, stop, async || read(&self.all, self.number).await).await?;
            let (asked, now) = (asked.elapsed(), UNIX_EPOCH.elapsed().unwrap_or_default());
            let start = metrics::gauge(&self.all, self.number, "process_start_time_seconds").await;
            let age = start.map(|start| now.as_secs_f64() - start);
            let (seconds, since) = catch_up(asked.as_secs_f64(), age);
            Some(Rejoin {
                seconds,
                since,
                missed: revision.abs_diff(self.revision),
                rate,
            })
        };
        let is_over = Cell::new(false);
        let timed = futures::FutureExt::inspect(timed, |_| is_over.set(true));
        let loaded = async {
            while rate > 0.0 && !is_over.get() && !stop.is_set() {
                load.hold(rate, trial).await?;
            }
            Ok::<(), String>(())
        };
        let (timed, loaded) = tokio::join!(timed, loaded);
        loaded?;
        match timed {
            None if stop.is_set() => Err(format!("the run ended before {name} was back")),
            None => Err(format!("{name} was not back within {span}")),
            Some(rejoin) => Ok(rejoin),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::catch_up;

    #[test]
    fn a_catch_up_counts_from_the_process_start_if_that_is_plausible() {
        let ages = [Some(7.0), Some(30.5), Some(-4.0), Some(900.0), None];
        assert_eq!(
            ages.map(|age| catch_up(30.0, age).0),
            [7.0, 30.0, 30.0, 30.0, 30.0]
        );
    }
}
