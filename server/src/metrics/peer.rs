//! Per-core metrics of peer links. They are aggregated per member across cores and exported under
//! the names of etcd's `rafthttp` package.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use engine::ids::MemberId;

use super::cell::{Counter, Gauge, Histogram, ROUND_TRIP_BOUNDS, Snapshot};
use super::page::Page;

/// Counters for one core's links to one peer. Only that core writes them.
#[derive(Debug)]
#[repr(align(128))]
pub struct LinkCounters {
    pub sent_bytes: Counter,
    pub received_bytes: Counter,
    /// Messages dropped because the link was down or its queue was full.
    pub sent_failures: Counter,
    /// Frames that were corrupt or could not be decoded.
    pub received_failures: Counter,
    /// Heartbeats that this member sent late while leader.
    pub late_heartbeats: Counter,
    /// Whether this core is connected to that member: 1 or 0.
    pub is_connected: Gauge,
    pub disconnected: Counter,
    pub round_trips: Histogram,
}

impl Default for LinkCounters {
    fn default() -> Self {
        Self {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            sent_failures: Counter::default(),
            received_failures: Counter::default(),
            late_heartbeats: Counter::default(),
            is_connected: Gauge::default(),
            disconnected: Counter::default(),
            round_trips: Histogram::new(&ROUND_TRIP_BOUNDS),
        }
    }
}

/// Replication state of a shard's log, reported by the core that owns the shard.
#[derive(Debug)]
pub struct LogState {
    pub shard: u16,
    pub committed: u64,
    /// Number of entries retained for replication.
    pub kept: u64,
    /// Each peer's ID and the number of entries it lacks.
    pub lacking: Vec<(MemberId, u64)>,
}

/// One core's peer metrics.
#[derive(Debug, Default)]
pub struct PeerMetrics {
    links: Mutex<BTreeMap<MemberId, Arc<LinkCounters>>>,
    logs: Mutex<Vec<LogState>>,
}

impl PeerMetrics {
    /// The counters for `member`, created on first use.
    pub fn link(&self, member: MemberId) -> Arc<LinkCounters> {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.entry(member).or_default().clone()
    }

    /// Drops the counters of a removed member.
    pub fn forget(&self, member: MemberId) {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.remove(&member);
    }

    pub fn set_logs(&self, logs: Vec<LogState>) {
        *self.logs.lock().unwrap_or_else(PoisonError::into_inner) = logs;
    }
}

/// Another member, as all cores together see it.
#[derive(Debug)]
pub struct Standing {
    pub is_connected: bool,
    pub round_trips: Snapshot,
    /// Over all shards. Only the leader knows it.
    pub lag_entries: Option<u64>,
}

pub fn standing<'a>(member: MemberId, cores: impl Iterator<Item = &'a PeerMetrics>) -> Standing {
    let mut round_trips = Snapshot::empty(&ROUND_TRIP_BOUNDS);
    let (mut is_connected, mut lag_entries) = (None, None);
    for core in cores {
        let links = core.links.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = links.get(&member) {
            *is_connected.get_or_insert(true) &= link.is_connected.get() == 1;
            round_trips.add(&link.round_trips);
        }
        let logs = core.logs.lock().unwrap_or_else(PoisonError::into_inner);
        let lags = logs.iter().flat_map(|log| &log.lacking);
        for (_, entries) in lags.filter(|lag| lag.0 == member) {
            *lag_entries.get_or_insert(0) += *entries;
        }
    }
    Standing {
        is_connected: is_connected == Some(true),
        round_trips,
        lag_entries,
    }
}

type Links = BTreeMap<MemberId, Vec<Arc<LinkCounters>>>;

pub fn render(own: MemberId, cores: &[&PeerMetrics], page: &mut Page) {
    let mut links = Links::new();
    for core in cores {
        let all = core.links.lock().unwrap_or_else(PoisonError::into_inner);
        for (member, counters) in all.iter() {
            links.entry(*member).or_default().push(counters.clone());
        }
    }
    render_traffic(&links, page);
    render_connections(&format!("{own:x}"), &links, page);
    render_logs(cores, page);
}

fn render_traffic(links: &Links, page: &mut Page) {
    type Pick = fn(&LinkCounters) -> &Counter;
    let plain: [(&str, &str, &str, Pick); 4] = [
        ("sent_bytes", "To", "Bytes sent to a member.", |link| {
            &link.sent_bytes
        }),
        (
            "received_bytes",
            "From",
            "Bytes received from a member.",
            |link| &link.received_bytes,
        ),
        (
            "sent_failures",
            "To",
            "Messages to a member that were dropped because it was disconnected or the queue was \
             full.",
            |link| &link.sent_failures,
        ),
        (
            "received_failures",
            "From",
            "Messages from a member that were corrupt or could not be decoded.",
            |link| &link.received_failures,
        ),
    ];
    for (what, label, help, pick) in plain {
        let name = format!("etcd_network_peer_{what}_total");
        page.head(&name, help, "counter");
        for (member, cores) in links {
            let sum: u64 = cores.iter().map(|link| pick(link).get()).sum();
            page.sample(&name, &[(label, &format!("{member:x}"))], sum);
        }
    }
    let late = links.values().flatten();
    page.counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member sent late while it was the leader.",
        late.map(|link| link.late_heartbeats.get()).sum(),
    );
    let name = "etcd_network_peer_round_trip_time_seconds";
    page.head(name, "Round-trip time to a member in seconds.", "histogram");
    for (member, cores) in links {
        let mut all = Snapshot::empty(&ROUND_TRIP_BOUNDS);
        cores.iter().for_each(|link| all.add(&link.round_trips));
        page.buckets(name, &[("To", &format!("{member:x}"))], &all);
    }
}

/// A member counts once, as in etcd, although each core has a connection to it.
fn render_connections(own: &str, links: &Links, page: &mut Page) {
    let name = "etcd_network_known_peers";
    let help = "1 for each member that this one knows, including itself.";
    page.head(name, help, "gauge");
    let others = links.keys().map(|member| format!("{member:x}"));
    for member in others.chain([own.to_owned()]) {
        page.sample(name, &[("Local", own), ("Remote", &member)], 1);
    }
    let name = "etcd_network_active_peers";
    let help = "Whether all cores are connected to a member: 1 or 0.";
    page.head(name, help, "gauge");
    for (member, cores) in links {
        let all = cores.iter().map(|link| link.is_connected.get()).min();
        let labels = [("Local", own), ("Remote", &format!("{member:x}"))];
        page.sample(name, &labels, all.unwrap_or_default());
    }
    let name = "etcd_network_disconnected_peers_total";
    let help = "Disconnections from a member; the highest count of any core.";
    page.head(name, help, "counter");
    for (member, cores) in links {
        let most = cores.iter().map(|link| link.disconnected.get()).max();
        let labels = [("Local", own), ("Remote", &format!("{member:x}"))];
        page.sample(name, &labels, most.unwrap_or_default());
    }
}

fn render_logs(cores: &[&PeerMetrics], page: &mut Page) {
    let (mut committed, mut kept) = (BTreeMap::new(), BTreeMap::new());
    let mut lacking = BTreeMap::new();
    for core in cores {
        let logs = core.logs.lock().unwrap_or_else(PoisonError::into_inner);
        for log in logs.iter() {
            committed.insert(log.shard, log.committed);
            kept.insert(log.shard, log.kept);
            let members = log.lacking.iter();
            lacking.extend(members.map(|(member, entries)| ((*member, log.shard), *entries)));
        }
    }
    let name = "stoa_log_committed_entries";
    let help = "The commit index of a shard's Raft log, comparable between members.";
    page.head(name, help, "gauge");
    for (shard, entries) in committed {
        page.sample(name, &[("shard", &shard.to_string())], entries);
    }
    let name = "stoa_log_kept_limit_bytes";
    page.head(
        name,
        "Bytes of write-ahead log kept from before the last checkpoint, for lagging members. A \
         member with under 1 GiB of memory or disk keeps less than this.",
        "gauge",
    );
    page.sample(name, &[], engine::limits::KEPT_LOG_BYTES);
    let name = "stoa_log_kept_entries";
    let help =
        "Entries retained in a shard's log. A member that lags further fetches a checkpoint.";
    page.head(name, help, "gauge");
    for (shard, entries) in kept {
        page.sample(name, &[("shard", &shard.to_string())], entries);
    }
    let name = "stoa_peer_lag_entries";
    let help = "Entries by which a member lags in a shard's log. Only the leader reports it, for \
                members that have responded since its election.";
    page.head(name, help, "gauge");
    for ((member, shard), entries) in lacking {
        let labels = [
            ("To", &*format!("{member:x}")),
            ("shard", &shard.to_string()),
        ];
        page.sample(name, &labels, entries);
    }
}
