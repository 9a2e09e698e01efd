//! The figures of the status page, for `server/templates/status.html`, which escapes all text.

use std::time::{Duration, SystemTime};

use askama::Template;
use engine::group::types::Peer;
use engine::ids::MemberId;
use indicatif::{HumanBytes, HumanCount};

use crate::Core;
use crate::config::version;
use crate::grpc::summary::printable;
use crate::metrics::activity::{SlowRequest, Summary};
use crate::metrics::node::alarm_name;
use crate::metrics::recent::Reading;
use crate::metrics::{CoreMetrics, Metrics, Snapshot, peer};

const NONE: &str = "–";

#[derive(Template)]
#[template(path = "status.html")]
pub struct View<'a> {
    name: &'a str,
    cluster: String,
    version: &'static str,
    now: String,
    refreshes: bool,
    problems: Vec<String>,
    figures: [(&'static str, HumanCount); 5],
    members: Vec<Member>,
    cores: Vec<CoreRow<'a>>,
    latencies: [(&'static str, [String; 4]); 2],
    limits: Vec<Limit>,
    files: Vec<(&'static str, HumanBytes)>,
    prefixes: Vec<Prefix>,
    slowest: Vec<(String, SlowRequest)>,
}

struct Member {
    name: String,
    id: String,
    role: &'static str,
    /// Its own status page.
    page: Option<String>,
    peer_urls: String,
    is_reached: bool,
    round_trip: String,
    lag: String,
}

struct CoreRow<'a> {
    block: &'a CoreMetrics,
    cpu_percent: u64,
    rate: HumanCount,
    cache: HumanBytes,
}

struct Limit {
    name: String,
    text: String,
    percent: u64,
}

struct Prefix {
    text: String,
    reads: HumanCount,
    writes: HumanCount,
    bytes: HumanBytes,
    /// Relative to the busiest.
    percent: u64,
}

impl<'a> View<'a> {
    pub fn new(
        core: &'a Core,
        metrics: &'a Metrics,
        alarms: &[(u64, u8)],
        refreshes: bool,
    ) -> Self {
        let context = core.context();
        let count = |n: i64| HumanCount(n.max(0) as u64);
        let calls = metrics.cores().filter_map(|it| it.grpc.get());
        let activity = Summary::of(calls.map(|it| &it.activity));
        let known = context.members();
        let members: Vec<_> = known
            .peers
            .iter()
            .map(|(id, peer)| member(core, metrics, *id, peer))
            .collect();
        let files = metrics
            .disk()
            .last()
            .parts
            .into_iter()
            .filter(|it| it.1 > 0);
        let ago =
            |it: &SlowRequest| format!("{} s", it.ended.elapsed().unwrap_or_default().as_secs());
        Self {
            name: &core.about().peer.name,
            cluster: format!("{:x}", core.about().cluster),
            version: version::OWN,
            now: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            refreshes,
            problems: problems(core, metrics, alarms, &members),
            figures: [
                ("Revision", count(core.revision())),
                ("Compacted to", count(context.order.compacted())),
                ("Keys", count(metrics.cores().map(|it| it.keys.get()).sum())),
                (
                    "Watchers",
                    count(metrics.cores().map(|it| it.watchers.get()).sum()),
                ),
                ("Term", HumanCount(context.status.term())),
            ],
            members,
            cores: metrics.cores().map(core_row).collect(),
            latencies: [
                ("WAL syncs", latency(metrics, |it| it.wal_syncs)),
                ("Page writes", latency(metrics, |it| it.seals)),
            ],
            limits: limits(core, metrics),
            files: files
                .map(|(part, bytes)| (part, HumanBytes(bytes)))
                .collect(),
            prefixes: prefixes(&activity),
            slowest: activity
                .slowest
                .into_iter()
                .map(|it| (ago(&it), it))
                .collect(),
        }
    }
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100)
        .checked_div(whole)
        .unwrap_or(0)
        .min(100)
}

fn duration(ns: Option<u64>) -> String {
    ns.map_or(NONE.to_owned(), |ns| {
        format!("{:.1?}", Duration::from_nanos(ns))
    })
}

fn problems(
    core: &Core,
    metrics: &Metrics,
    alarms: &[(u64, u8)],
    members: &[Member],
) -> Vec<String> {
    let mut all = Vec::new();
    if core.context().status.leader().is_none() {
        all.push("This member knows no leader.".to_owned());
    }
    if core.context().space.is_full() {
        all.push("This member's disk is full.".to_owned());
    }
    if core.context().index_memory.is_full() {
        all.push("This member's index is at its memory limit.".to_owned());
    }
    if runtime::disk::syncs::are_skipped() {
        all.push("--unsafe-no-fsync is set: a crash of this host can lose data.".to_owned());
    }
    if core.context().alarms.is_standby() {
        all.push("This cluster is a standby, and refuses writes until the cut.".to_owned());
    }
    if let (found @ 1.., left) = metrics.integrity.damaged_pages() {
        all.push(format!(
            "Damaged pages: {found} found since the start, {left} not repaired."
        ));
    }
    if let found @ 1.. = metrics.integrity.damaged_files() {
        all.push(format!("Damaged files: {found} found since the start."));
    }
    if let Some(path) = metrics.integrity.store_set_aside() {
        all.push(format!(
            "This member has healed itself, and set aside its damaged store in {}. Check the disk, \
             and delete that directory.",
            path.display()
        ));
    }
    if let Some(cause) = core.context().fitness.obstacle() {
        all.push(format!("This member has fallen behind because {cause}."));
    }
    for (id, kind) in alarms {
        let id = format!("{id:x}");
        let name = members
            .iter()
            .find(|it| it.id == id)
            .map_or(&id, |it| &it.name);
        all.push(format!("Alarm {} on member {name}.", alarm_name(*kind)));
    }
    let lost = members.iter().filter(|it| !it.is_reached);
    all.extend(lost.map(|it| format!("No connection to member {}.", it.name)));
    all
}

fn member(core: &Core, metrics: &Metrics, id: MemberId, about: &Peer) -> Member {
    let (own, leader) = (core.about().member, core.context().status.leader());
    let link = peer::standing(id, metrics.cores().map(|it| &it.peers));
    let is_web = |url: &&String| url.starts_with("http://") || url.starts_with("https://");
    let url = about.client_urls.iter().find(is_web).filter(|_| id != own);
    Member {
        name: match about.name.as_str() {
            "" => "(not started)".to_owned(),
            name => name.to_owned(),
        },
        id: format!("{id:x}"),
        role: match core.context().members().is_learner(id) {
            true => "learner",
            false if Some(id) == leader => "leader",
            false => "follower",
        },
        page: url.map(|url| format!("{}/stoa/", url.trim_end_matches('/'))),
        peer_urls: about.peer_urls.join(" "),
        is_reached: id == own || link.is_connected,
        round_trip: duration(link.round_trips.mean_ns()),
        lag: match link.lag_entries {
            _ if Some(id) == leader => NONE.to_owned(),
            Some(entries) => HumanCount(entries).to_string(),
            None if leader.is_none_or(|it| it == own) => "unknown".to_owned(),
            None => "see the leader".to_owned(),
        },
    }
}

fn core_row(block: &CoreMetrics) -> CoreRow<'_> {
    let then = block.recent.oldest().unwrap_or_else(|| block.reading());
    let (now, period) = (block.reading(), then.at.elapsed());
    let requests = now.requests.saturating_sub(then.requests);
    CoreRow {
        block,
        cpu_percent: percent(
            now.cpu_ns.saturating_sub(then.cpu_ns),
            period.as_nanos() as u64,
        ),
        rate: HumanCount((requests as f64 / period.as_secs_f64()).round() as u64),
        cache: HumanBytes(block.page_cache_bytes.get() as u64),
    }
}

/// The recent count and mean of a histogram, and bounds for its 99th percentile and maximum.
fn latency(metrics: &Metrics, pick: fn(Reading) -> Snapshot) -> [String; 4] {
    let recent = metrics.cores().filter_map(|core| {
        let then = pick(core.recent.oldest()?);
        Some(pick(core.reading()).combine(&then, u64::saturating_sub))
    });
    let all = recent.reduce(|all, one| all.combine(&one, u64::saturating_add));
    let Some(all) = all.filter(|it| it.count() > 0) else {
        return ["0", NONE, NONE, NONE].map(str::to_owned);
    };
    let bound = |percent| match all.bound_ns(percent) {
        None => format!("> {}", duration(all.bounds.last().copied())),
        bound => format!("≤ {}", duration(bound)),
    };
    [
        HumanCount(all.count()).to_string(),
        duration(all.mean_ns()),
        bound(99),
        bound(100),
    ]
}

fn limits(core: &Core, metrics: &Metrics) -> Vec<Limit> {
    let limit = |name, used, size| Limit {
        name,
        text: match size {
            0 => format!("{}, no limit", HumanBytes(used)),
            _ => format!("{} of {}", HumanBytes(used), HumanBytes(size)),
        },
        percent: percent(used, size),
    };
    let space = &core.context().space;
    let mut all = vec![limit(
        "Quota".to_owned(),
        space.live_bytes(),
        space.quota_bytes(),
    )];
    let (memory, index) = (&core.context().memory, &core.context().index_memory);
    all.push(limit(
        "Index in memory".to_owned(),
        index.bytes(),
        index.limit(),
    ));
    all.push(limit(
        "Memory, with the cache".to_owned(),
        memory.used(),
        memory.limit(),
    ));
    for it in metrics.disk().last().volumes {
        let used = it.size_bytes.saturating_sub(it.free_bytes);
        all.push(limit(format!("Volume ({})", it.name), used, it.size_bytes));
    }
    all
}

fn prefixes(activity: &Summary) -> Vec<Prefix> {
    let most = activity.busiest.first().map_or(0, |it| it.1.requests());
    let rows = activity.busiest.iter().map(|(prefix, load)| Prefix {
        text: printable(prefix),
        reads: HumanCount(load.reads),
        writes: HumanCount(load.writes),
        bytes: HumanBytes(load.bytes),
        percent: percent(load.requests(), most),
    });
    rows.collect()
}
