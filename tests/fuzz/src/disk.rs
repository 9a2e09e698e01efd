//! Targets for on-disk formats. The data may be corrupt or belong to another node.

use bytes::Bytes;
use engine::format::checkpoint::Footer;
use engine::format::effects::BatchReader;
use engine::format::kv_wire::KvFields;
use engine::format::manifest::Manifest;
use engine::format::superblock::Superblock;
use engine::format::{frame, segment};

pub fn frame(bytes: &[u8]) {
    if let Some(head) = frame::parse(bytes, 11, 12) {
        assert!(bytes.len() >= frame::HEAD_BYTES + head.len);
        assert_eq!(frame::parse_head(bytes, 11, 12), Some(head));
    }
}

pub fn segment(bytes: &[u8]) {
    let _ = segment::Header::parse(bytes);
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
}

pub fn footer(bytes: &[u8]) {
    if let Some(read) = Footer::decode(bytes) {
        assert!(read.files.is_sorted_by(|a, b| a.number < b.number));
        assert_eq!(Footer::decode(&read.encode()), Some(read));
    }
}

pub fn superblock(bytes: &[u8]) {
    if let Ok(read) = Superblock::decode("SUPERBLOCK", bytes) {
        assert_eq!(
            Superblock::decode("SUPERBLOCK", &read.encode()).ok(),
            Some(read)
        );
    }
}
