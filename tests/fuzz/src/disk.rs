//! Targets for on-disk formats. The data may be corrupt or belong to another node.
//!
//! A mutation almost never has the right checksum, so each input also runs with its checksums
//! corrected. That reaches the code behind them.

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use engine::format::checkpoint::Footer;
use engine::format::effects::BatchReader;
use engine::format::kv_wire::KvFields;
use engine::format::manifest::Manifest;
use engine::format::superblock::Superblock;
use engine::format::{document, frame, segment};

const SEGMENT: u64 = 11;
const SEED: u32 = 12;

pub fn frame(bytes: &[u8]) {
    for bytes in [bytes, &sealed_frame(bytes)] {
        if let Some(head) = frame::parse(bytes, SEGMENT, SEED) {
            assert!(bytes.len() >= frame::HEAD_BYTES + head.len);
            assert_eq!(frame::parse_head(bytes, SEGMENT, SEED), Some(head));
        }
    }
}

pub fn segment(bytes: &[u8]) {
    let _ = segment::Header::parse(bytes);
    let _ = segment::Header::parse(&sealed_segment(bytes));
}

pub fn effects(bytes: &[u8]) {
    let Ok(mut reader) = BatchReader::new(Bytes::copy_from_slice(bytes)) else {
        return;
    };
    while let Ok(Some(_)) = reader.next_record() {}
}

pub fn entry(bytes: &[u8]) {
    if let Some(read) = KvFields::read_entry(bytes) {
        let mut again = Vec::new();
        read.write_entry(&mut again);
        assert_eq!(KvFields::read_entry(&again), Some(read));
    }
}

pub fn manifest(bytes: &[u8]) {
    if let Ok(read) = Manifest::decode("MANIFEST", bytes) {
        assert_eq!(
            Manifest::decode("MANIFEST", &read.encode()).ok(),
            Some(read)
        );
    }
    // The first encoding may choose version 2, which derives some of a section's fields.
    if let Ok(read) = Manifest::decode("MANIFEST", &sealed_document(bytes)) {
        let image = read.encode();
        let again = Manifest::decode("MANIFEST", &image).ok();
        assert_eq!(again.map(|it| it.encode()), Some(image));
    }
}

pub fn footer(bytes: &[u8]) {
    if let Some(read) = Footer::decode(bytes) {
        assert!(read.files.is_sorted_by(|a, b| a.number < b.number));
        assert_eq!(Footer::decode(&read.encode()), Some(read));
    }
}

pub fn superblock(bytes: &[u8]) {
    for bytes in [bytes, &sealed_document(bytes)] {
        if let Ok(read) = Superblock::decode("SUPERBLOCK", bytes) {
            assert_eq!(
                Superblock::decode("SUPERBLOCK", &read.encode()).ok(),
                Some(read)
            );
        }
    }
}

fn sealed_frame(bytes: &[u8]) -> Vec<u8> {
    let mut sealed = bytes.to_vec();
    if let Some((head, rest)) = sealed.split_first_chunk_mut::<{ frame::HEAD_BYTES }>() {
        let len = u32::from_le_bytes([head[16], head[17], head[18], head[19]]);
        let payload = &rest[..rest.len().min(len as usize)];
        set_checksum(head, 12, |it| {
            crc32c_append(crc32c_append(SEED, &it[16..60]), payload)
        });
        set_checksum(head, 60, |it| crc32c_append(SEED, &it[12..60]));
        set_checksum(head, 8, |it| crc32c_append(crc32c(&it[..8]), &it[12..16]));
    }
    sealed
}

/// Corrects only the first copy of the header.
fn sealed_segment(bytes: &[u8]) -> Vec<u8> {
    let mut sealed = bytes.to_vec();
    if let Some(head) = sealed.get_mut(..80) {
        set_checksum(head, 12, |it| crc32c_append(crc32c(&it[..12]), &it[16..]));
    }
    sealed
}

pub(crate) fn sealed_document(bytes: &[u8]) -> Vec<u8> {
    let mut sealed = bytes.to_vec();
    if sealed.len() >= document::HEAD_BYTES {
        set_checksum(&mut sealed, 16, |it| crc32c(&it[document::HEAD_BYTES..]));
        set_checksum(&mut sealed, 28, |it| crc32c(&it[..28]));
    }
    sealed
}

fn set_checksum(bytes: &mut [u8], at: usize, checksum: impl FnOnce(&[u8]) -> u32) {
    let sum = checksum(bytes);
    bytes[at..at + 4].copy_from_slice(&sum.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first input of a target's corpus that `is_valid`, with one byte changed.
    fn changed(target: &str, is_valid: impl Fn(&[u8]) -> bool, at: usize) -> Vec<u8> {
        let dir = format!("{}/corpus/{target}", env!("CARGO_MANIFEST_DIR"));
        let files = std::fs::read_dir(dir).unwrap();
        let mut inputs = files.map(|it| std::fs::read(it.unwrap().path()).unwrap());
        let mut input = inputs.find(|it| is_valid(it)).unwrap();
        input[at] ^= 1;
        input
    }

    #[test]
    fn changed_inputs_get_past_their_checksums() {
        let is_frame = |it: &[u8]| frame::parse(it, SEGMENT, SEED).is_some();
        let term = changed("frame", is_frame, 32);
        assert!(!is_frame(&term) && is_frame(&sealed_frame(&term)));

        let is_header = |it: &[u8]| {
            matches!(
                segment::Header::parse(&it[..80]),
                segment::Found::Header(..)
            )
        };
        let era = changed("segment", is_header, 40);
        assert!(!is_header(&era) && is_header(&sealed_segment(&era)));

        let is_superblock = |it: &[u8]| Superblock::decode("SUPERBLOCK", it).is_ok();
        let padding = changed("superblock", is_superblock, 4095);
        assert!(!is_superblock(&padding) && is_superblock(&sealed_document(&padding)));
    }
}
