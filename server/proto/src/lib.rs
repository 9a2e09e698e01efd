//! etcd's v3 messages, used by the server's API layer, the load generator and the tests.
//!
//! The `.proto` files in `protos/` were written for this project: field names and numbers match
//! etcd 3.7; order and comments are ours. `bytes` fields are [`bytes::Bytes`], so decoding from a
//! `Bytes` does not copy keys or values.

#![allow(missing_docs, clippy::all)]

include!(concat!(env!("OUT_DIR"), "/modules.rs"));

/// The `.proto` files as an encoded `FileDescriptorSet`, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

#[cfg(test)]
mod tests;
