//! Joining an existing cluster. The new member's ID was generated when it was added, so it fetches
//! the ID from its peers. Runs once, before any core starts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::http1::Response;
use engine::error::Error;
use engine::format::identity::Identity;
use engine::group::types::Peer;
use engine::ids::{ClusterId, MemberId};
use serde::Deserialize;

use super::callers::{Caller, Callers};
use super::pages::{CLUSTER_HEADER, LEVEL_HEADER, PROTOCOL_HEADER, SHARDS_HEADER, STALE_HEADER};
use super::{ask, hello};
use crate::config::{Config, Destination, Url, version};
use crate::fatal::{Exit, UNAVAILABLE_AFTER};
use crate::tls::Tls;

/// How long to retry while no peer lists this member, since the change takes time to propagate.
const UNKNOWN_MAX: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(100);
/// How long a member whose flags name no peer waits for one to call.
const CALL_MAX: Duration = Duration::from_secs(5);
/// Limit on the URLs that are asked, which peers and callers can add to.
const URLS_MAX: usize = 64;

/// The error for a response without Stoa's headers, such as etcd's.
const NOT_OURS: &str = "not a Stoa member";

/// A member as `/members` lists it.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listed {
    id: u64,
    #[serde(default, rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(default)]
    name: String,
    #[serde(default)]
    is_learner: bool,
}

/// One peer's view of the cluster.
#[derive(Debug)]
pub struct Cluster {
    id: u64,
    shards: u16,
    level: u16,
    members: Vec<Listed>,
    /// No leader has confirmed this view.
    is_stale: bool,
}

/// For a member whose flags name no peer: waits for a caller that expects it, and takes that
/// caller's peers for [`join`] to ask. Returns whether one called.
pub fn learn_peers(config: &mut Config, tls: Option<&Arc<Tls>>) -> bool {
    tracing::info!("no data and no peers configured; waiting for a peer to connect");
    take_peers_of_caller(config, tls, CALL_MAX)
}

/// The same without a word in the log, for at most `limit`.
pub fn take_peers_of_caller(config: &mut Config, tls: Option<&Arc<Tls>>, limit: Duration) -> bool {
    let callers = Callers::listen(config, tls);
    let Some(caller) = callers.find(limit, |it| expects(it, config)) else {
        return false;
    };
    config.others = caller.members.peers;
    config.others.remove(&caller.hello.to);
    !config.others.is_empty()
}

/// Whether `caller` meant to call this member's advertised URLs.
pub(super) fn expects(caller: &Caller, config: &Config) -> bool {
    let has_own_urls = |it: &Peer| has_urls(&own_urls(config), &it.peer_urls);
    caller.expected().is_some_and(has_own_urls)
}

/// Sets the IDs, shard count and members in `config` from a peer's member list.
///
/// # Errors
/// No peer responds, or the flags do not match the cluster.
pub fn join(config: &mut Config, tls: Option<&Arc<Tls>>) -> Result<(), Exit> {
    let (own, cluster) = find_cluster(config, tls, false)?;
    if config.initial_cluster.members() != cluster.members.len() {
        tracing::info!(
            configured = config.initial_cluster.members(),
            members = cluster.members.len(),
            "--initial-cluster differs from the cluster's member list, which is used instead"
        );
    }
    let own_level = version::RELEASE.level;
    if cluster.level > own_level {
        let why = Error::outdated(cluster.level, own_level);
        return Err(Exit::OutdatedRelease(why.to_string()));
    }
    let wanted = config.flags.shards.unwrap_or(cluster.shards);
    if wanted != cluster.shards {
        return Err(Exit::BadConfig(format!(
            "--shards is {wanted}, and the cluster has {}; leave the flag out",
            cluster.shards
        )));
    }
    config.flags.shards = Some(cluster.shards);
    (config.member_id, config.cluster_id) = (MemberId(own), ClusterId(cluster.id));
    let learners = cluster.members.iter().filter(|member| member.is_learner);
    config.learners = learners
        .map(|member| member.id)
        .chain([own])
        .map(MemberId)
        .collect();
    let others = cluster
        .members
        .into_iter()
        .filter(|member| member.id != own);
    let peer = |member: Listed| {
        let peer = Peer {
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            level: 0,
        };
        (MemberId(member.id), peer)
    };
    config.others = others.map(peer).collect();
    Ok(())
}

/// Waits until a leader confirms a member list that has this member, which takes no part meanwhile.
/// So the others alone are a quorum. Returns this member's ID and the peer URLs of the others.
///
/// # Errors
/// Why no such list came, or why it is not that of the store with this `identity`.
pub fn find_quorum(
    config: &mut Config,
    tls: Option<&Arc<Tls>>,
    identity: Option<Identity>,
) -> Result<(u64, BTreeMap<u64, Vec<String>>), &'static str> {
    config.etcd_member_id = identity.map(|it| it.member);
    let (own, cluster) = find_cluster(config, tls, true).map_err(|exit| match exit {
        Exit::Unavailable(_) => "the other members have no quorum (start those that are down)",
        _ => "the cluster does not list it",
    })?;
    if identity.is_some_and(|it| (it.cluster.0, it.member.0) != (cluster.id, own)) {
        return Err("its data is of another cluster or member than its peers know");
    }
    let others = cluster.members.into_iter().filter(|it| it.id != own);
    Ok((own, others.map(|it| (it.id, it.peer_urls)).collect()))
}

/// Returns this member's ID and the view that lists it. The flags may name only some members, or
/// ones that lag or are gone, so it also asks those that they list and those that call.
fn find_cluster(
    config: &Config,
    tls: Option<&Arc<Tls>>,
    needs_leader: bool,
) -> Result<(u64, Cluster), Exit> {
    let begun = Instant::now();
    let configured = config.others.values().flat_map(|peer| &peer.peer_urls);
    let mut urls: BTreeSet<String> = configured.cloned().collect();
    let (mut callers, mut logged, mut refused_at) = (None, String::new(), None);
    loop {
        let (mut clusters, mut why) = views(&urls, tls.map(Arc::as_ref));
        let listed = clusters.iter().flat_map(|cluster| &cluster.members);
        let mut learned: Vec<String> = listed.flat_map(|it| it.peer_urls.clone()).collect();
        if clusters.iter().any(|cluster| !cluster.is_stale) {
            clusters.retain(|cluster| !cluster.is_stale);
        }
        let is_late = begun.elapsed() > UNKNOWN_MAX;
        let mut is_refused = !clusters.is_empty();
        for cluster in clusters {
            let own = find_own(config, &cluster);
            // A stale view may list a predecessor that was removed. Waiting for a leader costs
            // nothing, unless the cluster needs this member to elect its first.
            let is_usable = |own: &Listed| {
                !cluster.is_stale || !needs_leader && is_late && own.client_urls.is_empty()
            };
            if let Some(own) = own.filter(|own| is_usable(own)) {
                return Ok((own.id, cluster));
            }
            let doubt = match cluster.is_stale {
                true => Some("the reachable members have no leader".to_owned()),
                false => unresolved(config, &cluster).map(|it| format!("{it} does not resolve")),
            };
            is_refused &= doubt.is_none();
            why = doubt.unwrap_or(why);
        }
        refused_at = is_refused.then(|| refused_at.unwrap_or_else(Instant::now));
        if refused_at.is_some_and(|at| at.elapsed() > UNKNOWN_MAX) {
            return Err(Exit::BadConfig(not_added(config)));
        }
        if begun.elapsed() > UNAVAILABLE_AFTER {
            return Err(Exit::Unavailable(format!(
                "--initial-cluster-state existing: cannot find this member in the cluster ({why}); \
                 check that it was added, that a majority of the members is running, and the URLs \
                 in --initial-cluster"
            )));
        }
        if !is_refused && why != logged {
            tracing::warn!(error = why, "waiting to join the cluster");
            logged = why;
        }
        let callers = callers.get_or_insert_with(|| Callers::listen(config, tls));
        let is_news = |it: &Caller| {
            let from = it.members.peers.get(&it.hello.from);
            let is_known = from.is_none_or(|it| it.peer_urls.iter().all(|it| urls.contains(it)));
            !is_known && expects(it, config)
        };
        if let Some(caller) = callers.find(RETRY, is_news) {
            let peers = caller.members.peers.into_values();
            learned.extend(peers.flat_map(|it| it.peer_urls));
        }
        let own = own_urls(config);
        learned.retain(|url| !own.contains(url) && !urls.contains(url));
        learned.truncate(URLS_MAX.saturating_sub(urls.len()));
        urls.extend(learned);
    }
}

/// Asks all `urls` at once. Returns the views of those that have members, and why others failed.
fn views(urls: &BTreeSet<String>, tls: Option<&Tls>) -> (Vec<Cluster>, String) {
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for (url, answer) in ask::all(urls, "/members", tls) {
        match answer.and_then(|it| read_answer(&it).map_err(io::Error::other)) {
            Ok(cluster) if !cluster.members.is_empty() => found.push(cluster),
            Ok(_) => failures.push(format!("{url}: member has no data yet")),
            Err(error) => failures.push(format!("{url}: {error}")),
        }
    }
    (found, failures.join(", "))
}

/// Parses a peer's HTTP response to `GET /members`.
///
/// # Errors
/// It is malformed, or does not come from a Stoa member that this one can talk to.
pub fn read_answer(answer: &[u8]) -> Result<Cluster, String> {
    let response = Response::parse(answer).map_err(|error| error.to_string())?;
    let response = response.filter(|it| it.code == 200);
    let response = response.ok_or("response is not a member list")?;
    let field = |name| response.header(name);
    let id = field(CLUSTER_HEADER).and_then(|id| u64::from_str_radix(id, 16).ok());
    let number = |name| field(name).and_then(|number| number.parse().ok());
    let (shards, level) = (number(SHARDS_HEADER), number(LEVEL_HEADER));
    let version = number(PROTOCOL_HEADER);
    let (Some(id), Some(shards), Some(level), Some(version)) = (id, shards, level, version) else {
        return Err(NOT_OURS.to_owned());
    };
    if version < hello::OLDEST {
        return Err(hello::too_old(version));
    }
    let members = serde_json::from_slice(response.body).map_err(|error| error.to_string())?;
    Ok(Cluster {
        id,
        shards,
        level,
        members,
        is_stale: field(STALE_HEADER).is_some(),
    })
}

fn own_urls(config: &Config) -> BTreeSet<String> {
    let own = config.flags.initial_advertise_peer_urls.iter();
    own.map(|url| url.as_str().to_owned()).collect()
}

/// The member with this one's ID or advertised URLs. Equal URLs need no DNS, so they come first.
fn find_own<'a>(config: &Config, cluster: &'a Cluster) -> Option<&'a Listed> {
    let (own, members) = (own_urls(config), || cluster.members.iter());
    let known = members().find(|it| config.etcd_member_id == Some(MemberId(it.id)));
    let exact = members().find(|it| it.peer_urls.iter().cloned().collect::<BTreeSet<_>>() == own);
    known
        .or(exact)
        .or_else(|| members().find(|it| has_urls(&own, &it.peer_urls)))
}

/// A URL that does not resolve, and so may hide that a member of `cluster` is this one.
fn unresolved(config: &Config, cluster: &Cluster) -> Option<String> {
    let is_other = |url: &String| config.others.values().any(|it| it.peer_urls.contains(url));
    let listed = cluster.members.iter().flat_map(|it| it.peer_urls.clone());
    let mut urls: Vec<String> = listed.filter(|url| !is_other(url)).collect();
    if !urls.is_empty() {
        urls.extend(own_urls(config));
    }
    let is_unknown = |url: &String| Url::parse(url).is_ok_and(|it| it.destinations().is_empty());
    urls.into_iter().find(is_unknown)
}

fn not_added(config: &Config) -> String {
    let own = Vec::from_iter(own_urls(config)).join(",");
    format!(
        "no member of the cluster has the peer URLs {own}; add it first: etcdctl member add {} \
         --peer-urls={own}",
        config.flags.name
    )
}

/// Whether `listed` are these URLs, or others that resolve to the same addresses.
fn has_urls(urls: &BTreeSet<String>, listed: &[String]) -> bool {
    let listed: BTreeSet<String> = listed.iter().cloned().collect();
    listed == *urls || resolved(urls).is_some_and(|own| resolved(&listed) == Some(own))
}

/// Resolves `urls`. `None` if one is invalid or none resolves.
fn resolved(urls: &BTreeSet<String>) -> Option<BTreeSet<Destination>> {
    let parsed = urls.iter().map(|url| Url::parse(url).ok());
    let all: Option<Vec<Url>> = parsed.collect();
    let addresses: BTreeSet<Destination> = all?.iter().flat_map(Url::destinations).collect();
    (!addresses.is_empty()).then_some(addresses)
}

#[cfg(test)]
mod tests {
    use super::{has_urls, read_answer};

    #[test]
    fn member_list_is_parsed_or_rejected() {
        let head = "HTTP/1.1 200 OK\r\nx-etcd-cluster-id: ab\r\nX-Stoa-Shards: 4\r\n\
                    X-Stoa-Level: 8\r\nX-Stoa-Protocol: 7\r\n\r\n";
        let list = r#"[{"id":18446744073709551615,"peerURLs":["http://h:1"],"isLearner":true}]"#;
        let cluster = read_answer(format!("{head}{list}\n").as_bytes()).expect("a list");
        assert_eq!((cluster.id, cluster.shards), (0xab, 4));
        assert_eq!(cluster.members[0].id, u64::MAX);
        assert!(cluster.members[0].is_learner);
        for (answer, why) in [
            ("", "not a member list"),
            (&head.replace("Protocol: 7", "Protocol: 6"), "protocol 6"),
            ("HTTP/1.1 404 Not Found\r\n\r\n", "not a member list"),
            ("HTTP/1.1 200 OK\r\n\r\n[]", "not a Stoa member"),
        ] {
            let error = read_answer(answer.as_bytes()).expect_err("refused");
            assert!(error.contains(why), "{error}");
        }
    }

    /// Pods start before their DNS records exist. A match would give one the ID of another.
    #[test]
    fn distinct_unresolvable_names_do_not_match() {
        let member = ["http://a.invalid:2380".to_owned()];
        let matches = |url: &str| has_urls(&[url.to_owned()].into(), &member);
        assert!(matches("http://a.invalid:2380"));
        assert!(!matches("http://b.invalid:2380"));
    }
}
