//! The members in `--initial-cluster` and the IDs that etcd derives from them. Used by flag
//! validation and by boot, which compares the IDs with those on disk.

use std::collections::{BTreeMap, BTreeSet};

use engine::ids::{ClusterId, MemberId};
use sha1::{Digest, Sha1};

use super::urls::{self, Url};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    members: BTreeMap<String, Vec<Url>>,
}

impl InitialCluster {
    /// Parses `name=url,name=url`. A name is repeated for each of its URLs.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        // Extra commas are ignored, as in etcd.
        let parts = text.split(',').map(str::trim);
        for part in parts.filter(|part| !part.is_empty() || text.trim().is_empty()) {
            let Some((name, url)) = part.split_once('=') else {
                return Err(format!("{part:?} is not of the form name=http://host:port"));
            };
            if name.is_empty() {
                return Err(format!(
                    "{part:?} names no member; write name=http://host:port"
                ));
            }
            members
                .entry(name.to_owned())
                .or_default()
                .push(Url::parse(url)?);
        }
        for urls in members.values_mut() {
            urls.sort();
            urls.dedup();
        }
        let mut known = BTreeSet::new();
        match members.values().flatten().find(|url| !known.insert(*url)) {
            Some(twice) => Err(format!(
                "two members have {twice}; each needs URLs of its own"
            )),
            None => Ok(Self { members }),
        }
    }

    pub fn single(name: &str, urls: &[Url]) -> Self {
        Self {
            members: BTreeMap::from([(name.to_owned(), urls.to_vec())]),
        }
    }

    pub fn urls_of(&self, name: &str) -> Option<&[Url]> {
        self.members.get(name).map(Vec::as_slice)
    }

    pub fn members(&self) -> usize {
        self.members.len()
    }

    /// The ID, name and peer URLs of every member except `name`.
    pub fn others(
        &self,
        name: &str,
        token: &str,
    ) -> impl Iterator<Item = (MemberId, &str, &[Url])> {
        let others = self.members.iter().filter(move |(other, _)| *other != name);
        others.map(move |(name, urls)| (member_id(urls, token), name.as_str(), &urls[..]))
    }

    pub fn cluster_id(&self, token: &str) -> ClusterId {
        cluster_id(self.members.values().map(|urls| member_id(urls, token)))
    }
}

impl std::fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let each = self
            .members
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
        f.write_str(&each.collect::<Vec<_>>().join(","))
    }
}

/// etcd's member ID: the first 8 bytes, big-endian, of the SHA-1 of the concatenated sorted peer
/// URLs and the cluster token.
pub fn member_id(peer_urls: &[Url], token: &str) -> MemberId {
    let mut sorted: Vec<&str> = peer_urls.iter().map(Url::as_str).collect();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    sorted.iter().for_each(|url| hash.update(url));
    hash.update(token);
    MemberId(first_eight(hash))
}

/// The ID of a member added at runtime: like `member_id`, with the Unix time in seconds instead of
/// the token.
pub fn added_id(peer_urls: &[String], now_s: u64) -> MemberId {
    let mut sorted: Vec<&String> = peer_urls.iter().collect();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    sorted.iter().for_each(|url| hash.update(url));
    hash.update(now_s.to_string());
    MemberId(first_eight(hash))
}

/// etcd's cluster id: the first 8 bytes of SHA-1 over the sorted member ids, big-endian each.
fn cluster_id(members: impl Iterator<Item = MemberId>) -> ClusterId {
    let mut ids: Vec<u64> = members.map(|id| id.0).collect();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.to_be_bytes());
    }
    ClusterId(first_eight(hash))
}

/// Whether the two lists resolve to the same addresses, or else a URL that does not resolve. May
/// block on DNS.
fn resolve_to_same_addresses<'a>(some: &'a [Url], others: &'a [Url]) -> Result<bool, &'a Url> {
    let resolve = |url: &'a Url| Some(url.addresses()).filter(|it| !it.is_empty()).ok_or(url);
    let is_same = |url: &'a Url, other: &'a Url| {
        let is_file = url.socket().or(other.socket()).is_some();
        if is_file || url == other || (url.is_tls(), url.port()) != (other.is_tls(), other.port()) {
            return Ok(url == other);
        }
        let found = resolve(url)?;
        Ok(resolve(other)?.iter().any(|it| found.contains(it)))
    };
    if some.len() != others.len() {
        return Ok(false);
    }
    for url in some {
        let all: Vec<_> = others.iter().map(|other| is_same(url, other)).collect();
        if !all.contains(&Ok(true)) {
            return all.into_iter().find(Result::is_err).unwrap_or(Ok(false));
        }
    }
    Ok(true)
}

/// The outcome of a check that found no mistake.
#[derive(Debug, PartialEq, Eq)]
pub enum SelfCheck {
    Passed,
    /// The check depends on a host name that does not resolve yet. Holds the error message.
    Unresolved(String),
}

/// Checks that `advertised` equals the URLs listed for `name`, or resolves to the same addresses.
pub fn check_self(cluster: &InitialCluster, name: &str, advertised: &[Url]) -> Result<(), String> {
    match try_check_self(cluster, name, advertised)? {
        SelfCheck::Passed => Ok(()),
        SelfCheck::Unresolved(why) => Err(why),
    }
}

/// Like [`check_self`], but a name that does not resolve is no error.
pub fn try_check_self(
    cluster: &InitialCluster,
    name: &str,
    advertised: &[Url],
) -> Result<SelfCheck, String> {
    let Some(listed) = cluster.urls_of(name) else {
        return Err(format!(
            "--initial-cluster {cluster} does not name this member; add {name}={} to it or set \
             --name",
            urls::join(advertised)
        ));
    };
    let lists = format!(
        "--initial-cluster lists {} for {name}, but --initial-advertise-peer-urls is {}",
        urls::join(listed),
        urls::join(advertised)
    );
    match resolve_to_same_addresses(listed, advertised) {
        Ok(true) => Ok(SelfCheck::Passed),
        Ok(false) => Err(format!(
            "{lists}; make them the same, and give each member a name of its own"
        )),
        Err(url) => Ok(SelfCheck::Unresolved(format!(
            "{lists}, and {} does not resolve; add it to DNS, or make them the same",
            url.host()
        ))),
    }
}

fn first_eight(hash: Sha1) -> u64 {
    let digest: [u8; 20] = hash.finalize().into();
    digest.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

#[cfg(test)]
mod tests;
