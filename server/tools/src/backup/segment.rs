//! A file of archived changes: a sequence of frames, written by one session and never again.
//!
//! | offset | bytes | frame |
//! |---|---|---|
//! | 0 | 4 | length of the payload |
//! | 4 | 4 | CRC32C of the payload |
//! | 8 | 4 | CRC32C of bytes 0..8 |
//! | 12 | | payload |
//!
//! The first payload is `STOACHNG`, the version (4 bytes), the timeline (4) and the revision that
//! the changes follow (8). Each other one is a [`Batch`] in protobuf. A frame that is cut short, or
//! ends in zeros from a sector's start to the end of the file, is a torn write and is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use bytes::{Buf, Bytes};
use crc32c::crc32c;
use prost::Message;
use proto::mvccpb::Event;
use server::sizing::memory::FileLimit;
use server::whole_file;

use super::directory::{Directory, Entry, Kind};
use super::error::Error;

const MAGIC: &[u8] = b"STOACHNG";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 12;
const SECTOR_BYTES: u64 = 512;

/// Whole revisions, and the state of the cluster just after they were received.
#[derive(Clone, PartialEq, Message)]
pub struct Batch {
    /// Milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The cluster's revision, which is above that of the events while the archive catches up.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The cluster's compaction revision, 0 for none.
    #[prost(int64, tag = "3")]
    pub compacted: i64,
    /// The revision of users and roles, 0 if unknown.
    #[prost(uint64, tag = "4")]
    pub auth_revision: u64,
    /// In the order of revisions and sub-revisions.
    #[prost(message, repeated, tag = "5")]
    pub events: Vec<Event>,
    /// The granted TTLs of new leases and of the events', unless those were gone already.
    #[prost(btree_map = "int64, int64", tag = "6")]
    pub leases: BTreeMap<i64, i64>,
    /// Whether authentication is enabled. etcd 3.4 does not tell, and earlier builds did not ask.
    #[prost(bool, optional, tag = "7")]
    pub auth_enabled: Option<bool>,
    #[prost(message, optional, tag = "8")]
    pub listing: Option<Listing>,
    /// By how much the clock was set since this process made its last batch.
    #[prost(sint64, tag = "9")]
    pub clock_step_ms: i64,
    /// No member could confirm by its hash that it continues the timeline.
    #[prost(bool, tag = "10")]
    pub is_unconfirmed: bool,
}

/// The IDs of the cluster's leases, as their difference from the last listing.
#[derive(Clone, PartialEq, Message)]
pub struct Listing {
    /// `added` has all of them.
    #[prost(bool, tag = "1")]
    pub is_whole: bool,
    #[prost(int64, repeated, tag = "2")]
    pub added: Vec<i64>,
    #[prost(int64, repeated, tag = "3")]
    pub ended: Vec<i64>,
}

impl Listing {
    pub fn apply(&self, leases: &mut BTreeSet<i64>) {
        if self.is_whole {
            leases.clear();
        }
        leases.extend(&self.added);
        for id in &self.ended {
            leases.remove(id);
        }
    }
}

/// Orders batches, whatever the clock did: the file's sequence number, and an offset in it.
pub type Place = (u64, u64);

fn header(entry: &Entry) -> Vec<u8> {
    let (timeline, revision) = (entry.timeline.to_le_bytes(), entry.revision.to_le_bytes());
    [MAGIC, &VERSION.to_le_bytes(), &timeline, &revision].concat()
}

fn write_frame(mut file: &File, payload: &[u8]) -> io::Result<()> {
    let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
    let head = [len.to_le_bytes(), crc32c(payload).to_le_bytes()].concat();
    file.write_all(&[&head, &crc32c(&head).to_le_bytes()[..], payload].concat())
}

/// A segment being written. It must not be used after an error.
pub struct Writer {
    path: PathBuf,
    file: File,
}

impl Writer {
    /// Creates a segment for the changes after `revision`.
    pub fn create(directory: &Directory, timeline: u32, revision: i64) -> Result<Self, Error> {
        let entry = directory.next(Kind::Changes, timeline, revision);
        let path = directory.file(&entry);
        let create = || {
            let file = whole_file::create(&path)?;
            write_frame(&file, &header(&entry))?;
            file.sync_all()?;
            whole_file::sync(&directory.path).map(|()| file)
        };
        let file = create().map_err(|error| {
            let _ = fs::remove_file(&path);
            Error::io(&path, error)
        })?;
        Ok(Self { path, file })
    }

    pub fn append(&self, batch: &Batch) -> Result<(), Error> {
        let append = || {
            if (&self.file).stream_position()? != self.file.metadata()?.len() {
                return Err(io::Error::other("another program has changed the file"));
            }
            let payload = batch.encode_to_vec();
            FileLimit::left_in(&self.path.with_file_name(".")).check(payload.len() as u64)?;
            write_frame(&self.file, &payload)
        };
        append().map_err(|error| Error::io(&self.path, error))
    }

    /// Makes the batches durable. Fails if the file was deleted or replaced meanwhile.
    pub fn sync(&self) -> Result<(), Error> {
        let sync = || match self.path.metadata()?.ino() == self.file.metadata()?.ino() {
            true => self.file.sync_data(),
            false => Err(io::Error::other("the file was replaced")),
        };
        sync().map_err(|error| Error::io(&self.path, error))
    }
}

/// Reads a segment up to where it ended when it was opened.
pub struct Reader<R = BufReader<File>> {
    path: PathBuf,
    file: io::Take<R>,
    sequence: u64,
    offset: u64,
}

impl Reader {
    pub fn open(directory: &Directory, entry: &Entry) -> Result<Self, Error> {
        let (file, len) = directory.open(entry)?;
        let file = BufReader::with_capacity(64 << 10, file).take(len);
        Self::new(directory.file(entry), file, entry)
    }
}

impl<R: BufRead> Reader<R> {
    /// `file` must have as many bytes as its limit.
    pub fn new(path: PathBuf, file: io::Take<R>, entry: &Entry) -> Result<Self, Error> {
        let mut reader = Self {
            path,
            file,
            sequence: entry.sequence,
            offset: 0,
        };
        let Some(found) = reader.frame()?.filter(|found| *found != header(entry)) else {
            return Ok(reader);
        };
        match found.strip_prefix(MAGIC).map(|mut it| it.try_get_u32_le()) {
            Some(Ok(version)) if version > VERSION => Err(Error::NewerFormat {
                path: reader.path,
                version,
            }),
            _ => Err(reader.damaged("the header does not match the file's name")),
        }
    }

    /// Just after the last batch.
    pub fn place(&self) -> Place {
        (self.sequence, self.offset)
    }

    pub fn next_batch(&mut self) -> Result<Option<Batch>, Error> {
        let batch = self.frame()?.map(|it| Batch::decode(Bytes::from(it)));
        let invalid = |_| self.damaged(&format!("invalid batch before offset {}", self.offset));
        batch.transpose().map_err(invalid)
    }

    pub fn damaged(&self, what: &str) -> Error {
        Error::damaged(&self.path, what)
    }

    fn frame(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(head) = self.read(HEAD_BYTES)? else {
            return Ok(None);
        };
        let [len, payload_sum, head_sum] = [0, 4, 8].map(|at| (&head[at..]).get_u32_le());
        if head_sum != crc32c(&head[..8]) {
            return self.check_is_torn(&head).map(|()| None);
        }
        match self.read(len as usize)? {
            Some(payload) if crc32c(&payload) != payload_sum => {
                self.check_is_torn(&payload).map(|()| None)
            }
            payload => Ok(payload),
        }
    }

    /// `None`, now and from then on, if the file has fewer bytes left.
    fn read(&mut self, len: usize) -> Result<Option<Vec<u8>>, Error> {
        if self.file.limit() < len as u64 {
            self.file.set_limit(0);
            return Ok(None);
        }
        let mut bytes = vec![0; len];
        let read = self.file.read_exact(&mut bytes);
        read.map_err(|error| Error::damaged(&self.path, error.to_string()))?;
        self.offset += len as u64;
        Ok(Some(bytes))
    }

    /// Reads to the end, and fails unless a power loss explains the wrong checksum of `last`.
    fn check_is_torn(&mut self, last: &[u8]) -> Result<(), Error> {
        let in_sector = ((self.offset - 1) % SECTOR_BYTES + 1) as usize;
        let mut is_blank = last.iter().rev().take(in_sector).all(|byte| *byte == 0);
        while is_blank {
            let more = self.file.fill_buf();
            let more = more.map_err(|error| Error::damaged(&self.path, error.to_string()))?;
            let len = more.len();
            if len == 0 {
                return Ok(());
            }
            is_blank = more.iter().all(|byte| *byte == 0);
            self.file.consume(len);
        }
        let offset = self.offset - last.len() as u64;
        Err(self.damaged(&format!("checksum mismatch at offset {offset}")))
    }
}
