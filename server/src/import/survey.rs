//! Asks the other members about their imports, and for the entries that this one lacks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use client::http1::Response;
use engine::group::types::Members;
use engine::ids::MemberId;
use engine::limits::SHARDS_MAX;
use prost::Message;

use super::etcd_entry::Entries;
use crate::peer::offer::{self, Offer, Position, Stance};
use crate::peer::pages::{CLUSTER_HEADER, SHARDS_HEADER};
use crate::peer::{ask, founders};
use crate::tls::Tls;

/// The answer of a member that runs Stoa.
#[derive(Default)]
pub struct Answer {
    pub url: String,
    pub offer: Option<Offer>,
    /// The cluster ID of its store, or 0 while it has none.
    pub cluster: u64,
    /// Set once that cluster has elected a leader.
    pub elected_shards: Option<u16>,
}

#[derive(Default)]
pub struct Survey {
    pub answers: BTreeMap<MemberId, Answer>,
    /// The URLs that gave none, each with the cause.
    pub silent: Vec<String>,
}

impl Survey {
    pub fn take(members: &Members, own: &Offer, tls: Option<&Tls>) -> Self {
        let others = members.peers.iter().filter(|(id, _)| id.0 != own.member);
        let urls = others.flat_map(|(id, peer)| peer.peer_urls.iter().map(|url| (url, *id)));
        let (urls, mut survey) = (BTreeMap::from_iter(urls), Self::default());
        for (url, page) in ask::all(urls.keys().copied(), offer::PATH, tls) {
            let is_expected = |it: &Offer| (it.cluster, it.member) == (own.cluster, urls[url].0);
            match page.map(|page| read_answer(url, &page)) {
                Ok(Some(answer)) if answer.offer.as_ref().is_none_or(is_expected) => {
                    survey.answers.insert(urls[url], answer);
                }
                Ok(Some(_)) => survey
                    .silent
                    .push(format!("{url}: has another member's data")),
                Ok(None) => survey.silent.push(format!("{url}: not Stoa")),
                Err(error) => survey.silent.push(format!("{url}: {error}")),
            }
        }
        // A member whose disk was replaced has the origin of the others in its cluster.
        let origins = survey
            .answers
            .values()
            .filter_map(|it| Some((it.cluster, it.offer?)));
        let origins = BTreeMap::from_iter(origins.filter(|(cluster, _)| *cluster != 0));
        for answer in survey.answers.values_mut() {
            answer.offer = answer.offer.or(origins.get(&answer.cluster).copied());
        }
        survey
    }

    pub fn offers(&self) -> impl Iterator<Item = Offer> {
        self.answers.values().filter_map(|it| it.offer)
    }

    /// The shard count of a cluster that began with the log up to `last` and has elected a leader.
    pub fn elected_shards(&self, last: Position) -> Option<u16> {
        self.at(last).find_map(|it| it.elected_shards)
    }

    /// The count that `peer::founders` is likely to settle on. Building with it saves a rebuild.
    pub fn shards(&self, own: Offer) -> u16 {
        let all = self.offers().chain([own]);
        let strongest = all.max_by_key(|it| (it.is_shards_fixed, Reverse(it.shards)));
        match own.is_shards_fixed {
            true => own.shards,
            false => self
                .elected_shards(own.last)
                .unwrap_or(strongest.unwrap_or(own).shards),
        }
    }

    /// Fetches the entries after `applied` up to `last`. The error is [`Stance::Stuck`] if no
    /// member has them, and [`Stance::Open`] if one did not answer.
    pub fn fetch(
        &self,
        applied: u64,
        last: Position,
        tls: Option<&Tls>,
    ) -> Result<Entries, Stance> {
        let path = format!("{}/{applied}/{}/{}", offer::PATH, last.term, last.index);
        let mut stance = Stance::Stuck;
        for source in self.at(last) {
            let page = ask::one(&source.url, &path, tls).unwrap_or_default();
            let page = Response::parse(&page).ok().flatten();
            if page.as_ref().is_some_and(|it| it.code == 404) {
                continue;
            }
            match page.and_then(|it| Entries::decode(it.body).ok()?.between(applied, last)) {
                Some(entries) => return Ok(entries),
                None => stance = Stance::Open,
            }
        }
        Err(stance)
    }

    fn at(&self, last: Position) -> impl Iterator<Item = &Answer> {
        self.answers
            .values()
            .filter(move |it| it.offer.is_some_and(|it| it.last == last))
    }
}

/// The page at `path` of a member with this `offer` and `log`.
pub fn answer(path: &str, offer: &Offer, log: &Entries) -> Option<Vec<u8>> {
    if path == offer::PATH {
        return serde_json::to_vec(offer).ok();
    }
    let mut numbers = path.strip_prefix(offer::PATH)?.split('/').skip(1);
    let mut next = || numbers.next()?.parse().ok();
    let (applied, term, index) = (next()?, next()?, next()?);
    let entries = log.between(applied, Position { term, index })?;
    (entries.encoded_len() < ask::BYTES_MAX / 4 * 3).then(|| entries.encode_to_vec())
}

fn read_answer(url: &str, page: &[u8]) -> Option<Answer> {
    let page = Response::parse(page).ok()??;
    page.header(SHARDS_HEADER)?;
    let is_valid = |it: &Offer| (1..=SHARDS_MAX).contains(&it.shards);
    Some(Answer {
        url: url.to_owned(),
        offer: match page.code {
            404 => None,
            _ => Some(serde_json::from_slice(page.body).ok().filter(is_valid)?),
        },
        cluster: u64::from_str_radix(page.header(CLUSTER_HEADER)?, 16).ok()?,
        elected_shards: founders::elected_shards(&page),
    })
}
