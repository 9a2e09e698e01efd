//! Serializes the lease table for checkpoints and snapshots. The enclosing format supplies the
//! length and checksum.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 2 | format version, 1, little-endian as all numbers |
//! | 2 | 6 | zero |
//! | 8 | 8 | number of leases |
//! | 16 + 16 i | 8 | id of lease i, ascending |
//! | 24 + 16 i | 8 | seconds granted |
//!
//! If any lease has a checkpoint, the version is 2 and each lease has 8 more bytes: the seconds
//! left, or 0.
//!
//! Deadlines are not stored, because they are valid for only one epoch.

use crate::error::Error;
use crate::ids::LeaseId;
use crate::lease::table::Table;
use crate::limits::LEASE_TTL_MAX_S;

const HEADER_BYTES: usize = 16;

fn lease_bytes(version: u16) -> usize {
    if version == 1 { 16 } else { 24 }
}

impl Table {
    pub fn encode(&self) -> Vec<u8> {
        let has_checkpoints = self.leases.values().any(|lease| lease.left_s > 0);
        let version = 1 + u16::from(has_checkpoints);
        let len = HEADER_BYTES + self.leases.len() * lease_bytes(version);
        let mut bytes = Vec::with_capacity(len);
        bytes.extend_from_slice(&version.to_le_bytes());
        bytes.extend_from_slice(&[0; 6]);
        bytes.extend_from_slice(&(self.leases.len() as u64).to_le_bytes());
        for (id, lease) in &self.leases {
            bytes.extend_from_slice(&id.0.to_le_bytes());
            bytes.extend_from_slice(&lease.ttl_s.to_le_bytes());
            if has_checkpoints {
                bytes.extend_from_slice(&lease.left_s.to_le_bytes());
            }
        }
        debug_assert_eq!(bytes.len(), len);
        bytes
    }

    /// Inverse of [`Table::encode`]. The table starts in follower mode.
    ///
    /// # Errors
    /// [`Error::Damaged`] with the offset of the malformed data.
    pub fn decode(bytes: &[u8], ttl_min_s: i64) -> Result<Self, Error> {
        let broken = |what: &str, offset: usize| {
            Err(Error::Damaged(format!(
                "lease table: {what} at offset {offset}"
            )))
        };
        let Some((header, leases)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return broken("truncated header", bytes.len());
        };
        let version = u16::from_le_bytes([header[0], header[1]]);
        if !matches!(version, 1 | 2) {
            return broken(&format!("unknown format version {version}"), 0);
        }
        let entries = leases.chunks_exact(lease_bytes(version));
        if number(&header[8..]) != entries.len() as i64 || !entries.remainder().is_empty() {
            return broken("lease count does not match the length", 8);
        }
        let mut grants: Vec<(LeaseId, i64)> = Vec::with_capacity(entries.len());
        for (at, entry) in entries.clone().enumerate() {
            let (id, ttl_s) = (LeaseId(number(entry)), number(&entry[8..]));
            let offset = HEADER_BYTES + at * entry.len();
            if id == LeaseId(0) || grants.last().is_some_and(|(before, _)| *before >= id) {
                return broken("lease id out of order", offset);
            }
            if !(1..=LEASE_TTL_MAX_S).contains(&ttl_s) {
                return broken("invalid TTL", offset + 8);
            }
            if !(0..=ttl_s).contains(&number(&entry[16..])) {
                return broken("invalid time left", offset + 16);
            }
            grants.push((id, ttl_s));
        }
        let mut table = Self::with_grants(ttl_min_s, grants.into_iter());
        for entry in entries {
            table.checkpoint(LeaseId(number(entry)), number(&entry[16..]), None);
        }
        Ok(table)
    }
}

/// The first eight bytes as a number; 0 where there are fewer.
fn number(bytes: &[u8]) -> i64 {
    bytes
        .first_chunk()
        .map_or(0, |eight| i64::from_le_bytes(*eight))
}
