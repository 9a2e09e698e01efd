//! Compares data that the backup has copied with a member's, by HashKV.

use std::rc::Rc;

use client::Status;
use engine::node::startup::restore::RestoreEnd;
use proto::etcdserverpb::HashKvResponse;
use proto::mvccpb::Event;
use server::snapshot::file::SnapshotFile;
use server::snapshot::records;

use super::error::Error;
use super::hash::{self, Hashed};
use crate::remote::{self, Changes, Remote};

/// What a member has at the copy's revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Same,
    Differs,
    Behind,
    /// It has compacted what the hash covers.
    Compacted,
    /// It cannot read what the hash covers.
    Unreadable,
}

pub struct Copied {
    file: SnapshotFile,
    pub saved: RestoreEnd,
    /// The last hash that was computed, and the compaction revision for it.
    hashed: Option<(i64, Hashed)>,
}

impl Copied {
    pub fn read(file: SnapshotFile) -> Result<Self, Error> {
        file.verify()?;
        let saved = records::read_end(&file)?;
        Ok(Self {
            file,
            saved,
            hashed: None,
        })
    }

    /// See [`hash::of`].
    pub fn hash(&mut self, compacted: i64) -> Result<Hashed, Error> {
        let hashed = match self.hashed {
            Some((known, hashed)) if known == compacted => hashed,
            _ => hash::of(&self.file, compacted)?,
        };
        self.hashed = Some((compacted, hashed));
        Ok(hashed)
    }

    /// `revision` is the copy's last. The outer error is the copy's, the inner the member's.
    pub async fn compare(
        &mut self,
        revision: i64,
        remote: &Rc<Remote>,
    ) -> Result<Result<Verdict, remote::Error>, Error> {
        let (theirs, next) = match ask(remote, revision).await {
            Ok(Ok(hashed)) => hashed,
            Ok(Err(verdict)) => return Ok(Ok(verdict)),
            Err(status) if status.code == Status::DATA_LOSS => return Ok(Ok(Verdict::Unreadable)),
            Err(status) => return Ok(Err(remote.error(&status))),
        };
        let ours = match next.is_empty() {
            true => self.hash(theirs.compact_revision)?,
            false => hash::with_events(&self.file, &next, theirs.compact_revision)?,
        };
        // Releases of etcd that name no revision hash that of a compaction by other rules.
        let is_comparable = theirs.hash_revision > 0 || theirs.compact_revision != revision;
        Ok(Ok(
            match [ours.hash, ours.etcd_hash].contains(&theirs.hash) {
                true => Verdict::Same,
                false if is_comparable => Verdict::Differs,
                false => Verdict::Compacted,
            },
        ))
    }
}

/// A member's hash at `revision`, or else at the next one together with that one's events.
async fn ask(
    remote: &Rc<Remote>,
    revision: i64,
) -> Result<Result<(HashKvResponse, Vec<Event>), Verdict>, Status> {
    if remote.revision().await? < revision {
        return Ok(Err(Verdict::Behind));
    }
    let hashed = async {
        if revision == 1 || !remote.is_compacted(revision - 1).await? {
            return Ok((remote.hash(revision).await?, Vec::new()));
        }
        // Asked for by number, the revision of a compaction has no hash, or that from before it.
        if remote.revision().await? == revision {
            let current = remote.hash(0).await?;
            if remote.revision().await? == revision {
                return Ok((current, Vec::new()));
            }
        }
        let next = Changes::after(remote.clone(), revision)
            .next()
            .await?
            .swap_remove(0);
        Ok::<_, Status>((remote.hash(next.number).await?, next.events))
    };
    let hashed = hashed.await;
    let is_gone = hashed
        .as_ref()
        .is_err_and(|it| it.code == Status::OUT_OF_RANGE);
    match is_gone || remote.is_compacted(revision).await? {
        true => Ok(Err(Verdict::Compacted)),
        false => hashed.map(Ok),
    }
}
