//! Reads etcd's WAL for `import`. It provides the membership, which some releases record
//! incorrectly in the database, and the entries that this database or another member's may lack.
//!
//! The WAL is a sequence of files `<number>-<first index>.wal`, 16 hexadecimal digits each. A
//! record is an 8-byte little-endian header (low 56 bits: length; next 3 bits: padding length), a
//! protobuf message ([`Record`]) and padding. Zeros follow the last record. Each CRC-32C covers
//! only the record's data and continues from the previous record's.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use prost::Message;
use prost::encoding::{decode_key, decode_varint};

use super::etcd_entry::{Entries, Entry, Request};
use crate::peer::ask;
use crate::peer::offer::Position;

/// Record types.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// How much of the applied entries is kept for members that are behind.
const RECENT_BYTES: usize = ask::BYTES_MAX / 2;

/// The most that comes before the data of a [`Record`].
const RECORD_HEAD_BYTES: usize = 14;

/// `walpb.Record`.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// `etcdserverpb.Metadata`.
#[derive(Clone, Copy, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

/// `raftpb.ConfChange`.
#[derive(Clone, PartialEq, Message)]
struct MemberChange {
    /// 0 adds or promotes, 1 removes, 2 updates, 3 adds a learner.
    #[prost(uint64, tag = "2")]
    kind: u64,
    #[prost(uint64, tag = "3")]
    member: u64,
    /// The member as JSON.
    #[prost(bytes = "vec", tag = "4")]
    about: Vec<u8>,
}

/// `walpb.Snapshot`: the last entry covered by a snapshot.
#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    /// Since 3.5.
    #[prost(message, optional, tag = "3")]
    voting: Option<Voting>,
}

/// `raftpb.ConfState`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Voting {
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
}

impl Voting {
    fn change(&mut self, change: &MemberChange) {
        let others = |id: &u64| *id != change.member;
        if change.kind != 2 {
            self.voters.retain(others);
            self.learners.retain(others);
        }
        match change.kind {
            0 => self.voters.push(change.member),
            3 => self.learners.push(change.member),
            _ => {}
        }
    }
}

/// Summary of an etcd WAL.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EtcdLog {
    pub member: u64,
    pub cluster: u64,
    /// The highest term that the member has seen.
    pub term: u64,
    /// The highest index that the member knows to be committed.
    pub committed: u64,
    /// The WAL was made by restoring a snapshot for one member, and no member has changed since.
    pub is_restored_alone: bool,
    /// Users whose password is logged in plain text, which each member hashed for itself.
    pub hashed_locally: BTreeSet<String>,
    /// The WAL was made by restoring a snapshot, and no leader has added to it.
    pub is_restored: bool,
    /// The last entry that the database has.
    pub applied: u64,
    pub last: Position,
    /// The entries after `applied`, and some before.
    pub recent: Entries,
    /// The membership at the applied index. `None` if the retained WAL does not determine it.
    pub voting: Option<Voting>,
    /// The latest JSON of each member added or updated since the snapshot that `voting` is based
    /// on. etcd may have rejected the change after logging it.
    pub changed: BTreeMap<u64, Vec<u8>>,
}

/// Reads the WAL in `dir`. `applied` is the index of the last entry applied to the database.
///
/// # Errors
/// A message if the WAL is missing, corrupt or inconsistent with the database.
pub fn read(dir: &Path, applied: u64) -> Result<EtcdLog, String> {
    let entries = std::fs::read_dir(dir).map_err(|error| error.to_string())?;
    let files = entries.flatten().map(|entry| entry.path());
    let is_of_log = |path: &PathBuf| path.extension().is_some_and(|end| end == "wal");
    let mut files: Vec<PathBuf> = files.filter(is_of_log).collect();
    files.sort();
    if files.is_empty() {
        return Err("no WAL files found".to_owned());
    }
    let mut reader = Reader {
        applied,
        last: applied,
        ..Reader::default()
    };
    for path in &files {
        let named = |why: String| format!("{}: {why}", path.display());
        let bytes = std::fs::read(path).map_err(|error| named(error.to_string()))?;
        let mut records = Records::of(&bytes);
        loop {
            let at = bytes.len() - records.left.len();
            let record = match records.next() {
                Err(_) if Some(path) == files.last() && is_torn(&bytes, at) => None,
                next => next.map_err(named)?,
            };
            let Some(record) = record else { break };
            reader.take(&record).map_err(named)?;
        }
    }
    reader.end()
}

/// Whether etcd was killed while it wrote the record at offset `at`: the data then ends inside that
/// record, at the end of a sector. etcd had not acknowledged it, and would drop it too.
fn is_torn(file: &[u8], at: usize) -> bool {
    let written = file
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    let written = written.next_multiple_of(8);
    let len = file[at..]
        .first_chunk()
        .map_or(0, |it| u32::from_le_bytes(*it));
    // No checksum covers the length, so a damaged one would pass for that of a long record.
    let begun = file.get(at + 8..written).unwrap_or_default();
    let is_intact = begun.len() <= RECORD_HEAD_BYTES || stated_len(begun) == Some(len.into());
    written.is_multiple_of(512) && written < at + 8 + len as usize && is_intact
}

/// The length of the [`Record`] that begins with these bytes.
fn stated_len(begun: &[u8]) -> Option<u64> {
    let mut left = begun;
    loop {
        let (field, _) = decode_key(&mut left).ok()?;
        let value = decode_varint(&mut left).ok()?;
        if field == 3 {
            return value.checked_add((begun.len() - left.len()) as u64);
        }
    }
}

/// State accumulated while reading records.
#[derive(Default)]
struct Reader {
    applied: u64,
    log: EtcdLog,
    /// Index of the last entry, but at least `applied`, below which gaps are allowed.
    last: u64,
    /// Highest index of any entry or snapshot. No entry is missing between `first` and `end`.
    end: u64,
    first: u64,
    committed: u64,
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    snapshots: BTreeMap<u64, Option<Voting>>,
    changes: BTreeMap<u64, MemberChange>,
}

impl Reader {
    fn take(&mut self, record: &Record) -> Result<(), String> {
        let damaged = || "invalid WAL record".to_owned();
        let data = &record.data[..];
        match record.kind {
            METADATA => {
                let found = Metadata::decode(data).map_err(|_| damaged())?;
                (self.log.member, self.log.cluster) = (found.member, found.cluster);
            }
            ENTRY => self.add(&Entry::decode(data).map_err(|_| damaged())?)?,
            STATE => match Entry::decode(data) {
                Ok(state) if state.data.is_empty() => {
                    self.log.term = self.log.term.max(state.kind);
                    self.committed = state.index;
                }
                _ => return Err(damaged()),
            },
            SNAPSHOT => {
                let snapshot = Snapshot::decode(data).map_err(|_| damaged())?;
                if snapshot.index > self.end {
                    // A snapshot received from the leader replaces all earlier entries.
                    (self.first, self.end) = (snapshot.index, snapshot.index);
                }
                let (term, index) = (snapshot.term, snapshot.index);
                if index <= self.applied && (Position { term, index }) > self.log.last {
                    self.log.last = Position { term, index };
                    (self.recent, self.recent_bytes) = Default::default();
                }
                self.snapshots.insert(snapshot.index, snapshot.voting);
            }
            CRC => {}
            _ => return Err(damaged()),
        }
        Ok(())
    }

    /// Adds an entry, replacing all entries at or above its index.
    fn add(&mut self, entry: &Entry) -> Result<(), String> {
        if entry.index > self.last + 1 && !self.snapshots.contains_key(&(entry.index - 1)) {
            return Err(format!("entry {} is missing", self.last + 1));
        }
        self.last = entry.index.max(self.applied);
        if entry.index > self.end + 1 {
            self.first = entry.index - 1;
        }
        self.end = self.end.max(entry.index);
        self.log.term = self.log.term.max(entry.term);
        self.keep(entry);
        self.changes.split_off(&entry.index);
        if entry.kind == 1 {
            let change = MemberChange::decode(&entry.data[..]);
            let change = change.map_err(|_| "invalid membership change entry".to_owned())?;
            self.changes.insert(entry.index, change);
        } else if let Ok(request) = Request::decode(entry.data.clone()) {
            self.note_password(request);
        }
        Ok(())
    }

    fn keep(&mut self, entry: &Entry) {
        let bytes = |it: &Entry| size_of::<Entry>() + it.data.len();
        while let Some(replaced) = self.recent.pop_back_if(|it| it.index + 1 != entry.index) {
            self.recent_bytes -= bytes(&replaced);
        }
        self.recent.push_back(entry.clone());
        self.recent_bytes += bytes(entry);
        self.log.last = entry.position();
        while self.recent_bytes > RECENT_BYTES
            && let Some(old) = self.recent.pop_front_if(|it| it.index <= self.applied)
        {
            self.recent_bytes -= bytes(&old);
        }
    }

    fn note_password(&mut self, request: Request) {
        let users = &mut self.log.hashed_locally;
        // Adding a user with a hash proves nothing: it fails if the user exists.
        if let Some(add) = request.user_add.filter(|it| it.hashed_password.is_empty()) {
            users.insert(add.name);
        }
        if let Some(change) = request.password_change {
            match change.hashed_password.is_empty() {
                true => users.insert(change.name),
                false => users.remove(&change.name),
            };
        }
    }

    fn end(mut self) -> Result<EtcdLog, String> {
        if self.end < self.applied {
            return Err(format!(
                "the WAL ends at entry {}, but the database has applied entry {}",
                self.end, self.applied
            ));
        }
        // Detect a snapshot received from the leader but not applied. Ignore uncommitted ones.
        let is_newer = |index: &&u64| **index > self.applied && **index <= self.committed;
        if let Some(index) = self.snapshots.keys().find(is_newer) {
            return Err(format!(
                "the WAL has an unapplied snapshot at entry {index}"
            ));
        }
        // The membership is empty at index 0. Up to 3.4, snapshot records do not list voters.
        let known = self.snapshots.range(..=self.applied).rev();
        let known = known.take_while(|(index, _)| **index >= self.first);
        let mut known = known.filter_map(|(index, voting)| match index {
            0 => Some((0, Voting::default())),
            _ => Some((*index, voting.clone()?)),
        });
        if let Some((index, mut voting)) = known.next() {
            let behind = (Bound::Excluded(index), Bound::Included(self.applied));
            for (_, change) in self.changes.range(behind) {
                voting.change(change);
                let about = self.log.changed.entry(change.member).or_default();
                if change.kind != 1 && !change.about.is_empty() {
                    about.clone_from(&change.about);
                }
            }
            self.log.voting = Some(voting);
        }
        (self.log.applied, self.log.recent.all) = (self.applied, self.recent.into());
        self.log.committed = self.committed.max(self.applied);
        // A restore writes an entry for each member, and a snapshot at the last of them.
        self.log.is_restored = self.log.last.term <= 1 && self.snapshots.keys().any(|it| *it > 0);
        self.log.is_restored_alone = self.snapshots.contains_key(&1)
            && self.first == 0
            && self.changes.keys().all(|index| *index == 1);
        Ok(self.log)
    }
}

/// The records of one file.
struct Records<'a> {
    left: &'a [u8],
    crc: u32,
}

impl<'a> Records<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        Self {
            left: bytes,
            crc: 0,
        }
    }

    fn next(&mut self) -> Result<Option<Record>, String> {
        let cut = || "truncated WAL record".to_owned();
        let Some((head, behind)) = self.left.split_first_chunk() else {
            return Ok(None);
        };
        let head = u64::from_le_bytes(*head);
        if head == 0 {
            return Ok(None);
        }
        let len = usize::try_from(head & ((1 << 56) - 1)).map_err(|_| cut())?;
        let padding = (head >> 56 & 7) as usize;
        let (bytes, behind) = behind.split_at_checked(len).ok_or_else(cut)?;
        self.left = behind.get(padding..).ok_or_else(cut)?;
        let record = Record::decode(bytes).map_err(|_| cut())?;
        if record.kind == CRC {
            // A CRC record seeds the checksum, from the previous file if there is one.
            self.crc = record.crc;
        } else {
            self.crc = crc32c::crc32c_append(self.crc, &record.data);
        }
        match record.crc == self.crc {
            true => Ok(Some(record)),
            false => Err("WAL record checksum mismatch".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests;
