//! A queue on disk of the revisions that the standby lacks, since etcd may compact them meanwhile.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use rustix::fs::{FallocateFlags, fallocate};
use server::sizing::memory::FileLimit;

use crate::remote::Revision;

/// How much is taken out at once, unless the last revision alone is larger.
const BATCH_BYTES: u64 = 1 << 20;

/// A record is a revision's number, a length, and its events as a watch response.
const HEADER_BYTES: u64 = 16;

pub struct Backlog {
    /// It has no name, so that no copy of the data outlives the process.
    file: File,
    limit: FileLimit,
    read: Cell<u64>,
    written: Cell<u64>,
}

impl Backlog {
    pub fn new(dir: &Path) -> io::Result<Self> {
        let (file, read, written) = (tempfile::tempfile_in(dir)?, Cell::new(0), Cell::new(0));
        Ok(Self {
            file,
            limit: FileLimit::at(dir),
            read,
            written,
        })
    }

    pub fn push(&self, revisions: Vec<Revision>) -> io::Result<()> {
        let (mut out, mut message) = (Vec::new(), WatchResponse::default());
        for revision in revisions {
            message.events = revision.events;
            out.extend(revision.number.to_le_bytes());
            out.extend((message.encoded_len() as u64).to_le_bytes());
            message.encode(&mut out)?;
        }
        self.limit
            .check(self.written.get() - self.read.get() + out.len() as u64)?;
        self.file.write_all_at(&out, self.written.get())?;
        self.written.update(|at| at + out.len() as u64);
        Ok(())
    }

    /// Takes out the oldest revisions, if any, and returns them with their size.
    pub fn pop(&self) -> io::Result<(Vec<Revision>, u64)> {
        let (mut revisions, from) = (Vec::new(), self.read.get());
        let mut at = from;
        while at < self.written.get().min(from + BATCH_BYTES) {
            let mut header = [[0; 8]; 2];
            self.file.read_exact_at(header.as_flattened_mut(), at)?;
            let (number, len) = (i64::from_le_bytes(header[0]), u64::from_le_bytes(header[1]));
            let mut message = vec![0; len as usize];
            self.file.read_exact_at(&mut message, at + HEADER_BYTES)?;
            at += HEADER_BYTES + len;
            let events = WatchResponse::decode(Bytes::from(message))?.events;
            revisions.push(Revision { number, events });
        }
        assert!(at <= self.written.get(), "records are whole");
        if at > BATCH_BYTES {
            // Not every file system can give the space back.
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _ = fallocate(&self.file, punch, 0, at);
        }
        self.read.set(at);
        if at == self.written.get() {
            self.read.set(0);
            self.written.set(0);
        }
        Ok((revisions, at - from))
    }
}
