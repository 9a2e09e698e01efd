//! Reads a shard's index file as one list of keys, by merging its sections.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use super::reader::SectionReader;
use super::{CheckpointError, index_path};
use crate::env::{Disk, OpenMode};
use crate::format::checkpoint::FileImage;
use crate::format::fault::IoContext;
use crate::format::identity::Identity;
use crate::format::manifest::ShardImage;
use crate::ids::ShardId;
use crate::mvcc::packed::Packed;

/// The data is not fully validated until [`IndexReader::next`] has returned `None`.
pub struct IndexReader {
    heap: BinaryHeap<Cursor>,
    key: Vec<u8>,
    versions: Vec<Packed>,
    /// The generation and the page files of the last section that has been read to its end.
    files: (u64, Vec<FileImage>),
}

impl IndexReader {
    pub async fn open(
        disk: &Disk,
        identity: Identity,
        shard: ShardId,
        image: &ShardImage,
    ) -> Result<Self, CheckpointError> {
        let path = index_path(image.file_generation(), shard);
        let file = disk
            .open(&path, OpenMode::READ)
            .await
            .io_context("open", &path)?;
        let mut merged = Self {
            heap: BinaryHeap::new(),
            key: Vec::new(),
            versions: Vec::new(),
            files: (0, Vec::new()),
        };
        for (bytes, section) in image.placed_sections() {
            let mut reader = SectionReader::new(file.clone(), &path, bytes, *section);
            reader.check_head(section.head(identity, shard)).await?;
            match reader.advance().await? {
                true => merged.heap.push(Cursor(Box::new(reader))),
                false => keep_last_files(&mut merged.files, reader),
            }
        }
        Ok(merged)
    }

    /// The next key with its versions, oldest first. Some may be compacted.
    pub async fn next(&mut self) -> Result<Option<(&[u8], &[Packed])>, CheckpointError> {
        let Some(first) = self.heap.peek() else {
            return Ok(None);
        };
        self.key.clone_from(&first.0.key);
        self.versions.clear();
        while let Some(mut least) = self.heap.peek_mut().filter(|it| it.0.key == self.key) {
            // A section has all versions of a key from the first that it has.
            if let Some(from) = least
                .0
                .versions
                .first()
                .filter(|_| !self.versions.is_empty())
            {
                let earlier = self
                    .versions
                    .partition_point(|it| it.revision() < from.revision());
                self.versions.truncate(earlier);
            }
            self.versions.append(&mut least.0.versions);
            if !least.0.advance().await? {
                keep_last_files(&mut self.files, *PeekMut::pop(least).0);
            }
        }
        Ok(Some((&self.key, &self.versions)))
    }

    /// The checkpoint's page files, once all keys have been read.
    pub fn files(&self) -> &[FileImage] {
        assert!(self.heap.is_empty(), "a footer follows the keys");
        &self.files.1
    }
}

fn keep_last_files(last: &mut (u64, Vec<FileImage>), ended: SectionReader) {
    if ended.section.generation >= last.0 {
        *last = (ended.section.generation, ended.footer.files);
    }
}

/// The greatest has the least key, and is the oldest of those that have it.
struct Cursor(Box<SectionReader>);

impl Ord for Cursor {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.0.key, other.0.section.generation).cmp(&(&self.0.key, self.0.section.generation))
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cursor {}
