//! Joining an existing cluster. The new member's ID was generated when it was added, so it fetches
//! the ID from its peers. Runs once, before any core starts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use engine::error::Error;
use engine::group::types::Peer;
use engine::ids::{ClusterId, MemberId};
use serde::Deserialize;

use super::pages::{CLUSTER_HEADER, LEVEL_HEADER, SHARDS_HEADER};
use crate::config::{Config, Url, version};
use crate::fatal::Exit;
use crate::tls::Tls;

/// Overall time to keep trying the peers. `ANSWER_MAX` is the timeout of each socket operation.
const PATIENCE: Duration = Duration::from_secs(10);
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long to retry while no peer lists this member, since the change takes time to propagate.
const UNKNOWN_MAX: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(100);

/// Response size limit, larger than any member list.
const LIST_BYTES_MAX: u64 = 16 << 20;

const HEADERS_MAX: usize = 32;

/// The error for a response without Stoa's headers, such as etcd's.
const NOT_OURS: &str = "it is no member of a cluster of Stoa";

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
}

/// Sets the IDs, shard count and members in `config` from a peer's member list.
///
/// # Errors
/// No peer responds, or the flags do not match the cluster.
pub fn join(config: &mut Config, tls: Option<&Tls>) -> Result<(), Exit> {
    let begun = Instant::now();
    let (own, cluster) = loop {
        let mut why = String::new();
        let clusters = ask(&config.others, tls)?;
        let found = clusters.into_iter().find_map(|cluster| {
            let own = find_own(config, &cluster);
            let own = own.map_err(|error| why = error).ok()?;
            Some((own, cluster))
        });
        match found {
            Some(found) => break found,
            None if begun.elapsed() > UNKNOWN_MAX => return Err(Exit::BadConfig(why)),
            None => std::thread::sleep(RETRY),
        }
    };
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
    config.learners = learners.map(|member| member.id).chain([own]).collect();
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
        (member.id, peer)
    };
    config.others = others.map(peer).collect();
    Ok(())
}

/// Returns the view of every peer that responds, retrying until at least one does.
fn ask(others: &BTreeMap<u64, Peer>, tls: Option<&Tls>) -> Result<Vec<Cluster>, Exit> {
    let urls: Vec<&String> = others.values().flat_map(|peer| &peer.peer_urls).collect();
    let begun = Instant::now();
    loop {
        let mut last = "no other member is named".to_owned();
        let mut found = Vec::new();
        for url in &urls {
            match ask_one(url, tls) {
                Ok(cluster) => found.push(cluster),
                Err(error) => last = format!("{url}: {error}"),
            }
        }
        if !found.is_empty() {
            return Ok(found);
        }
        if begun.elapsed() > PATIENCE {
            return Err(Exit::BadConfig(format!(
                "--initial-cluster-state existing: no member of the cluster says who is in it \
                 ({last}); correct the URLs of the others in --initial-cluster, or start them"
            )));
        }
        std::thread::sleep(RETRY);
    }
}

fn ask_one(url: &str, tls: Option<&Tls>) -> io::Result<Cluster> {
    let parsed = Url::of_member(url).map_err(io::Error::other)?;
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for addr in parsed.addresses() {
        match ask_at(&parsed, addr, tls) {
            Ok(cluster) => return Ok(cluster),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn ask_at(url: &Url, addr: SocketAddr, tls: Option<&Tls>) -> io::Result<Cluster> {
    let stream = TcpStream::connect_timeout(&addr, ANSWER_MAX)?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    stream.set_write_timeout(Some(ANSWER_MAX))?;
    let answer = match (url.is_tls(), tls) {
        (false, _) => exchange(stream, addr)?,
        (true, Some(tls)) => exchange(tls.connect_blocking(stream, url.host())?, addr)?,
        (true, None) => {
            let why = "it is reached by TLS: give --peer-cert-file and --peer-key-file";
            return Err(io::Error::other(why));
        }
    };
    read_answer(&answer).map_err(io::Error::other)
}

fn exchange(mut stream: impl Read + Write, addr: SocketAddr) -> io::Result<Vec<u8>> {
    write!(
        stream,
        "GET /members HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n"
    )?;
    stream.flush()?;
    let mut answer = Vec::new();
    stream.take(LIST_BYTES_MAX).read_to_end(&mut answer)?;
    Ok(answer)
}

/// Parses a peer's HTTP response to `GET /members`.
///
/// # Errors
/// It is malformed, or does not come from a Stoa member.
pub fn read_answer(answer: &[u8]) -> Result<Cluster, String> {
    let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut slots);
    let parsed = head.parse(answer).map_err(|error| error.to_string())?;
    let (httparse::Status::Complete(len), Some(200)) = (parsed, head.code) else {
        return Err("the answer is no list of members".to_owned());
    };
    let field = |name: &str| {
        let mut headers = head.headers.iter();
        let found = headers.find(|header| header.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(found.value).ok()
    };
    let id = field(CLUSTER_HEADER).and_then(|id| u64::from_str_radix(id, 16).ok());
    let number = |name| field(name).and_then(|number| number.parse().ok());
    let (shards, level) = (number(SHARDS_HEADER), number(LEVEL_HEADER));
    let (Some(id), Some(shards), Some(level)) = (id, shards, level) else {
        return Err(NOT_OURS.to_owned());
    };
    let members = serde_json::from_slice(&answer[len..]).map_err(|error| error.to_string())?;
    Ok(Cluster {
        id,
        shards,
        level,
        members,
    })
}

/// Finds this member's ID. As in etcd, the flags must list all members with their URLs.
fn find_own(config: &Config, cluster: &Cluster) -> Result<u64, String> {
    let urls_of = |peer: &Peer| peer.peer_urls.iter().cloned().collect::<BTreeSet<_>>();
    let own = &config.flags.initial_advertise_peer_urls;
    let own: BTreeSet<String> = own.iter().map(|url| url.as_str().to_owned()).collect();
    let named: Vec<BTreeSet<String>> = {
        let others = config.others.values().map(urls_of);
        others.chain([own.clone()]).collect()
    };
    let Some(found) = cluster.members.iter().find(|member| has_urls(&own, member)) else {
        let own: Vec<String> = own.into_iter().collect();
        return Err(format!(
            "no member of the cluster has the peer URLs {}; add it first: etcdctl member add {} \
             --peer-urls={}",
            own.join(","),
            config.flags.name,
            own.join(",")
        ));
    };
    let unnamed = |member: &&Listed| !named.iter().any(|urls| has_urls(urls, member));
    if let Some(member) = cluster.members.iter().find(unnamed) {
        return Err(format!(
            "--initial-cluster does not name member {:x}, which is reached at {}; it has to name \
             all members, as `etcdctl member add` prints them",
            member.id,
            member.peer_urls.join(",")
        ));
    }
    match named.len() == cluster.members.len() {
        true => Ok(found.id),
        false => Err(format!(
            "--initial-cluster names {} members, and the cluster has {}",
            named.len(),
            cluster.members.len()
        )),
    }
}

/// Whether `member` has these URLs, or others that resolve to the same addresses.
fn has_urls(urls: &BTreeSet<String>, member: &Listed) -> bool {
    let listed: BTreeSet<String> = member.peer_urls.iter().cloned().collect();
    listed == *urls || resolved(urls).is_some_and(|own| resolved(&listed) == Some(own))
}

/// Resolves `urls`. `None` if one is invalid or none resolves.
fn resolved(urls: &BTreeSet<String>) -> Option<BTreeSet<SocketAddr>> {
    let parsed = urls.iter().map(|url| Url::of_member(url).ok());
    let all: Option<Vec<Url>> = parsed.collect();
    let addresses: BTreeSet<SocketAddr> = all?.iter().flat_map(Url::addresses).collect();
    (!addresses.is_empty()).then_some(addresses)
}

#[cfg(test)]
mod tests {
    use super::{has_urls, read_answer};

    #[test]
    fn a_list_is_read_and_what_is_none_is_refused() {
        let head = "HTTP/1.1 200 OK\r\nx-etcd-cluster-id: ab\r\nX-Stoa-Shards: 4\r\n\
                    X-Stoa-Level: 7\r\n\r\n";
        let list = r#"[{"id":18446744073709551615,"peerURLs":["http://h:1"],"isLearner":true}]"#;
        let cluster = read_answer(format!("{head}{list}\n").as_bytes()).expect("a list");
        assert_eq!((cluster.id, cluster.shards), (0xab, 4));
        assert_eq!(cluster.members[0].id, u64::MAX);
        assert!(cluster.members[0].is_learner);
        for (answer, why) in [
            ("", "no list"),
            ("HTTP/1.1 404 Not Found\r\n\r\n", "no list"),
            (
                "HTTP/1.1 200 OK\r\n\r\n[]",
                "no member of a cluster of Stoa",
            ),
        ] {
            let error = read_answer(answer.as_bytes()).expect_err("refused");
            assert!(error.contains(why), "{error}");
        }
    }

    /// Pods start before their DNS records exist. A match would give one the ID of another.
    #[test]
    fn two_names_that_do_not_resolve_are_different_members() {
        let member = r#"{"id":1,"peerURLs":["http://a.invalid:2380"]}"#;
        let member = serde_json::from_str(member).expect("a member");
        let matches = |url: &str| has_urls(&[url.to_owned()].into(), &member);
        assert!(matches("http://a.invalid:2380"));
        assert!(!matches("http://b.invalid:2380"));
    }
}
