//! Incremental decoding of header blocks.

use bytes::Bytes;

use super::fields::{List, Validity};
use super::integer::Stop;
use super::table::Table;
use super::{Field, Malformed, TABLE_BYTES_DEFAULT, huffman, integer};

/// A string with this many encoded bytes always decodes to more than the dynamic table can hold.
const LONG_BYTES: usize = TABLE_BYTES_DEFAULT * 4;

/// Decodes the header blocks of one direction of a connection.
#[derive(Debug)]
pub struct Decoder {
    table: Table,
    /// A partially received field.
    rest: Vec<u8>,
    /// Set while skipping a field that is too large for the list.
    skip: Option<Skip>,
    begun: bool,
    /// Bytes read and written for the current block.
    work: usize,
}

/// What remains of a field that is being skipped.
#[derive(Debug)]
struct Skip {
    /// Bytes left in the current string.
    left: usize,
    /// Whether the current string is the name.
    value_follows: bool,
    /// Whether the field uses incremental indexing.
    keep: bool,
}

impl Default for Decoder {
    fn default() -> Self {
        Self {
            table: Table::new(TABLE_BYTES_DEFAULT),
            rest: Vec::new(),
            skip: None,
            begun: false,
            work: 0,
        }
    }
}

impl Decoder {
    /// Starts a block whose decoded list is limited to `list_max` bytes.
    pub fn begin(&mut self, list: &mut List, list_max: usize) {
        list.begin(list_max);
        self.rest = Vec::new();
        self.skip = None;
        self.begun = false;
        self.work = 0;
    }

    /// Decodes the next fragment of a block; `last` marks the final one. An oversized list is still
    /// decoded to the end, to keep the dynamic table in sync, but at a cost proportional to its
    /// encoded size: only what the table stores is copied. Errors are fatal to the connection.
    pub fn read(&mut self, piece: &[u8], last: bool, list: &mut List) -> Result<(), Malformed> {
        self.work += piece.len() + self.rest.len();
        let joined;
        let mut input = piece;
        if !self.rest.is_empty() {
            self.rest.extend_from_slice(piece);
            joined = std::mem::take(&mut self.rest);
            input = &joined;
        }
        while self.skip_string(&mut input)? && !input.is_empty() {
            if !last {
                match whole(input, list.room().max(LONG_BYTES)) {
                    Ok(None) => {}
                    Ok(Some(skip)) => {
                        list.mark_too_large();
                        self.begun = true;
                        self.skip = Some(skip);
                        input = &[];
                        break;
                    }
                    Err(Stop::Short) => break,
                    Err(Stop::Malformed) => return Err(Malformed),
                }
            }
            self.field(&mut input, list)?;
        }
        if last && (!input.is_empty() || self.skip.is_some()) {
            return Err(Malformed);
        }
        self.rest.extend_from_slice(input);
        Ok(())
    }

    #[must_use]
    pub fn work(&self) -> usize {
        self.work
    }

    /// Returns the bytes buffered for a partially received field.
    #[must_use]
    pub fn held(&self) -> usize {
        self.rest.capacity()
    }

    /// Stops buffering the incomplete block and marks its list as too large.
    pub fn shed(&mut self, list: &mut List) {
        list.mark_too_large();
        if let Ok(Some(skip)) = whole(&self.rest, LONG_BYTES) {
            self.begun = true;
            self.skip = Some(skip);
            self.rest = Vec::new();
        }
        self.rest.shrink_to_fit();
    }

    /// Consumes input that belongs to a skipped field. Returns true once nothing is left to skip.
    fn skip_string(&mut self, input: &mut &[u8]) -> Result<bool, Malformed> {
        while let Some(skip) = &mut self.skip {
            let n = skip.left.min(input.len());
            skip.left -= n;
            *input = &input[n..];
            if skip.left > 0 {
                return Ok(false);
            }
            if skip.value_follows {
                let mut at = *input;
                match integer::read(&mut at, 7) {
                    Ok(len) => (skip.left, skip.value_follows) = (len, false),
                    Err(Stop::Short) => return Ok(false),
                    Err(Stop::Malformed) => return Err(Malformed),
                }
                *input = at;
                continue;
            }
            if skip.keep {
                self.table.clear();
            }
            self.skip = None;
        }
        Ok(true)
    }

    /// Decodes one field or one dynamic table size update.
    fn field(&mut self, block: &mut &[u8], list: &mut List) -> Result<(), Malformed> {
        match block.first().ok_or(Malformed)? {
            0x80.. => {
                let index = integer::read(block, 7)?;
                let (field, validity) = self.table.get(index).ok_or(Malformed)?;
                self.work += list.add(field, validity);
            }
            0x20..0x40 if self.begun => return Err(Malformed),
            0x20..0x40 => {
                let max = integer::read(block, 5)?;
                if max > TABLE_BYTES_DEFAULT {
                    return Err(Malformed);
                }
                self.table.resize(max);
                return Ok(());
            }
            0x40..0x80 => self.literal(block, list, 6, true)?,
            _ => self.literal(block, list, 4, false)?,
        }
        self.begun = true;
        Ok(())
    }

    fn literal(
        &mut self,
        block: &mut &[u8],
        list: &mut List,
        bits: u32,
        keep: bool,
    ) -> Result<(), Malformed> {
        let start = list.bytes.len();
        let index = integer::read(block, bits)?;
        let known = match index {
            0 => None,
            _ => Some(self.table.get(index).ok_or(Malformed)?),
        };
        let name_len = match known {
            None => text(block, &mut list.bytes)?,
            Some((field, _)) => list.put_name(field.name),
        };
        let value_start = list.bytes.len();
        text(block, &mut list.bytes)?;
        self.work += list.bytes.len() - start;
        let name = known.map_or(&list.bytes[start..value_start], |it| it.0.name);
        let value = &list.bytes[value_start..];
        let validity = Validity {
            name: known.map_or_else(|| Validity::of_name(name), |it| it.1.name),
            value: Validity::of_value(Field { name, value }),
        };
        if keep {
            let name = self
                .table
                .name(index)
                .unwrap_or_else(|| Bytes::copy_from_slice(name));
            self.work += value.len();
            self.table.insert(name, value, validity);
        }
        list.end_field(start, value_start, name_len, validity);
        Ok(())
    }
}

/// Checks whether `input` starts with a complete field and returns `None` if so. If a string is
/// incomplete and longer than `long` encoded bytes, returns what to skip.
fn whole(mut input: &[u8], long: usize) -> Result<Option<Skip>, Stop> {
    let input = &mut input;
    let first = *input.first().ok_or(Stop::Short)?;
    let (bits, texts) = match first {
        0x80.. => (7, 0),
        0x20..0x40 => (5, 0),
        0x40..0x80 => (6, 2),
        _ => (4, 2),
    };
    let texts = match integer::read(input, bits)? {
        0 => texts,
        _ => texts / 2,
    };
    for follow in (0..texts).rev() {
        let len = integer::read(input, 7)?;
        match input.get(len..) {
            Some(rest) => *input = rest,
            None if len > long => {
                return Ok(Some(Skip {
                    left: len - input.len(),
                    value_follows: follow > 0,
                    keep: bits == 6,
                }));
            }
            None => return Err(Stop::Short),
        }
    }
    Ok(None)
}

/// Decodes the string literal at the start of `block` into `out` and returns its decoded length.
fn text(block: &mut &[u8], out: &mut Vec<u8>) -> Result<usize, Malformed> {
    let coded = block.first().is_some_and(|b| b & 0x80 != 0);
    let len = integer::read(block, 7)?;
    let (letters, rest) = block.split_at_checked(len).ok_or(Malformed)?;
    *block = rest;
    let before = out.len();
    if coded {
        huffman::decode(letters, out)?;
    } else {
        out.extend_from_slice(letters);
    }
    Ok(out.len() - before)
}
