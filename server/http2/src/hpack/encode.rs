//! Encoding of header blocks.

use bytes::Bytes;

use super::fields::Validity;
use super::table::Table;
use super::{Field, TABLE_BYTES_DEFAULT, huffman, integer};

/// Encodes the header blocks of one direction of a connection.
#[derive(Debug)]
pub struct Encoder {
    table: Table,
    /// The smallest table size set since the last block. The next block must signal it.
    lowered: Option<usize>,
    /// How often the table has changed.
    changes: u64,
}

impl Default for Encoder {
    fn default() -> Self {
        Self {
            table: Table::new(TABLE_BYTES_DEFAULT),
            lowered: None,
            changes: 0,
        }
    }
}

impl Encoder {
    /// Applies the peer's SETTINGS_HEADER_TABLE_SIZE, capped at the default size.
    pub fn set_table_max(&mut self, max: usize) {
        let max = max.min(TABLE_BYTES_DEFAULT);
        if max != self.table.max() {
            self.lowered = Some(self.lowered.map_or(max, |l| l.min(max)));
            self.table.resize(max);
            self.changes += 1;
        }
    }

    /// The same fields encode to the same bytes for as long as this stays the same.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    pub fn begin(&mut self, out: &mut Vec<u8>) {
        if let Some(lowest) = self.lowered.take() {
            integer::write(out, 0x20, 5, lowest);
            if lowest != self.table.max() {
                integer::write(out, 0x20, 5, self.table.max());
            }
        }
    }

    /// Encodes a field that is likely to repeat, with incremental indexing.
    pub fn common(&mut self, field: Field<'_>, out: &mut Vec<u8>) {
        match self.table.find(field) {
            (Some(index), _) => integer::write(out, 0x80, 7, index),
            (None, name) => {
                self.literal(0x40, 6, name, field, out);
                let name = name.and_then(|index| self.table.name(index));
                let name = name.unwrap_or_else(|| Bytes::copy_from_slice(field.name));
                self.table.insert(name, field.value, Validity::WHOLE);
                self.changes += 1;
            }
        }
    }

    /// Encodes a field without adding it to the dynamic table.
    pub fn unique(&mut self, field: Field<'_>, out: &mut Vec<u8>) {
        match self.table.find(field) {
            (Some(index), _) => integer::write(out, 0x80, 7, index),
            (None, name) => self.literal(0x00, 4, name, field, out),
        }
    }

    fn literal(
        &self,
        first: u8,
        bits: u32,
        name: Option<usize>,
        field: Field<'_>,
        out: &mut Vec<u8>,
    ) {
        integer::write(out, first, bits, name.unwrap_or(0));
        if name.is_none() {
            text(field.name, out);
        }
        text(field.value, out);
    }
}

fn text(letters: &[u8], out: &mut Vec<u8>) {
    let coded = huffman::encoded_len(letters);
    if coded < letters.len() {
        integer::write(out, 0x80, 7, coded);
        huffman::encode(letters, out);
    } else {
        integer::write(out, 0x00, 7, letters.len());
        out.extend_from_slice(letters);
    }
}
