//! Writes fetched checkpoint files to the local directory, verifying them as they arrive and
//! rewriting them with this member's identity.

use super::adopt::INCOMING;
use crate::env::Disk;
use crate::format::checkpoint::{
    CHUNK_HEAD_BYTES, ChunkHead, ChunkKind, Footer, INDEX_HEAD_BYTES, IndexHead,
};
use crate::format::fault::Fault;
use crate::format::identity::Identity;
use crate::format::page::{HEAD_BYTES, PageHead, PageLocation};
use crate::format::raw::u32_at;
use crate::format::stream::FileWriter;
use crate::limits::BLOCK_BYTES;

/// Verifies a file's contents and rewrites them for a new owner.
pub(crate) trait Rewriter {
    /// Drains the complete records at the front of `from` and appends their rewritten form to `to`.
    ///
    /// # Errors
    /// The input is corrupt.
    fn sign(&mut self, from: &mut Vec<u8>, to: &mut Vec<u8>) -> Result<(), Fault>;
}

/// A file being received in parts.
pub(crate) struct IncomingFile<S> {
    signer: S,
    /// Bytes not yet consumed by the signer.
    received: Vec<u8>,
    file: FileWriter,
}

impl<S: Rewriter> IncomingFile<S> {
    /// Creates the temporary file that will later be renamed to `path`.
    pub async fn create(disk: &Disk, path: &str, signer: S) -> Result<Self, Fault> {
        Ok(Self {
            signer,
            received: Vec::new(),
            file: FileWriter::create(disk, path.to_owned() + INCOMING).await?,
        })
    }

    /// Like [`IncomingFile::create`], but resumes after `len` bytes kept from an earlier attempt.
    pub async fn go_on(disk: &Disk, path: &str, signer: S, len: u64) -> Result<Self, Fault> {
        // A member that copies a checkpoint is too far behind to commit anything.
        let disk = &disk.with_large_writes();
        if len == 0 {
            return Self::create(disk, path, signer).await;
        }
        Ok(Self {
            signer,
            received: Vec::new(),
            file: FileWriter::go_on(disk, path.to_owned() + INCOMING, len).await?,
        })
    }

    /// Writes once about `buffer_bytes` have come.
    pub async fn push(&mut self, bytes: &[u8], buffer_bytes: usize) -> Result<(), Fault> {
        self.received.extend_from_slice(bytes);
        self.signer.sign(&mut self.received, &mut self.file.out)?;
        self.file.write_out_within(buffer_bytes).await
    }

    /// Fsyncs the complete records received so far and returns the file's length in bytes.
    pub async fn keep(self) -> Result<u64, Fault> {
        self.file.finish().await
    }

    /// Fsyncs the file, which must be complete.
    pub async fn finish(self) -> Result<S, Fault> {
        if !self.received.is_empty() || !self.file.out.len().is_multiple_of(BLOCK_BYTES) {
            return Err(Fault::corrupt(
                self.file.path(),
                0,
                "unexpected end of file",
            ));
        }
        self.file.finish().await?;
        Ok(self.signer)
    }
}

/// Rewrites a section of an index file. Chunk checksums are chained from the header, which contains
/// the owner, so all of them change.
pub(crate) struct IndexRewriter {
    head: IndexHead,
    owner: Identity,
    path: String,
    /// Last checksum of the received chain (`came`) and of the rewritten chain (`written`).
    came: Option<u32>,
    written: u32,
    pub footer: Option<Footer>,
}

impl IndexRewriter {
    /// `head` is the expected header of the received file.
    pub fn new(head: IndexHead, owner: Identity, path: &str) -> Self {
        Self {
            head,
            owner,
            path: path.to_owned(),
            came: None,
            written: 0,
            footer: None,
        }
    }

    /// The whole file's checksum as received and as written.
    pub fn checksums(&self) -> (u32, u32) {
        (self.came.unwrap_or(0), self.written)
    }

    /// Rewrites the first record in `from`. Returns the bytes consumed, or 0 if it is incomplete.
    fn rewrite_next(&mut self, from: &[u8], to: &mut Vec<u8>) -> Result<usize, Fault> {
        let bad = |what: &str| Fault::corrupt(&self.path, 0, what);
        let Some(came) = self.came else {
            if from.len() < INDEX_HEAD_BYTES {
                return Ok(0);
            }
            self.head.check(&self.path, from)?;
            let own = IndexHead {
                identity: self.owner,
                ..self.head
            };
            let own = own.encode();
            to.extend_from_slice(&own);
            self.came = Some(u32_at(from, 60));
            self.written = u32_at(&own, 60);
            return Ok(own.len());
        };
        if self.footer.is_some() {
            if from.iter().any(|byte| *byte != 0) {
                return Err(bad("trailing bytes after the footer"));
            }
            to.extend_from_slice(from);
            return Ok(from.len());
        }
        if from.len() < CHUNK_HEAD_BYTES {
            return Ok(0);
        }
        let head = ChunkHead::read(from).map_err(bad)?;
        let len = CHUNK_HEAD_BYTES + head.payload_len as usize;
        if head.previous != came {
            return Err(bad("missing, duplicate or foreign chunk"));
        }
        let Some(chunk) = from.get(..len) else {
            return Ok(0);
        };
        let checksum = head.check(chunk).map_err(bad)?;
        let payload = &chunk[CHUNK_HEAD_BYTES..];
        if head.kind == ChunkKind::Footer {
            let footer = Footer::decode(payload).ok_or_else(|| bad("invalid footer"))?;
            self.footer = Some(footer);
        }
        let own = ChunkHead {
            previous: self.written,
            ..head
        };
        self.came = Some(checksum);
        self.written = own.encode(payload, to);
        to.extend_from_slice(payload);
        Ok(len)
    }
}

impl Rewriter for IndexRewriter {
    fn sign(&mut self, from: &mut Vec<u8>, to: &mut Vec<u8>) -> Result<(), Fault> {
        let mut taken = 0;
        loop {
            match self.rewrite_next(&from[taken..], to)? {
                0 => break,
                len => taken += len,
            }
        }
        from.drain(..taken);
        Ok(())
    }
}

/// Rewrites a page file.
pub(crate) struct PageRewriter {
    /// Expected identity and position of the next received page.
    pub place: PageLocation,
    pub owner: Identity,
    pub path: String,
}

impl Rewriter for PageRewriter {
    fn sign(&mut self, from: &mut Vec<u8>, to: &mut Vec<u8>) -> Result<(), Fault> {
        let mut taken = 0;
        while from.len() - taken >= HEAD_BYTES {
            let head = PageHead::read(&from[taken..], &self.path, &self.place)?;
            let Some(page) = from.get_mut(taken..taken + head.bytes) else {
                break;
            };
            head.sign(page, &self.path, &self.place, self.owner)?;
            to.extend_from_slice(page);
            taken += head.bytes;
            self.place.block += (head.bytes / BLOCK_BYTES) as u32;
        }
        from.drain(..taken);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
