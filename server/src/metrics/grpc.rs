//! Per-core gRPC metrics. Call counts use the names of grpc-go's Prometheus interceptor; latencies
//! and client versions use etcd's.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Instant;

use super::activity::Activity;
use super::cell::{
    Bounds, CALL_BOUNDS, Counter, DEFRAG_BOUNDS, Gauge, HANDLING_BOUNDS, HASH_BOUNDS, Histogram,
    RANGE_BOUNDS, SNAPSHOT_BOUNDS, Snapshot,
};
use super::page::Page;
use crate::rpc::{Code, Kind, Method};

/// Number of client versions counted separately. The rest share one extra, final slot.
const VERSIONS_MAX: usize = 16;

/// Label for clients that send no version.
const UNKNOWN: &str = "unknown";

/// Label for all versions beyond [`VERSIONS_MAX`].
const OTHER: &str = "other";

#[derive(Debug)]
pub struct MethodCounters {
    pub started: Counter,
    pub received: Counter,
    pub sent: Counter,
    /// Streams that ended because a request could not be received.
    pub receive_failures: Counter,
    /// Streams that ended because a response could not be sent.
    pub send_failures: Counter,
    handled: [Counter; Code::ALL.len()],
    /// Latencies of failed and of successful calls. `None` for methods that are not timed.
    times: Option<[Histogram; 2]>,
}

impl MethodCounters {
    pub fn open(&self) -> u64 {
        let ended = self.handled.iter().map(Counter::get).sum();
        self.started.get().saturating_sub(ended)
    }

    pub fn handled(&self, code: Code) -> u64 {
        self.handled[code as usize].get()
    }
}

/// Guard that counts a call as finished when dropped. A call without a status, because its
/// connection closed, counts as cancelled.
#[derive(Debug)]
pub struct Begun<'a> {
    method: &'a MethodCounters,
    code: Code,
    /// The latency histogram and start time, if all calls are timed.
    timed: Option<(&'a Histogram, Instant)>,
}

impl Begun<'_> {
    pub fn end(mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for Begun<'_> {
    fn drop(&mut self) {
        self.method.handled[self.code as usize].inc();
        if let Some((times, began)) = &self.timed {
            times.observe(began.elapsed());
        }
    }
}

/// One core's gRPC counters, written only by that core. Aligned to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
pub struct Counters {
    methods: [MethodCounters; Method::ALL.len()],
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    pub connections: Gauge,
    pub connections_total: Counter,
    pub connections_refused: Counter,
    /// Requests that took longer than `--warning-apply-duration`.
    pub slow: Counter,
    pub activity: Activity,
    /// Latencies of failed and of successful ranges again, in other buckets.
    ranges: [Histogram; 2],
    /// Unary and streaming call counts by client version. Slots are assigned on first use.
    versions: [(OnceLock<Box<str>>, [Counter; 2]); VERSIONS_MAX + 1],
    /// Per-method latency of all calls, if enabled.
    handling: OnceLock<Vec<Histogram>>,
}

impl Default for Counters {
    fn default() -> Self {
        let timed = |bounds: &'static Bounds| [(); 2].map(|()| Histogram::new(bounds));
        let mut versions: [(OnceLock<Box<str>>, _); VERSIONS_MAX + 1] = Default::default();
        versions[0].0 = OnceLock::from(Box::from(UNKNOWN));
        versions[VERSIONS_MAX].0 = OnceLock::from(Box::from(OTHER));
        Self {
            methods: std::array::from_fn(|at| MethodCounters {
                started: Counter::default(),
                received: Counter::default(),
                sent: Counter::default(),
                receive_failures: Counter::default(),
                send_failures: Counter::default(),
                handled: Default::default(),
                times: Method::ALL[at]
                    .is_timed()
                    .then(|| timed(bounds(Method::ALL[at]))),
            }),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            connections: Gauge::default(),
            connections_total: Counter::default(),
            connections_refused: Counter::default(),
            slow: Counter::default(),
            activity: Activity::default(),
            ranges: timed(&RANGE_BOUNDS),
            versions,
            handling: OnceLock::new(),
        }
    }
}

impl Counters {
    pub fn method(&self, method: Method) -> &MethodCounters {
        &self.methods[method as usize]
    }

    /// Calls started, and calls rejected with `ResourceExhausted`, over all methods.
    pub fn totals(&self) -> (u64, u64) {
        let refused = |method: &MethodCounters| method.handled(Code::ResourceExhausted);
        let each = self.methods.iter().map(|m| (m.started.get(), refused(m)));
        each.fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }

    pub fn called_by(&self, version: Option<&str>, kind: Kind) {
        let version = version.unwrap_or(UNKNOWN);
        let is_it = |slot: &OnceLock<Box<str>>| **slot.get_or_init(|| version.into()) == *version;
        let found = self.versions.iter().find(|(slot, _)| is_it(slot));
        let (_, calls) = found.unwrap_or(&self.versions[VERSIONS_MAX]);
        calls[usize::from(kind != Kind::Unary)].inc();
    }

    pub fn took(&self, method: Method, succeeded: bool, ns: u64) {
        if let Some(times) = &self.method(method).times {
            times[usize::from(succeeded)].observe_ns(ns);
        }
        if method == Method::KvRange {
            self.ranges[usize::from(succeeded)].observe_ns(ns);
        }
    }

    /// Enables timing of all calls if `is_on`. Call this before serving.
    pub fn time_all(&self, is_on: bool) {
        if is_on {
            let all = Method::ALL.iter().map(|_| Histogram::new(&HANDLING_BOUNDS));
            let _ = self.handling.set(all.collect());
        }
    }

    pub fn begin(&self, method: Method) -> Begun<'_> {
        let times = self.handling.get().map(|all| &all[method as usize]);
        let method = self.method(method);
        method.started.inc();
        Begun {
            method,
            code: Code::Canceled,
            timed: times.map(|times| (times, Instant::now())),
        }
    }
}

fn bounds(method: Method) -> &'static Bounds {
    match method {
        Method::Defragment => &DEFRAG_BOUNDS,
        Method::Snapshot => &SNAPSHOT_BOUNDS,
        Method::Hash => &HASH_BOUNDS,
        _ => &CALL_BOUNDS,
    }
}

fn labels(method: Method) -> [(&'static str, &'static str); 3] {
    [
        ("grpc_type", method.kind().label()),
        ("grpc_service", method.service()),
        ("grpc_method", method.name()),
    ]
}

/// Renders the sums over all cores. Unused methods and codes are exported as zero so that rate
/// queries on them are defined.
pub fn render(cores: &[&Counters], page: &mut Page) {
    type Pick = fn(&MethodCounters) -> &Counter;
    let plain: [(&str, &str, Pick); 3] = [
        ("started", "RPCs started.", |m| &m.started),
        ("msg_received", "Messages received.", |m| &m.received),
        ("msg_sent", "Messages sent.", |m| &m.sent),
    ];
    for (what, help, pick) in plain {
        let name = format!("grpc_server_{what}_total");
        page.head(&name, help, "counter");
        for method in Method::ALL {
            let sum: u64 = cores.iter().map(|c| pick(c.method(*method)).get()).sum();
            page.sample(&name, &labels(*method), sum);
        }
    }
    let name = "grpc_server_handled_total";
    page.head(name, "RPCs completed, with any status code.", "counter");
    for method in Method::ALL {
        let [kind, service, name_of_method] = labels(*method);
        for code in Code::ALL {
            let sum: u64 = cores.iter().map(|c| c.method(*method).handled(code)).sum();
            let code = ("grpc_code", code.label());
            page.sample(name, &[code, name_of_method, service, kind], sum);
        }
    }
    render_stream_failures(cores, page);
    render_handling(cores, page);
    render_times(cores, page);
    render_versions(cores, page);
}

fn render_stream_failures(cores: &[&Counters], page: &mut Page) {
    let name = "etcd_network_server_stream_failures_total";
    let help = "Streams that failed to receive or send. Leaves out cancelled ones, and those in \
                stoa_core_answers_given_up_total.";
    page.head(name, help, "counter");
    for (api, method) in [
        ("lease-keepalive", Method::LeaseKeepAlive),
        ("watch", Method::Watch),
    ] {
        let all = cores.iter().map(|core| core.method(method));
        let receive: u64 = all.clone().map(|it| it.receive_failures.get()).sum();
        let send: u64 = all.map(|it| it.send_failures.get()).sum();
        page.sample(name, &[("API", api), ("Type", "receive")], receive);
        page.sample(name, &[("API", api), ("Type", "send")], send);
    }
}

fn render_handling(cores: &[&Counters], page: &mut Page) {
    let all: Vec<_> = cores
        .iter()
        .filter_map(|core| core.handling.get())
        .collect();
    if all.is_empty() {
        return;
    }
    let name = "grpc_server_handling_seconds";
    let help = "RPC latency in seconds. Only with --metrics=extensive.";
    page.head(name, help, "histogram");
    for method in Method::ALL {
        let mut times = Snapshot::empty(&HANDLING_BOUNDS);
        all.iter()
            .for_each(|core| times.add(&core[*method as usize]));
        page.buckets(name, &labels(*method), &times);
    }
}

fn render_times(cores: &[&Counters], page: &mut Page) {
    let of = |method: Method, outcomes: &[usize]| {
        let mut all = Snapshot::empty(bounds(method));
        let times = cores.iter().filter_map(|c| c.method(method).times.as_ref());
        for times in times {
            outcomes.iter().for_each(|at| all.add(&times[*at]));
        }
        all
    };
    let outcomes = ["false", "true"].into_iter().enumerate();
    let name = "etcd_server_request_duration_seconds";
    let help = "Latency of writes and ranges in seconds, by type, such as Put or Txn.";
    page.head(name, help, "histogram");
    for method in Method::ALL {
        let Some(kind) = method.request_type() else {
            continue;
        };
        for (at, success) in outcomes.clone() {
            let times = of(*method, &[at]);
            // As in etcd, omit series without observations.
            if times.counts.iter().any(|count| *count > 0) {
                page.buckets(name, &[("success", success), ("type", kind)], &times);
            }
        }
    }
    let name = "etcd_server_range_duration_seconds";
    page.head(name, "Range request latency in seconds.", "histogram");
    for (at, success) in outcomes {
        let mut times = Snapshot::empty(&RANGE_BOUNDS);
        cores.iter().for_each(|core| times.add(&core.ranges[at]));
        page.buckets(name, &[("success", success)], &times);
    }
    page.histogram(
        "etcd_mvcc_hash_duration_seconds",
        "Latency of Hash calls in seconds.",
        &of(Method::Hash, &[0, 1]),
    );
    page.histogram(
        "etcd_disk_backend_defrag_duration_seconds",
        "Defragmentation latency in seconds.",
        &of(Method::Defragment, &[0, 1]),
    );
    page.histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Seconds to send a snapshot to a client.",
        &of(Method::Snapshot, &[0, 1]),
    );
}

fn render_versions(cores: &[&Counters], page: &mut Page) {
    let mut all: BTreeMap<&str, [u64; 2]> = BTreeMap::new();
    for (version, calls) in cores.iter().flat_map(|core| &core.versions) {
        if let Some(version) = version.get() {
            let sums = all.entry(version).or_default();
            sums.iter_mut()
                .zip(calls)
                .for_each(|(sum, n)| *sum += n.get());
        }
    }
    let name = "etcd_server_client_requests_total";
    page.head(name, "Client requests by client API version.", "counter");
    for (version, calls) in &all {
        for (kind, sum) in ["unary", "stream"].into_iter().zip(calls) {
            if *sum > 0 {
                let labels = [("client_api_version", *version), ("type", kind)];
                page.sample(name, &labels, *sum);
            }
        }
    }
}
