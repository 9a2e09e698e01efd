//! Integers with a prefix (RFC 7541, section 5.1).

use super::Malformed;

/// Largest integer accepted. No length within a header block can exceed it.
const MAX: usize = (1 << 24) - 1;

/// Why an integer was not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The input is truncated.
    Short,
    /// The value is too large or has too many continuation bytes.
    Malformed,
}

impl From<Stop> for Malformed {
    fn from(_: Stop) -> Self {
        Malformed
    }
}

/// Decodes an integer with a `bits`-bit prefix and advances `input` past it.
pub(super) fn read(input: &mut &[u8], bits: u32) -> Result<usize, Stop> {
    let (&first, mut rest) = input.split_first().ok_or(Stop::Short)?;
    let mask = (1usize << bits) - 1;
    let mut value = usize::from(first) & mask;
    if value == mask {
        let mut shift = 0;
        loop {
            let (&byte, after) = rest.split_first().ok_or(Stop::Short)?;
            rest = after;
            value += usize::from(byte & 0x7f) << shift;
            if value > MAX {
                return Err(Stop::Malformed);
            }
            if byte & 0x80 == 0 {
                break;
            }
            shift += 7;
            // Reject an endless run of zero-valued continuation bytes.
            if shift > 21 {
                return Err(Stop::Malformed);
            }
        }
    }
    *input = rest;
    Ok(value)
}

/// Encodes an integer with a `bits`-bit prefix. `first` supplies the high bits of the first byte.
pub(super) fn write(out: &mut Vec<u8>, first: u8, bits: u32, mut value: usize) {
    let mask = (1usize << bits) - 1;
    if value < mask {
        out.push(first | value as u8);
        return;
    }
    out.push(first | mask as u8);
    value -= mask;
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
