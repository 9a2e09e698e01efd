//! What this member is going to import. It is saved once the others may rely on it.

use std::io::{self, ErrorKind};
use std::path::Path;

use prost::Message;

use super::etcd_entry::Entries;
use crate::peer::offer::{Offer, Position};
use crate::whole_file;

/// A line of JSON, then the log, then the CRC-32C of both.
const NAME: &str = "plan";

#[derive(Clone)]
pub struct Plan {
    pub offer: Offer,
    /// The last entries up to the offer's, among them all that the database lacks.
    pub log: Entries,
    /// Nothing is left to ask the others.
    pub is_final: bool,
}

impl Plan {
    /// Makes the log end at `last`, with `entries` after the index `applied`.
    pub fn follow(&mut self, applied: u64, entries: Entries, last: Position) {
        assert_eq!(applied + entries.all.len() as u64, last.index);
        assert!(!self.is_final, "a store may have been built from it");
        self.log.all.retain(|it| it.index <= applied);
        self.log.all.extend(entries.all);
        self.offer.last = last;
    }

    pub fn save(&self, work: &Path) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(&(self.offer, self.is_final))?;
        bytes.push(b'\n');
        self.log.encode(&mut bytes)?;
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        whole_file::write_with(&work.join(NAME), |out| out.write_all(&bytes))
    }

    pub fn load(work: &Path) -> io::Result<Option<Self>> {
        match std::fs::read(work.join(NAME)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => Ok(Some(Self::decode(&read?).ok_or(ErrorKind::InvalidData)?)),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, crc) = bytes.split_last_chunk()?;
        let (line, log) = bytes.split_at(memchr::memchr(b'\n', bytes)? + 1);
        let (offer, is_final) = serde_json::from_slice(line).ok()?;
        let log = Entries::decode(log).ok()?;
        (crc32c::crc32c(bytes) == u32::from_le_bytes(*crc)).then_some(Self {
            offer,
            log,
            is_final,
        })
    }
}
