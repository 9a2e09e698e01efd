//! Cluster state recovered at startup: the membership, the last vote, and the level required to
//! read the data.

use std::collections::BTreeMap;
use std::iter::once;

use crate::env::Disk;
use crate::error::Error;
use crate::format::checkpoint::Manifest;
use crate::format::effects;
use crate::group::codec::{self, position};
use crate::group::recovered::GroupLog;
use crate::group::types::{Entry, Members, Payload, Peer};
use crate::level;
use crate::node::startup::{BootError, NodeOptions, markers};

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    /// The newest membership, less the removals that are not known to be committed.
    pub members: Members,
    /// The membership as of the checkpoint.
    pub committed: Members,
    /// The latest term in the logs.
    pub term: u64,
    /// This node's vote in `term`.
    pub vote: Option<u64>,
    /// The data directory is new.
    pub is_joining: bool,
    /// The members at the time this one joined, if it has not caught up since.
    pub contacts: BTreeMap<u64, Peer>,
    /// The level ([`crate::level`]) required to read the data.
    pub level: u16,
}

impl Cluster {
    /// The members as of a checkpoint.
    pub(super) fn kept(manifest: Option<&Manifest>) -> Option<Members> {
        let group = manifest?.groups.first()?;
        codec::read_members(group.membership.clone().into())
    }

    pub(super) async fn recover<D: Disk>(
        disk: &D,
        logs: &[GroupLog],
        manifest: Option<&Manifest>,
        options: &NodeOptions,
    ) -> Result<Self, BootError> {
        let is_joining = markers::is_marked(disk, markers::JOINING).await?;
        let joined = match is_joining {
            true => markers::joined(disk).await?,
            false => None,
        };
        let contacts = joined.clone().unwrap_or_default().peers;
        // All groups share one term and vote because one node leads them all.
        let last = logs.iter().max_by_key(|log| log.term());
        let term = last.map_or(0, GroupLog::term);
        let vote = last.and_then(|log| log.vote);
        let vote = vote.filter(|vote| vote.term == term && vote.member != 0);
        let logged = logs[0].entries.iter().rev().filter_map(members_in);
        let kept = Self::kept(manifest);
        let newer = |a: Members, b: Members| if b.version > a.version { b } else { a };
        let committed = kept
            .clone()
            .or(joined)
            .unwrap_or_else(|| options.first_members());
        let members = logged.take(1).cloned().chain(kept).reduce(newer);
        let members = members.unwrap_or_else(|| committed.clone());
        let replayed = replayed(&logs[0], 0, manifest).filter_map(members_in);
        let members = without_doubtful_removals(members, once(&committed).chain(replayed));
        Ok(Self {
            members: members.with_peers(&contacts),
            committed,
            term,
            vote: vote.map(|vote| vote.member),
            is_joining,
            contacts,
            level: 0,
        })
    }

    /// Drops all members but `own`, for `--force-new-cluster`.
    pub(super) fn reduce_to(&mut self, own: u64) {
        for (id, peer) in self.members.peers.iter().filter(|(id, _)| **id != own) {
            tracing::warn!(
                member = format!("{id:x}"),
                name = peer.name,
                peer_urls = peer.peer_urls.join(","),
                "--force-new-cluster dropped a member"
            );
        }
        self.members = std::mem::take(&mut self.members).reduced_to(own);
    }

    /// Computes the level required to read the membership and the entries to replay.
    ///
    /// # Errors
    /// The data needs a newer release.
    pub(super) fn check_level(
        &mut self,
        logs: &[GroupLog],
        manifest: Option<&Manifest>,
        options: &NodeOptions,
    ) -> Result<(), BootError> {
        let levels = logs.iter().enumerate().flat_map(|(group, log)| {
            replayed(log, group, manifest).map(|entry| match &entry.payload {
                Payload::Batch(batch) => effects::level_of(batch),
                Payload::Members(members) => members.level(),
                Payload::Blank => 0,
            })
        });
        // A downgrade in the log does not make an earlier checkpoint readable.
        let of_checkpoint = manifest.map(|_| self.committed.level());
        self.level = levels
            .chain(of_checkpoint)
            .fold(self.members.level(), u16::max);
        let (needed, has) = (self.level, options.level());
        match needed > has {
            true => Err(BootError::Outdated(Error::outdated(needed, has))),
            false => Ok(()),
        }
    }
}

/// The entries in the `log` of `group` that the checkpoint does not cover.
fn replayed<'a>(
    log: &'a GroupLog,
    group: usize,
    manifest: Option<&Manifest>,
) -> impl DoubleEndedIterator<Item = &'a Entry> + use<'a> {
    let covered = manifest.and_then(|manifest| manifest.groups.get(group));
    let covered = covered.and_then(|group| group.last.as_ref()).map(position);
    log.entries.iter().filter(move |it| Some(it.id) > covered)
}

/// Undoes the removals in `newest` that may never commit. `history` has the memberships that led to
/// it, oldest first. The voters change only after all before has committed, so those of an older
/// version do not matter.
fn without_doubtful_removals<'a>(
    newest: Members,
    history: impl DoubleEndedIterator<Item = &'a Members>,
) -> Members {
    let version = newest.version;
    let earlier = history.rev().filter(|it| it.version == version);
    earlier.fold(newest, Members::without_removals_since)
}

fn members_in(entry: &Entry) -> Option<&Members> {
    match &entry.payload {
        Payload::Members(members) => Some(members),
        Payload::Batch(_) | Payload::Blank => None,
    }
}

impl NodeOptions {
    /// The level of this release.
    pub fn level(&self) -> u16 {
        self.peer.level.max(level::FIRST)
    }

    pub(super) fn first_members(&self) -> Members {
        let mut peers = self.others.clone();
        // Every member must write the same initial entry, so each publishes its level and client
        // URLs later.
        let own = Peer {
            client_urls: Vec::new(),
            level: match peers.is_empty() {
                true => self.level(),
                false => 0,
            },
            ..self.peer.clone()
        };
        peers.insert(self.identity.member.0, own);
        Members::first(peers, &self.learners)
    }
}
