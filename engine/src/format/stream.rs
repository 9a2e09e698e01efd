//! A buffered sequential writer for the files of a checkpoint.

use super::fault::{Fault, IoContext};
use crate::env::{DirectBuf, Disk, DiskFile, OpenMode};
use crate::limits::{BLOCK_BYTES, WRITE_BYTES};

/// Appends to a file in large writes. The file is incomplete until [`FileWriter::finish`] returns.
pub struct FileWriter {
    file: DiskFile,
    path: String,
    offset: u64,
    /// Buffered bytes. The caller appends to this.
    pub out: Vec<u8>,
}

impl FileWriter {
    /// Creates the file. Fails if it exists.
    pub async fn create(disk: &Disk, path: String) -> Result<Self, Fault> {
        let file = disk.open(&path, OpenMode::CREATE).await;
        Ok(Self {
            file: file.io_context("create", &path)?,
            path,
            offset: 0,
            out: Vec::new(),
        })
    }

    /// Opens an existing file to append at offset `len`, which must be block-aligned.
    pub async fn go_on(disk: &Disk, path: String, len: u64) -> Result<Self, Fault> {
        let file = disk.open(&path, OpenMode::WRITE).await;
        Ok(Self {
            file: file.io_context("open", &path)?,
            path,
            offset: len,
            out: Vec::new(),
        })
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// Writes the buffer in chunks of [`WRITE_BYTES`] and keeps the remainder buffered.
    pub async fn write_out(&mut self) -> Result<(), Fault> {
        self.write_out_within(WRITE_BYTES).await
    }

    /// The same in smaller chunks, if no more than `bytes` may stay buffered.
    pub async fn write_out_within(&mut self, bytes: usize) -> Result<(), Fault> {
        let chunk = bytes.clamp(1, WRITE_BYTES).next_multiple_of(BLOCK_BYTES);
        let whole = self.out.len() / chunk * chunk;
        self.write(whole).await
    }

    /// Writes the remainder, zero-padded to a block boundary, and syncs the file but not its
    /// directory. Returns the file length in bytes.
    pub async fn finish(mut self) -> Result<u64, Fault> {
        let whole = self.out.len().next_multiple_of(BLOCK_BYTES);
        self.out.resize(whole, 0);
        self.write(whole).await?;
        self.file.sync().await.io_context("sync", &self.path)?;
        Ok(self.offset)
    }

    async fn write(&mut self, len: usize) -> Result<(), Fault> {
        for piece in self.out[..len].chunks(WRITE_BYTES) {
            let mut buf = DirectBuf::zeroed(piece.len());
            buf.as_mut().copy_from_slice(piece);
            let written = self.file.write(self.offset, buf).await;
            written.io_context("write", &self.path)?;
            self.offset += piece.len() as u64;
        }
        self.out.drain(..len);
        Ok(())
    }
}
