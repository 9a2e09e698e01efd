//! etcd's HTTP endpoints for health, liveness, readiness, version and metrics
//! (`server/etcdserver/api/etcdhttp`). Each core has a handler that responds for the whole node.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::keys::KeyRange;
use engine::request::RangeRequest;
use futures::future::{Either, select};
use futures::lock::Mutex;
use http::{HeaderValue, Method, StatusCode};
use runtime::listen::LocalTime;
use runtime::seam::Time;
use runtime::watchdog::StallCounts;
use serde::Serialize;

use super::common::Common;
use super::{publish, status_page};
use crate::Core;
use crate::api::Api;
use crate::auth::Authenticator;
use crate::config::{secrets, version};
use crate::grpc::context::Node;
use crate::http::{Handler, Request, Response, STATUS_PAGE, gzip};
use crate::metrics::Metrics;
use crate::metrics::node::alarm_name;

/// The settings in effect that bear on speed, for `/debug/vars`. The load generator records them.
pub(super) static SETTINGS: std::sync::OnceLock<serde_json::Value> = std::sync::OnceLock::new();

/// How often a core publishes its counters in the absence of scrapes.
const PUBLISH_EVERY: Duration = Duration::from_secs(15);

pub struct Pages {
    core: Rc<Core>,
    metrics: Metrics,
    node: Rc<Node<Api, LocalTime>>,
    stalls: StallCounts,
    auth: Arc<Authenticator>,
    /// Entries that this core's shards had applied at the start.
    applied_before: u64,
    /// The compaction revision that was published last.
    compacted: Cell<Option<i64>>,
    /// Held while the metrics are compressed, which takes more memory than they do.
    compressing: Mutex<()>,
    /// This core listens for clients. The metrics port opens earlier.
    pub(super) is_serving: Cell<bool>,
}

impl Pages {
    pub(super) fn new(core: Rc<Core>, node: Rc<Node<Api, LocalTime>>, common: &Common) -> Self {
        let (metrics, config) = (common.metrics.clone(), &common.config);
        if core.context().core.0 == 0 {
            metrics
                .disk()
                .start(config.data_dir.clone(), config.wal_dir.clone());
        }
        publish::time_log(&core, &metrics);
        publish::take_samples(&core, &metrics);
        if let Some(block) = metrics.core(core.context().core.0) {
            let _ = block.grpc.set(node.counters.clone());
        }
        Self {
            applied_before: publish::applied_entries(&core),
            auth: common.auth.clone(),
            core,
            metrics,
            node,
            stalls: common.stalls.clone(),
            compacted: Cell::new(None),
            compressing: Mutex::new(()),
            is_serving: Cell::new(false),
        }
    }

    /// Publishes this core's counters on every scrape of any core, and periodically for the rates
    /// of the status page. Never returns.
    pub async fn publish(self: Rc<Self>) {
        let pages = Rc::downgrade(&self);
        let report = move || {
            if let Some(pages) = pages.upgrade() {
                pages.publish_now();
            }
        };
        self.core.on_report(Rc::new(report));
        loop {
            self.publish_now();
            if let Some(block) = self.metrics.core(self.core.context().core.0) {
                block.recent.push(block.reading());
                publish::report_long_turns(&self.core, block);
            }
            self.node.slow_log.sum_up();
            self.node.time.sleep(PUBLISH_EVERY).await;
        }
    }

    fn publish_now(&self) {
        let (core, calls, admission) = (&self.core, &self.node.counters, &self.node.admission);
        let id = core.context().core.0;
        if let Some(block) = self.metrics.core(id) {
            publish::publish_counts(core, block, calls, admission, &self.stalls);
            publish::publish_state(core, block, calls, admission);
            publish::publish_queues(block, &admission.writes);
            publish::publish_logs(core, block, self.applied_before);
        }
        self.metrics.integrity.publish(core);
        if id == 0 {
            let (counts, node) = (&core.context().counts, self.metrics.node());
            node.checkpoints.set(counts.checkpoints.get());
            node.void_revisions.set(counts.voided.get());
            node.snapshots_applying
                .set(counts.is_installing.get().into());
            node.set_promotions(counts.promotions.borrow().clone());
            let received = counts.checkpoints_received.borrow().clone();
            node.set_transfers(core.cluster.checkpoints_sent(), received);
            publish::note_compaction(core, &self.metrics, &self.compacted);
        }
    }

    async fn read(&self, serializable: bool) -> Result<(), String> {
        // The read touches one shard and no disk, so it could pass on a member that hangs.
        if let Some(hang) = self.core.context().hang().filter(|_| !serializable) {
            return Err(hang);
        }
        let mut request = RangeRequest::all(KeyRange::One("health".into()));
        request.serializable = serializable;
        request.limit = 1;
        let read = self.core.reads.range(&request).await;
        read.map_err(|error| error.to_string())?;
        if !serializable && !self.is_serving.get() {
            return Err("the member is starting, and does not listen for clients yet".to_owned());
        }
        Ok(())
    }

    /// etcd's `/health`: alarms, then a leader, then a read. Damaged pages come last.
    async fn health(&self, query: &str) -> Response {
        let has = |wanted: &str| query.split('&').any(|pair| pair == wanted);
        let serializable = has("serializable=true");
        let reason = self
            .unhealthy(serializable, |alarm| has(&format!("exclude={alarm}")))
            .await;
        // Any core may increment these. An occasional lost update is acceptable.
        let (status, health) = match reason {
            None => {
                self.metrics.node().health_success.inc();
                (StatusCode::OK, "true")
            }
            Some(_) => {
                self.metrics.node().health_failures.inc();
                (StatusCode::SERVICE_UNAVAILABLE, "false")
            }
        };
        let body = serde_json::json!({ "health": health, "reason": reason.unwrap_or_default() });
        match status {
            StatusCode::OK => Response::text(status, body.to_string()),
            _ => Response::text(status, format!("{body}\n")).nosniff(),
        }
    }

    async fn unhealthy(
        &self,
        serializable: bool,
        exclude: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let alarms = match self.core.maintenance.alarms().await {
            Ok(alarms) => alarms,
            Err(error) => return Some(format!("ALARM ERROR:{error}")),
        };
        let mut names = alarms.into_iter().map(|(_, kind)| alarm_name(kind));
        if let Some(name) = names.find(|name| !exclude(name)) {
            return Some(format!("ALARM {name}"));
        }
        if !serializable && self.core.context().status.leader().is_none() {
            // A member whose disk hangs cannot record its successor's term.
            let hang = self.core.context().hang();
            let cause = hang.map_or(String::new(), |hang| format!(": {hang}"));
            return Some(format!("RAFT NO LEADER{cause}"));
        }
        if let Err(error) = self.read(serializable).await {
            return Some(format!("RANGE ERROR:{error}"));
        }
        // The serializable check serves as a liveness probe, and a restart repairs no page.
        if serializable {
            return None;
        }
        // A core that is slow to answer fails the read, once it counts as hung.
        let late = pin!(self.node.time.sleep(self.core.context().timing.heartbeat()));
        let damaged = match select(pin!(self.core.maintenance.damaged_pages()), late).await {
            Either::Left((Ok(damaged), _)) => damaged as u64,
            _ => self.metrics.integrity.damaged_pages().1,
        };
        (damaged > 0).then(|| format!("DAMAGED PAGES: {damaged} not repaired"))
    }

    async fn checks(&self, probe: &'static str, names: &[&'static str], query: &str) -> Response {
        let mut lines = String::new();
        let mut failed = false;
        let has = |wanted: &dyn Fn(&str) -> bool| query.split('&').any(wanted);
        for name in names {
            if has(&|pair| pair.strip_prefix("exclude=") == Some(name)) {
                continue;
            }
            let checked = self.check(name).await;
            self.metrics.node().checked(probe, name, checked.is_ok());
            match checked {
                Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
                Err(error) => {
                    failed = true;
                    lines.push_str(&format!("[-]{name} failed: {error}\n"));
                }
            }
        }
        let verbose = has(&|pair| pair == "verbose" || pair.starts_with("verbose="));
        let response = match (failed, verbose) {
            // Go's server appends a newline to error bodies.
            (true, _) => Response::text(StatusCode::SERVICE_UNAVAILABLE, format!("{lines}\n")),
            (false, true) => Response::text(StatusCode::OK, format!("{lines}ok\n")),
            (false, false) => Response::text(StatusCode::OK, "ok\n"),
        };
        response.nosniff()
    }

    async fn check(&self, name: &str) -> Result<(), String> {
        match name {
            "serializable_read" => self.read(true).await,
            "linearizable_read" => self.read(false).await,
            "data_corruption" => {
                let alarms = self.core.maintenance.alarms().await;
                let alarms = alarms.map_err(|error| error.to_string())?;
                match alarms.iter().any(|(_, kind)| *kind == 2) {
                    true => Err("alarm activated: CORRUPT".to_owned()),
                    false => Ok(()),
                }
            }
            _ => match self
                .core
                .context()
                .members()
                .is_learner(self.core.about().member)
            {
                true => Err("not supported for learner".to_owned()),
                false => Ok(()),
            },
        }
    }

    /// Serves etcd's `expvar` variables, except for Go's `memstats`.
    async fn variables(&self) -> Response {
        let arguments: Vec<String> = std::env::args_os()
            .map(|argument| argument.to_string_lossy().into_owned())
            .collect();
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        let status = match self.core.maintenance.status().await {
            Ok(status) => status,
            Err(error) => {
                let text = format!("{error}\n");
                return Response::text(StatusCode::SERVICE_UNAVAILABLE, text);
            }
        };
        let member = self.core.about().member;
        let leads = status.leader == Some(member);
        let body = serde_json::json!({
            "cmdline": secrets::without_secrets(&arguments),
            "file_descriptor_limit": files.current,
            "stoa.settings": SETTINGS.get(),
            "raft.status": {
                "id": format!("{member:x}"),
                "term": status.raft_term,
                "commit": status.raft_index,
                "applied": status.raft_applied_index,
                "lead": format!("{:x}", status.leader.unwrap_or_default()),
                "raftState": if leads { "StateLeader" } else { "StateFollower" },
            },
        });
        Response::json(StatusCode::OK, body.to_string())
    }

    async fn metrics_page(&self, request: &Request) -> Response {
        if let Err(error) = publish::collect(&self.core, &self.metrics).await {
            let text = format!("{error}\n");
            return Response::text(StatusCode::SERVICE_UNAVAILABLE, text);
        }
        let respond =
            |page: Vec<u8>| Response::new(StatusCode::OK, crate::metrics::CONTENT_TYPE, page);
        if !gzip::is_wanted(&request.head.headers) {
            return respond(self.metrics.render().into());
        }
        let _turn = self.compressing.lock().await;
        let mut response = respond(gzip::compress_in_steps(self.metrics.render().as_bytes()).await);
        for (name, value) in gzip::HEADERS {
            response
                .headers
                .insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

const LIVE: [&str; 1] = ["serializable_read"];

const READY: [&str; 4] = [
    "data_corruption",
    "serializable_read",
    "linearizable_read",
    "non_learner",
];

impl Handler for Pages {
    async fn handle(&self, request: Request) -> Response {
        if !is_page(&request.head.path) {
            return Response::not_found();
        }
        // As in etcd, only `/metrics` accepts methods other than GET.
        if request.head.method != Method::GET && request.head.path != "/metrics" {
            let status = StatusCode::METHOD_NOT_ALLOWED;
            let mut refusal = Response::text(status, "Method Not Allowed\n").nosniff();
            let get = HeaderValue::from_static("GET");
            refusal.headers.insert(http::header::ALLOW, get);
            return refusal;
        }
        let query = request.head.query.as_str();
        match request.head.path.as_str() {
            "/health" => self.health(query).await,
            "/livez" => self.checks("livez", &LIVE, query).await,
            "/readyz" => self.checks("readyz", &READY, query).await,
            "/version" => Response::json(StatusCode::OK, version_page(&self.core)),
            "/metrics" => self.metrics_page(&request).await,
            STATUS_PAGE => {
                Box::pin(status_page::answer(
                    &self.core,
                    &self.metrics,
                    &self.auth,
                    &request,
                ))
                .await
            }
            "/debug/vars" => self.variables().await,
            path => match path.rsplit_once('/') {
                Some(("/livez", name)) if name == LIVE[0] => {
                    self.checks("livez", &LIVE, query).await
                }
                Some(("/readyz", name)) => match READY.iter().find(|known| **known == name) {
                    Some(known) => self.checks("readyz", &[known], query).await,
                    None => Response::not_found(),
                },
                _ => Response::not_found(),
            },
        }
    }
}

/// Whether `path` is a known endpoint or lies under one, like an individual health check.
fn is_page(path: &str) -> bool {
    let first = path.split('/').nth(1).unwrap_or_default();
    ["health", "livez", "readyz", "version", "metrics"].contains(&first)
        || ["/debug/vars", STATUS_PAGE].contains(&path)
}

/// Fields are in etcd's order, because some scripts extract the first value by position.
#[derive(Serialize)]
struct Versions<'a> {
    etcdserver: String,
    etcdcluster: String,
    storage: String,
    stoa: &'a str,
}

fn version_page(core: &Core) -> String {
    let context = core.context();
    let versions = Versions {
        etcdserver: version::RELEASE.etcd.clone(),
        etcdcluster: version::of_level(context.members().level()),
        storage: version::of_level(context.data_level.get()),
        stoa: version::OWN,
    };
    serde_json::to_string(&versions).unwrap_or_default()
}
