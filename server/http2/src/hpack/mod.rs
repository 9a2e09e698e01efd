//! HPACK header compression (RFC 7541). [`Decoder`] and [`Encoder`] each hold the dynamic table for
//! one direction of a connection.

mod decode;
mod encode;
mod fields;
mod huffman;
mod integer;
mod table;

pub use decode::Decoder;
pub use encode::Encoder;
pub use fields::{Field, Fields, List};

/// Size of the dynamic table unless SETTINGS changes it.
pub const TABLE_BYTES_DEFAULT: usize = 4096;

/// Per-field overhead added to the name and value lengths when sizing tables and lists.
pub(crate) const FIELD_OVERHEAD_BYTES: usize = 32;

/// A header block could not be decoded, so the two endpoints' dynamic tables are out of sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

#[cfg(test)]
mod tests;
