//! On-disk formats, each documented beside its encoder and decoder. Used by `wal`, `mvcc` and
//! `group`. Only `document`, its users and `stream` do I/O; the rest are pure functions.

pub mod checkpoint;
pub mod checksum;
pub mod document;
pub mod effects;
pub mod fault;
pub mod frame;
pub mod identity;
pub mod kv_wire;
pub mod manifest;
pub mod page;
pub mod raw;
pub mod rope;
pub mod runs;
pub mod sector;
pub mod segment;
pub mod standing;
pub mod stream;
pub mod superblock;
pub mod timeline;
pub mod v1;
pub mod varint;
pub mod witness;
