//! Compares data that the backup has copied with a member's, by HashKV.

use client::Status;
use engine::node::startup::restore::RestoreEnd;
use server::backup::file::SnapshotFile;
use server::backup::records;
use server::fatal::Exit;

use super::hash::{self, Hashed};
use crate::remote::Remote;

/// What a member has at the copy's revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Same,
    Differs,
    Behind,
    /// It has compacted what the hash covers.
    Compacted,
}

pub struct Copied {
    file: SnapshotFile,
    pub saved: RestoreEnd,
    /// The last hash that was computed, and the compaction revision for it.
    hashed: Option<(i64, Hashed)>,
}

impl Copied {
    pub fn read(file: SnapshotFile) -> Result<Self, Exit> {
        let saved = records::read_end(&file)?;
        Ok(Self {
            file,
            saved,
            hashed: None,
        })
    }

    /// See [`hash::of`].
    pub fn hash(&mut self, compacted: i64) -> Result<Hashed, Exit> {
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
        remote: &Remote,
    ) -> Result<Result<Verdict, Exit>, Exit> {
        let is_compacted = self.saved.compacted == revision;
        let ask = async {
            let current = remote.revision().await?;
            if current < revision {
                return Ok(Err(Verdict::Behind));
            }
            if remote.is_compacted(revision).await? {
                return Ok(Err(Verdict::Compacted));
            }
            // Asked for by number, the revision of a compaction has the hash from before that.
            let is_idle = is_compacted && current == revision;
            remote
                .hash(if is_idle { 0 } else { revision })
                .await
                .map(Ok)
        };
        Ok(Ok(match ask.await {
            Ok(Ok(theirs)) if self.hash(theirs.compact_revision)?.hash == theirs.hash => {
                Verdict::Same
            }
            // That hash may cover versions that the copy lacks.
            Ok(Ok(theirs))
                if is_compacted
                    && (theirs.compact_revision, theirs.hash_revision) != (revision, revision) =>
            {
                Verdict::Compacted
            }
            Ok(Ok(_)) => Verdict::Differs,
            Ok(Err(verdict)) => verdict,
            Err(status) if status.code == Status::OUT_OF_RANGE => Verdict::Compacted,
            Err(status) => return Ok(Err(remote.exit(&status))),
        }))
    }
}
