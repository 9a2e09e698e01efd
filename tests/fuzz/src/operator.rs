//! Targets for operator-supplied files: snapshots, backups and tuning profiles.

use std::collections::BTreeSet;
use std::io::Read;

use crc32c::crc32c;
use server::snapshot::bbolt::{Cursor, Database};
use tools::backup::directory::Entry;
use tools::backup::segment::{Batch, Reader};
use tuning::Profile;

pub fn database(bytes: &[u8]) {
    let Ok(database) = Database::open(bytes, bytes.len() as u64) else {
        return;
    };
    let Ok(buckets) = database.buckets() else {
        return;
    };
    for (_, bucket) in buckets {
        let Ok(mut cursor) = Cursor::new(&database, &bucket) else {
            return;
        };
        while let Ok(Some(_)) = cursor.next() {}
    }
}

/// Reads a file of archived changes as it is, and with its checksums made right.
pub fn backup_segment(bytes: &[u8]) {
    let _ = batches(bytes);
    let mut sealed = bytes.to_vec();
    let mut rest = &mut sealed[..];
    while let Some((head, after)) = rest.split_first_chunk_mut::<12>()
        && let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]])
        && let Some((payload, after)) = after.split_at_mut_checked(len as usize)
    {
        head[4..8].copy_from_slice(&crc32c(payload).to_le_bytes());
        let sum = crc32c(&head[..8]);
        head[8..].copy_from_slice(&sum.to_le_bytes());
        rest = after;
    }
    if let Some(all) = batches(&sealed) {
        let mut leases = BTreeSet::new();
        all.iter()
            .flat_map(|it| &it.listing)
            .for_each(|it| it.apply(&mut leases));
        let torn = batches(&sealed[..sealed.len() / 2]).expect("a torn write is no damage");
        assert!(all.starts_with(&torn));
    }
}

fn batches(bytes: &[u8]) -> Option<Vec<Batch>> {
    let name = "00000002-t1-r1-2030-01-31T14.05.00.000Z.changes";
    let entry = Entry::parse(name).expect("the name is valid");
    let mut reader = Reader::new(name.into(), bytes.take(bytes.len() as u64), &entry).ok()?;
    std::iter::from_fn(|| reader.next_batch().transpose())
        .map(Result::ok)
        .collect()
}

pub fn profile(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(profile) = Profile::parse("fuzz", &text) {
        assert!(Profile::parse("again", &profile.to_toml()).is_ok());
    }
}
