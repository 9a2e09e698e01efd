//! Cluster state recovered at startup: the membership, and the level required to read the data.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::env::Disk;
use crate::error::Error;
use crate::format::effects;
use crate::format::manifest::Manifest;
use crate::group::codec;
use crate::group::recovered::GroupLog;
use crate::group::types::{Entry, LogId, Members, Membership, Payload, Peer};
use crate::ids::{GroupId, MemberId};
use crate::node::cluster::install::fetched::Fetched;
use crate::node::cluster::markers;
use crate::node::startup::{BootError, NodeOptions, covered};

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    /// The membership as of the checkpoint, or else the initial one.
    pub first: Arc<Members>,
    /// The membership at the end of group 0's log, `decreed` included.
    pub membership: Membership,
    /// The entry to append to group 0's log, if this start founds or forces a cluster.
    pub decreed: Option<Entry>,
    /// The data directory is new.
    pub is_joining: bool,
    /// It is to copy its data from an existing cluster. A start that was told so has recorded it.
    pub joins_existing: bool,
    /// See [`markers::JUMP`].
    pub is_marked_to_jump: bool,
    /// The members at the time this one joined, if it has not caught up since.
    pub contacts: BTreeMap<MemberId, Peer>,
    /// The level ([`crate::level`]) required to read the data.
    pub level: u16,
    /// What an interrupted copy of a checkpoint has left.
    pub fetched: Option<Fetched>,
}

impl Cluster {
    /// The members as of a checkpoint.
    pub(super) fn kept(manifest: Option<&Manifest>) -> Option<Members> {
        let group = manifest?.groups.first()?;
        codec::read_checkpointed(GroupId(0), &group.membership)
    }

    pub(super) async fn recover(
        disk: &Disk,
        logs: &[GroupLog],
        manifest: Option<&Manifest>,
        options: &NodeOptions,
    ) -> Result<Self, BootError> {
        let is_joining = markers::is_marked(disk, markers::JOINING).await?;
        let joined = match is_joining {
            true => markers::joined(disk).await?,
            false => None,
        };
        let joins_existing = options.joins_existing || joined.is_some();
        let contacts = joined.clone().unwrap_or_default().peers;
        let first = Self::kept(manifest).or(joined);
        let first = Arc::new(first.unwrap_or_else(|| options.first_members()));
        let mut logged = replayed(&logs[0], 0, manifest).filter_map(Entry::members);
        let mut next_newest = || logged.next_back().unwrap_or(&first).clone();
        let (logged, committed) = (next_newest(), next_newest());
        // All founders write the same first entry, each by itself.
        let founds = logs[0].last().is_none() && !(is_joining && joins_existing);
        let decreed = founds.then(|| Entry {
            id: LogId::default(),
            payload: Payload::Members(first.clone()),
        });
        // The members that are given up may have shown revisions that this one lacks. The marker
        // precedes the forced membership, after which nothing tells of them.
        if options.is_reduced
            && (logged.peers.len() > 1 || markers::is_marked(disk, markers::SPLIT).await?)
        {
            markers::mark(disk, markers::JUMP).await?;
        }
        Ok(Self {
            is_marked_to_jump: markers::is_marked(disk, markers::JUMP).await?,
            first,
            membership: Membership::new(committed, logged),
            decreed,
            is_joining,
            joins_existing,
            contacts,
            level: 0,
            fetched: None,
        })
    }

    /// Drops all members but `own`, for `--force-new-cluster`, by an entry at the end of group 0's
    /// `log` in a term above `term_min`.
    pub(super) fn reduce_to(&mut self, own: MemberId, log: &GroupLog, term_min: u64) {
        let before = Members::clone(&self.membership.logged);
        for (id, peer) in before.peers.iter().filter(|(id, _)| **id != own) {
            tracing::warn!(
                member = format!("{id:x}"),
                name = peer.name,
                peer_urls = peer.peer_urls.join(","),
                "--force-new-cluster dropped a member"
            );
        }
        let reduced = Arc::new(before.reduced_to(own));
        let id = LogId {
            term: log.term().max(term_min) + 1,
            index: LogId::len(log.last()),
        };
        let payload = Payload::Members(reduced.clone());
        self.decreed = Some(Entry { id, payload });
        self.membership = Membership::new(reduced.clone(), reduced);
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
                Payload::Batch(batch) => effects::level_of(batch.between()),
                Payload::Members(members) => members.level(),
                Payload::Blank => 0,
            })
        });
        // A downgrade in the log does not make an earlier checkpoint readable.
        let of_checkpoint = manifest.map(|_| self.first.level());
        self.level = levels
            .chain(of_checkpoint)
            .fold(self.membership.logged.level().max(self.level), u16::max);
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
    let covered = covered(manifest, group);
    log.entries.iter().filter(move |it| Some(it.id) > covered)
}
