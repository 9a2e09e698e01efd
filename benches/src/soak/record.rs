//! What happened in a day. Times are seconds since its beginning, and members are indexes.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use procfs::CpuTime;
use serde::Serialize;

use super::plan::Kind;

pub const MEMBERS: usize = 3;

/// How long a call of the steady clients may take.
pub const DEADLINE_S: f64 = 5.0;

pub type Span = Range<f64>;

#[derive(Debug, Default, Serialize)]
pub struct Day {
    pub periods: Vec<Span>,
    pub episodes: Vec<Episode>,
    /// The steady clients' calls, in the order of their ends.
    #[serde(skip)]
    pub calls: Vec<Call>,
    pub played: Vec<PlayedSecond>,
    /// The compactions of the played Kubernetes, and the restarts of its apiserver.
    pub routine: Vec<(Span, String)>,
    pub samples: Vec<Sample>,
    /// When a member was first seen to lead in a new term.
    pub elections: Vec<f64>,
    pub deaths: Vec<Death>,
}

/// Disturbances that overlap, and the calm around them.
#[derive(Clone, Debug, Serialize)]
pub struct Episode {
    /// The member that serves the steady clients.
    pub home: usize,
    pub before: Span,
    pub disturbances: Vec<Disturbance>,
    /// When the last disturbance had ended, and all members served.
    pub ended: f64,
    pub after: Span,
    /// Each member's last list before the episode.
    pub lists_before: [List; MEMBERS],
    pub lists_after: [Lists; MEMBERS],
}

#[derive(Clone, Debug, Serialize)]
pub struct Disturbance {
    pub kind: Kind,
    /// `None` for all members.
    pub member: Option<usize>,
    pub span: Span,
    /// What floods, relists or an update got written or read.
    pub moved_bytes: u64,
}

/// A list of all pods, and what its member read from the device meanwhile.
#[derive(Clone, Debug, Default, Serialize)]
pub struct List {
    pub bytes: u64,
    pub read_bytes: u64,
    pub seconds: f64,
    pub error: Option<String>,
}

impl List {
    /// A twentieth of the list, for the reads of other work during it.
    pub fn slack_bytes(&self) -> u64 {
        self.bytes / 20
    }
}

/// The lists at one member after an episode.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Lists {
    pub first: List,
    /// Follows a first list that failed, or was not served from the cache.
    pub second: Option<List>,
}

impl Lists {
    pub fn last(&self) -> &List {
        self.second.as_ref().unwrap_or(&self.first)
    }
}

/// The calls of one kind from one steady client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Series {
    SmallPuts,
    SmallGets,
    LargePuts,
}

impl Series {
    pub const ALL: [Series; 3] = [Series::SmallPuts, Series::SmallGets, Series::LargePuts];

    pub fn name(self) -> &'static str {
        match self {
            Series::SmallPuts => "small puts",
            Series::SmallGets => "small gets",
            Series::LargePuts => "large puts",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Call {
    pub series: Series,
    pub sent: f64,
    pub ended: f64,
    pub outcome: Outcome,
}

impl Call {
    pub fn latency_ms(&self) -> f64 {
        (self.ended - self.sent) * 1e3
    }

    pub fn error(&self) -> Option<&str> {
        match &self.outcome {
            Outcome::Done => None,
            Outcome::Refused(why) | Outcome::Unanswered(why) => Some(why),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The server has answered with an error.
    Refused(String),
    /// The connection has failed, or the deadline has passed.
    Unanswered(String),
}

/// A second of the played Kubernetes.
#[derive(Clone, Debug, Serialize)]
pub struct PlayedSecond {
    pub span: Span,
    /// The p50 and p99 of the writes, if any ended.
    pub writes_ms: Option<[f64; 2]>,
    pub failed: u64,
}

#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    pub at: f64,
    pub members: [Usage; MEMBERS],
    pub cpu: Option<CpuTicks>,
}

/// The time of all the host's CPUs since its boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CpuTicks {
    pub all: u64,
    /// Steal time, in which a CPU had work and the hypervisor ran something else.
    pub stolen: u64,
}

impl CpuTicks {
    pub fn of(time: &CpuTime) -> Option<Self> {
        let stolen = time.steal?;
        // The time of guests is part of `user` and `nice`.
        let busy = time.user + time.nice + time.system + time.irq? + time.softirq?;
        let all = busy + time.idle + time.iowait? + stolen;
        Some(Self { all, stolen })
    }
}

/// A member's use of resources. Figures are `None` while it is down or does not answer.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Usage {
    pub cache_bytes: Option<u64>,
    pub resident_bytes: Option<u64>,
    /// What counts toward its cgroup's limit.
    pub charged_bytes: Option<u64>,
    /// From the device, since the first start.
    pub read_bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
    pub descriptors: Option<u64>,
}

/// The end of a process that the day did not kill.
#[derive(Clone, Debug, Serialize)]
pub struct Death {
    pub at: f64,
    pub member: usize,
    pub what: String,
}

/// Members are called as in their logs.
pub fn member_name(member: usize) -> String {
    format!("m{}", member + 1)
}

pub fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut all = Vec::from_iter(values);
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied()
}

/// The day's clock and its record, which all threads share.
#[derive(Clone)]
pub struct Recorder {
    began: Instant,
    began_at: SystemTime,
    day: Arc<Mutex<Day>>,
}

impl Recorder {
    pub fn start() -> Self {
        Self {
            began: Instant::now(),
            began_at: SystemTime::now(),
            day: Arc::default(),
        }
    }

    pub fn now(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    /// The time of the day at which the host's clock showed `unix_seconds`.
    pub fn time_of(&self, unix_seconds: f64) -> f64 {
        let began = self.began_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        unix_seconds - began.as_secs_f64()
    }

    pub fn day(&self) -> MutexGuard<'_, Day> {
        self.day.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn take(self) -> Day {
        std::mem::take(&mut self.day())
    }
}
