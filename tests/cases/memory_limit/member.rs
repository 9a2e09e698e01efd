//! One confined member as its clients and its operator see it, across restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::{fmt, fs};

use testkit::cgroup::Cgroup;
use testkit::client::{Client, Status};
use testkit::page::page;
use testkit::target::Target;

use super::refusal::Refusal;

const LOG_LINES_SHOWN: usize = 15;

pub struct Member {
    pub addr: SocketAddr,
    pub cgroup: Cgroup,
    name: String,
    log: PathBuf,
    refusals: Mutex<BTreeMap<Refusal, u64>>,
}

impl Member {
    /// Confines `target` from its next start on.
    pub fn confine(target: &mut Target, limit_mib: u64) -> Self {
        let cgroup =
            Cgroup::new(limit_mib).expect("this test needs root and the memory controller");
        target.confine(cgroup.dir());
        Self {
            addr: target.addr(),
            cgroup,
            name: target.named_url(),
            log: target.log_path(),
            refusals: Mutex::default(),
        }
    }

    /// Makes `call` once, on a new connection. Counts a [`Refusal`], and panics on other failures.
    pub async fn attempt<T>(
        &self,
        what: &str,
        call: &impl AsyncFn(&Client) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let result = match Client::connect(self.addr).await {
            Ok(client) => call(&client).await,
            Err(error) => Err(Status::transport(error)),
        };
        if let Err(status) = &result {
            let Some(refusal) = Refusal::of(status) else {
                panic!("{what} failed for no known cause: {status}\n{self}");
            };
            *self.refusals.lock().unwrap().entry(refusal).or_default() += 1;
        }
        result
    }

    pub fn refusals(&self) -> BTreeMap<Refusal, u64> {
        self.refusals.lock().unwrap().clone()
    }

    /// Each metric summed over its labels. Empty if the member does not answer.
    pub fn metrics(&self) -> BTreeMap<String, f64> {
        let (_, text) = page(self.addr, "/metrics").unwrap_or_default();
        // A kill may cut the last line short.
        let (whole, _) = text.rsplit_once('\n').unwrap_or_default();
        let mut metrics = BTreeMap::new();
        for line in whole
            .lines()
            .filter(|line| line.starts_with("stoa_") || line.starts_with("process_"))
        {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let name = series.split('{').next().unwrap();
            *metrics.entry(name.to_owned()).or_insert(0.0) += value.parse::<f64>().unwrap();
        }
        metrics
    }

    pub fn metric(&self, name: &str) -> Option<u64> {
        self.metrics().get(name).map(|value| *value as u64)
    }

    /// The status and body of `/health`; 0 if the member does not answer.
    pub fn health(&self, query: &str) -> (u16, String) {
        page(self.addr, &format!("/health{query}")).unwrap_or_default()
    }

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

/// What a failure message says about a member.
impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kills, resident) = (self.cgroup.kills(), self.cgroup.resident_bytes());
        writeln!(
            f,
            "== {}: {kills} OOM kills, RssAnon {resident:?}",
            self.name
        )?;
        writeln!(f, "refusals: {:?}", self.refusals())?;
        for (name, value) in self.metrics() {
            if name.starts_with("stoa_memory_") || name.starts_with("stoa_index_") {
                writeln!(f, "{name} {value}")?;
            }
        }
        let log = self.log();
        let skipped = log.lines().count().saturating_sub(LOG_LINES_SHOWN);
        for line in log.lines().skip(skipped) {
            writeln!(f, "{line}")?;
        }
        Ok(())
    }
}
