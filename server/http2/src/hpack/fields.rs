//! Decoded header lists. All names and values share one buffer, which is reused for the next list.

use std::ops::Range;

/// One field of a header list. Names are lower-case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// Pseudo-headers begin with a colon.
    pub name: &'a [u8],
    /// Any bytes but NUL, CR and LF.
    pub value: &'a [u8],
}

impl<'a> Field<'a> {
    /// Creates a field without validating it.
    #[must_use]
    pub const fn new(name: &'a [u8], value: &'a [u8]) -> Self {
        Self { name, value }
    }
}

/// A decoded header list.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a>(pub(crate) &'a List);

impl<'a> Fields<'a> {
    /// The fields, in order.
    pub fn iter(self) -> impl Iterator<Item = Field<'a>> {
        self.of(&self.0.spans)
    }

    /// The pseudo-headers of a well-formed list.
    pub fn pseudo(self) -> impl Iterator<Item = Field<'a>> {
        self.of(&self.0.spans[..self.0.pseudo])
    }

    /// Its other fields.
    pub fn regular(self) -> impl Iterator<Item = Field<'a>> {
        self.of(&self.0.spans[self.0.pseudo..])
    }

    fn of(self, spans: &'a [(Range<u32>, Range<u32>)]) -> impl Iterator<Item = Field<'a>> {
        let list = self.0;
        spans.iter().map(|(name, value)| Field {
            name: &list.bytes[name.start as usize..name.end as usize],
            value: &list.bytes[value.start as usize..value.end as usize],
        })
    }

    /// Returns the value of the first field called `name`.
    #[must_use]
    pub fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        self.iter().find(|f| f.name == name).map(|f| f.value)
    }

    /// Whether the list exceeded the size limit, in which case fields are missing from it.
    #[must_use]
    pub fn is_too_large(self) -> bool {
        self.0.too_large
    }

    /// Whether the list is well-formed HTTP/2: lower-case names, pseudo-headers first and no
    /// connection-specific fields.
    #[must_use]
    pub fn is_well_formed(self) -> bool {
        !self.0.is_malformed
    }
}

/// Which parts of a field HTTP/2 allows. The table keeps this, so that each is checked only once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    pub name: bool,
    pub value: bool,
}

impl Validity {
    pub const WHOLE: Self = Self {
        name: true,
        value: true,
    };

    pub fn of_name(name: &[u8]) -> bool {
        let letters = name.strip_prefix(b":").unwrap_or(name);
        !name.is_empty() && are_all(letters, &IS_NAME_BYTE) && !belongs_to_connection(name)
    }

    pub fn of_value(field: Field<'_>) -> bool {
        are_all(field.value, &IS_VALUE_BYTE) && (field.name != b"te" || field.value == b"trailers")
    }
}

/// Without an early exit, this has no branch for each byte.
fn are_all(bytes: &[u8], allowed: &[bool; 256]) -> bool {
    bytes
        .iter()
        .fold(true, |so_far, b| so_far & allowed[usize::from(*b)])
}

pub(super) fn belongs_to_connection(name: &[u8]) -> bool {
    matches!(
        name,
        b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade"
    )
}

const IS_VALUE_BYTE: [bool; 256] = {
    let mut table = [true; 256];
    table[0] = false;
    table[b'\r' as usize] = false;
    table[b'\n' as usize] = false;
    table
};

const IS_NAME_BYTE: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0);
    while byte < table.len() {
        table[byte] = is_name_byte(byte as u8);
        byte += 1;
    }
    table
};

/// An RFC 9110 token character, excluding upper-case letters.
const fn is_name_byte(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'!' | b'#' | b'$' | b'%' | b'&' | b'\'' | b'*'
        | b'+' | b'-' | b'.' | b'^' | b'_' | b'`' | b'|' | b'~')
}

#[derive(Debug, Default)]
pub struct List {
    pub(super) bytes: Vec<u8>,
    spans: Vec<(Range<u32>, Range<u32>)>,
    /// Size as defined for SETTINGS_MAX_HEADER_LIST_SIZE.
    size: usize,
    max: usize,
    too_large: bool,
    /// The number of pseudo-headers.
    pseudo: usize,
    is_malformed: bool,
}

/// Maximum capacity that each of a list's two buffers retains after use.
const KEEP_BYTES: usize = 8 << 10;

impl List {
    /// Empties the list and sets its size limit to `max` bytes.
    pub(super) fn begin(&mut self, max: usize) {
        self.clear();
        (self.size, self.max, self.too_large) = (0, max, false);
    }

    /// Empties the list, and frees its buffers if they have grown large.
    pub fn clear(&mut self) {
        if self.bytes.capacity() > KEEP_BYTES || self.spans.capacity() > KEEP_BYTES / 16 {
            (self.bytes, self.spans) = (Vec::new(), Vec::new());
        }
        self.bytes.clear();
        self.spans.clear();
        (self.pseudo, self.is_malformed) = (0, false);
    }

    /// Marks the list as too large and drops the fields decoded so far.
    pub fn mark_too_large(&mut self) {
        self.clear();
        self.too_large = true;
    }

    #[must_use]
    pub fn held(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * 16
    }

    pub(super) fn room(&self) -> usize {
        match self.too_large {
            true => 0,
            false => self.max.saturating_sub(self.size),
        }
    }

    /// Appends an indexed field if it fits. Returns the number of bytes copied.
    pub(super) fn add(&mut self, field: Field<'_>, validity: Validity) -> usize {
        let len = field.name.len() + field.value.len();
        if len + super::FIELD_OVERHEAD_BYTES > self.room() {
            self.too_large = true;
            return 0;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(field.name);
        let value_start = self.bytes.len();
        self.bytes.extend_from_slice(field.value);
        self.record(start, value_start, validity);
        len
    }

    /// Starts a field with an indexed name and returns the name's length. Skips the copy if the
    /// list is already too large.
    pub(super) fn put_name(&mut self, name: &[u8]) -> usize {
        if !self.too_large {
            self.bytes.extend_from_slice(name);
        }
        name.len()
    }

    /// Records the tail of `bytes` as a field: a name of `name_len` bytes at `start`, and a value
    /// at `value_start`. Drops the field if it does not fit.
    pub(super) fn end_field(
        &mut self,
        start: usize,
        value_start: usize,
        name_len: usize,
        validity: Validity,
    ) {
        let end = self.bytes.len();
        let len = name_len + (end - value_start) + super::FIELD_OVERHEAD_BYTES;
        if len > self.room() {
            self.too_large = true;
            self.bytes.truncate(start);
            return;
        }
        self.record(start, value_start, validity);
    }

    #[inline]
    fn record(&mut self, start: usize, value_start: usize, validity: Validity) {
        let (end, is_pseudo) = (self.bytes.len(), self.bytes.get(start) == Some(&b':'));
        self.is_malformed |=
            !(validity.name && validity.value) || is_pseudo && self.pseudo < self.spans.len();
        self.pseudo += usize::from(is_pseudo);
        self.size += end - start + super::FIELD_OVERHEAD_BYTES;
        let [start, split, end] = [start, value_start, end].map(|at| at as u32);
        self.spans.push((start..split, split..end));
    }

    #[must_use]
    pub fn fields(&self) -> Fields<'_> {
        Fields(self)
    }
}
