//! Leader and peer metrics match etcd's on every member.

use std::collections::{BTreeMap, BTreeSet};

use testkit::client::{pb, run};
use testkit::limit::Deadline;
use testkit::page::page;
use testkit::target::{Kind, Target};
use testkit::wait;

use super::{answered, connect, put};

/// The labelled per-peer metrics.
const NAMES: [&str; 7] = [
    "etcd_network_known_peers",
    "etcd_network_active_peers",
    "etcd_network_disconnected_peers_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_network_peer_round_trip_time_seconds_count",
];

/// Entries that each shard's log retains for sending.
const KEPT: &str = "stoa_log_kept_entries";

/// The samples of one scrape.
pub(super) struct Samples(Vec<(String, BTreeMap<String, String>, f64)>);

impl Samples {
    pub fn of(target: &Target) -> Self {
        let (status, text) = page(target.addr(), "/metrics").unwrap();
        assert_eq!(status, 200);
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let sample = |line: &str| {
            let (name, value) = line.rsplit_once(' ').unwrap();
            let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
            let labels = labels.trim_end_matches('}').split(',');
            let labels = labels.filter_map(|label| label.split_once('='));
            let labels = labels.map(|(name, text)| (name.to_owned(), text.replace('"', "")));
            (name.to_owned(), labels.collect(), value.parse().unwrap())
        };
        Self(lines.map(sample).collect())
    }

    /// Sums the samples of `name`, optionally only those with the given label value.
    pub fn sum(&self, name: &str, label: Option<(&str, &str)>) -> f64 {
        let has = |labels: &BTreeMap<String, String>| {
            label.is_none_or(|(label, text)| labels.get(label).is_some_and(|is| is == text))
        };
        let found = self
            .0
            .iter()
            .filter(|(is, labels, _)| is == name && has(labels));
        found.map(|(.., value)| value).sum()
    }

    /// The metrics of [`NAMES`] that are present, with their label names.
    fn names(&self) -> BTreeSet<(String, Vec<String>)> {
        let of_peers = self
            .0
            .iter()
            .filter(|(name, ..)| NAMES.contains(&name.as_str()));
        let named = |(name, labels, _): &(String, BTreeMap<String, String>, f64)| {
            (name.clone(), labels.keys().cloned().collect())
        };
        of_peers.map(named).collect()
    }
}

/// Scrapes until `is_so` holds; etcd updates some metrics only periodically.
async fn until(target: &Target, what: &str, is_so: impl Fn(&Samples) -> bool) -> Samples {
    until_one(what, async || target, is_so).await
}

/// As [`until`], on the current leader, which may change at any time on a busy machine.
async fn until_leader(targets: &[Target], what: &str, is_so: impl Fn(&Samples) -> bool) -> Samples {
    let leader = async || &targets[Target::leader(targets).await];
    until_one(what, leader, is_so).await
}

async fn until_one<'a>(
    what: &str,
    target: impl AsyncFn() -> &'a Target,
    is_so: impl Fn(&Samples) -> bool,
) -> Samples {
    wait::until_async(async || {
        let samples = Samples::of(target().await);
        wait::check(is_so(&samples), format!("never {what}: {:?}", samples.0)).map(|()| samples)
    })
    .await
}

/// The index of the member whose metrics report it as leader.
fn leads(targets: &[Target]) -> Option<usize> {
    let says_so = |target| Samples::of(target).sum("etcd_server_is_leader", None) == 1.0;
    targets.iter().position(says_so)
}

async fn ids(targets: &[Target]) -> Vec<String> {
    let mut ids = Vec::new();
    for target in targets {
        let client = connect(target).await;
        let status = client.status(&pb::StatusRequest {}).await.unwrap();
        ids.push(format!("{:x}", status.header.unwrap().member_id));
    }
    ids
}

/// Checks the metrics of a cluster with all members running.
async fn check_all(targets: &[Target], ids: &[String]) {
    for (at, target) in targets.iter().enumerate() {
        let others = (0..targets.len()).filter(|other| *other != at);
        let is_connected = |samples: &Samples, other: usize, leads: usize| {
            let of = |name, label| samples.sum(name, Some((label, ids[other].as_str())));
            // Followers do not send to each other.
            let is_busy = [at, other].contains(&leads);
            of("etcd_network_active_peers", "Remote") == 1.0
                && of("etcd_network_peer_round_trip_time_seconds_count", "To") > 0.0
                && (!is_busy || of("etcd_network_peer_sent_bytes_total", "To") > 0.0)
                && (!is_busy || of("etcd_network_peer_received_bytes_total", "From") > 0.0)
        };
        let samples = until(target, "at rest and connected", |samples| {
            let Some(leads) = leads(targets) else {
                return false;
            };
            others
                .clone()
                .all(|other| is_connected(samples, other, leads))
                && samples.sum("etcd_server_proposals_pending", None) == 0.0
                && samples.sum("etcd_server_has_leader", None) == 1.0
                && samples.sum("etcd_server_is_leader", None) == f64::from(at == leads)
        });
        let samples = samples.await;
        assert_eq!(samples.sum("etcd_network_known_peers", None), 3.0);
        assert!(samples.sum("etcd_server_leader_changes_seen_total", None) >= 1.0);
    }
}

/// Transfers leadership, waits until all members have seen it and returns the new leader's index.
async fn move_leader(targets: &[Target]) -> usize {
    let name = "etcd_server_leader_changes_seen_total";
    let seen = |target: &Target| Samples::of(target).sum(name, None);
    let before: Vec<f64> = targets.iter().map(seen).collect();
    Target::move_leader(targets).await.unwrap();
    for (target, before) in targets.iter().zip(before) {
        until(target, "led by another", |it| it.sum(name, None) > before).await;
    }
    Target::leader(targets).await
}

#[test]
#[ignore = "tests/run release"]
fn peer_metrics_match_etcd() {
    let mut names = Vec::new();
    for kind in super::COMPARED {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let ids = ids(&targets).await;
            for target in &targets {
                put(&connect(target).await, "k", "v").await;
            }
            check_all(&targets, &ids).await;
            let leads = Target::leader(&targets).await;
            // All members reach the leader's committed and applied counts.
            for name in ["committed", "applied"] {
                let name = format!("etcd_server_proposals_{name}_total");
                let most = Samples::of(&targets[leads]).sum(&name, None);
                assert!(most >= 3.0, "{name} {most}");
                for target in &targets {
                    until(target, &name, |it| it.sum(&name, None) >= most).await;
                }
            }
            let leads = move_leader(&targets).await;
            // Both survivors report the dead peer, and the leader keeps sending to it.
            let gone = (leads + 1) % 3;
            targets[gone].kill();
            for at in [leads, (leads + 2) % 3] {
                let is_missed = |samples: &Samples| {
                    let of = |name| samples.sum(name, Some(("Remote", &ids[gone])));
                    of("etcd_network_active_peers") == 0.0
                        && of("etcd_network_disconnected_peers_total") >= 1.0
                };
                until(&targets[at], "missed", is_missed).await;
            }
            let fails = |samples: &Samples| {
                let to = Some(("To", ids[gone].as_str()));
                samples.sum("etcd_network_peer_sent_failures_total", to) > 0.0
            };
            let samples = until_leader(&targets, "failed to send", fails).await;
            names.push(samples.names());
            if kind != Kind::Etcd {
                lags(&mut targets, &ids, gone).await;
            }
        });
    }
    assert!(names.windows(2).all(|two| two[0] == two[1]), "{names:#?}");
}

/// Checks Stoa's own metrics for per-log lag and retention. A leader reports lag only for members
/// it has heard from, so if leadership changed after the member died, this restarts and kills it
/// again.
async fn lags(targets: &mut [Target], ids: &[String], gone: usize) {
    // `None` unless there is a sample for every shard.
    let lag = |samples: &Samples, of: usize| {
        let shards = samples.0.iter().filter(|(name, ..)| name == KEPT).count();
        let is_to = |(name, labels, _): &&(String, BTreeMap<String, String>, f64)| {
            name == "stoa_peer_lag_entries" && labels.get("To") == Some(&ids[of])
        };
        let lags: Vec<f64> = samples.0.iter().filter(is_to).map(|lag| lag.2).collect();
        (lags.len() == shards).then(|| lags.iter().sum::<f64>())
    };
    let deadline = Deadline::start();
    loop {
        deadline.check();
        for n in 0..20 {
            put(
                &connect(&targets[(gone + 1) % 3]).await,
                format!("k{n}"),
                "v",
            )
            .await;
        }
        let is_told = |samples: &Samples| {
            let others = (0..3).filter(|at| *at != gone);
            let lags = others.filter_map(|at| lag(samples, at)).sum::<f64>();
            lags == 0.0 && lag(samples, gone).is_none_or(|entries| entries >= 20.0)
        };
        let samples = until_leader(targets, "behind", is_told).await;
        if let Some(entries) = lag(&samples, gone) {
            assert!(samples.sum(KEPT, None) >= entries);
            assert!(samples.sum("stoa_log_committed_entries", None) >= 20.0);
            assert_eq!(
                samples.sum("stoa_log_kept_limit_bytes", None),
                f64::from(64 << 20)
            );
            return;
        }
        targets[gone].restart().unwrap();
        let is_heard = |samples: &Samples| lag(samples, gone) == Some(0.0);
        until_leader(targets, "heard", is_heard).await;
        targets[gone].kill();
    }
}

#[test]
#[ignore = "tests/run system"]
fn members_with_different_timers_warn_and_fail_over() {
    let mut targets = Target::prepare_cluster(&Kind::Stoa(2), 3).unwrap();
    for (target, timeout) in targets.iter_mut().zip(["1000", "1500", "3000"]) {
        target.set_extra(&["--election-timeout", timeout]);
    }
    Target::restart_all(&mut targets).unwrap();
    run(async {
        // The shortest TTL depends on the timers, so it must not be worked out on each member.
        let client = connect(&targets[0]).await;
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 1 };
        let lease = answered(async || client.lease_grant(&grant).await).await;
        let gone = Target::leader(&targets).await;
        let epoch = Samples::of(&targets[gone]).sum("stoa_epoch", None);
        targets.remove(gone).kill();
        let has_failed_over = |it: &Samples| {
            it.sum("stoa_fail_over_milliseconds", None) > 0.0
                && it.sum("stoa_epoch", None) > epoch
                && it.sum("stoa_unsettled_revisions", None) == 0.0
        };
        until_leader(&targets, "failed over", has_failed_over).await;
        for target in &targets {
            assert!(
                target
                    .process()
                    .log_text()
                    .contains("peer uses different Raft timing")
            );
            let client = connect(target).await;
            let request = pb::LeaseTimeToLiveRequest {
                id: lease.id,
                keys: false,
            };
            let left = answered(async || client.lease_time_to_live(&request).await).await;
            assert!(left.ttl == -1 || left.granted_ttl == lease.ttl, "{left:?}");
        }
    });
}
