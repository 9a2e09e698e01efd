//! The HPACK index space: 61 static entries followed by the dynamic table.

use std::collections::VecDeque;

use bytes::Bytes;

use super::fields::{Validity, belongs_to_connection};
use super::{FIELD_OVERHEAD_BYTES, Field};

/// RFC 7541, appendix A; the first has index 1.
pub(super) static STATIC: [(&[u8], &[u8]); 61] = [
    (b":authority", b""),
    (b":method", b"GET"),
    (b":method", b"POST"),
    (b":path", b"/"),
    (b":path", b"/index.html"),
    (b":scheme", b"http"),
    (b":scheme", b"https"),
    (b":status", b"200"),
    (b":status", b"204"),
    (b":status", b"206"),
    (b":status", b"304"),
    (b":status", b"400"),
    (b":status", b"404"),
    (b":status", b"500"),
    (b"accept-charset", b""),
    (b"accept-encoding", b"gzip, deflate"),
    (b"accept-language", b""),
    (b"accept-ranges", b""),
    (b"accept", b""),
    (b"access-control-allow-origin", b""),
    (b"age", b""),
    (b"allow", b""),
    (b"authorization", b""),
    (b"cache-control", b""),
    (b"content-disposition", b""),
    (b"content-encoding", b""),
    (b"content-language", b""),
    (b"content-length", b""),
    (b"content-location", b""),
    (b"content-range", b""),
    (b"content-type", b""),
    (b"cookie", b""),
    (b"date", b""),
    (b"etag", b""),
    (b"expect", b""),
    (b"expires", b""),
    (b"from", b""),
    (b"host", b""),
    (b"if-match", b""),
    (b"if-modified-since", b""),
    (b"if-none-match", b""),
    (b"if-range", b""),
    (b"if-unmodified-since", b""),
    (b"last-modified", b""),
    (b"link", b""),
    (b"location", b""),
    (b"max-forwards", b""),
    (b"proxy-authenticate", b""),
    (b"proxy-authorization", b""),
    (b"range", b""),
    (b"referer", b""),
    (b"refresh", b""),
    (b"retry-after", b""),
    (b"server", b""),
    (b"set-cookie", b""),
    (b"strict-transport-security", b""),
    (b"transfer-encoding", b""),
    (b"user-agent", b""),
    (b"vary", b""),
    (b"via", b""),
    (b"www-authenticate", b""),
];

/// A dynamic table entry. An indexed name is shared with its source entry; otherwise two bytes of
/// input could force a copy of a long name.
#[derive(Debug)]
struct Entry {
    name: Bytes,
    value: Box<[u8]>,
    validity: Validity,
}

impl Entry {
    fn field(&self) -> Field<'_> {
        Field::new(&self.name, &self.value)
    }

    fn size(&self) -> usize {
        self.name.len() + self.value.len() + FIELD_OVERHEAD_BYTES
    }
}

/// The dynamic table, newest entry first.
#[derive(Debug)]
pub(super) struct Table {
    entries: VecDeque<Entry>,
    size: usize,
    max: usize,
}

impl Table {
    pub fn new(max: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            size: 0,
            max,
        }
    }

    pub fn max(&self) -> usize {
        self.max
    }

    /// Sets the maximum size and evicts entries to fit.
    pub fn resize(&mut self, max: usize) {
        self.max = max;
        self.evict(0);
    }

    pub fn get(&self, index: usize) -> Option<(Field<'_>, Validity)> {
        let at = index.checked_sub(1)?;
        let Some((name, value)) = STATIC.get(at) else {
            let entry = self.entries.get(at - STATIC.len())?;
            return Some((entry.field(), entry.validity));
        };
        let validity = Validity {
            name: !belongs_to_connection(name),
            value: true,
        };
        Some((Field { name, value }, validity))
    }

    /// Returns a shared handle to the name at `index`, for use in a new entry.
    pub fn name(&self, index: usize) -> Option<Bytes> {
        let at = index.checked_sub(1)?;
        match STATIC.get(at) {
            Some((name, _)) => Some(Bytes::from_static(name)),
            None => Some(self.entries.get(at - STATIC.len())?.name.clone()),
        }
    }

    /// Inserts a field. A field larger than the table empties it instead.
    pub fn insert(&mut self, name: Bytes, value: &[u8], validity: Validity) {
        let size = name.len() + value.len() + FIELD_OVERHEAD_BYTES;
        self.evict(size);
        if size > self.max {
            return;
        }
        let value = value.into();
        self.entries.push_front(Entry {
            name,
            value,
            validity,
        });
        self.size += size;
    }

    /// Empties the table, as inserting an oversized field would.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.size = 0;
    }

    /// Returns the index of an exact match and the index of a name match.
    pub fn find(&self, field: Field<'_>) -> (Option<usize>, Option<usize>) {
        let mut name_at = None;
        let dynamic = self.entries.iter().map(Entry::field);
        for (at, entry) in dynamic.enumerate() {
            if entry.name == field.name {
                let at = at + STATIC.len() + 1;
                if entry.value == field.value {
                    return (Some(at), Some(at));
                }
                name_at.get_or_insert(at);
            }
        }
        for (at, (name, value)) in STATIC.iter().enumerate() {
            if *name == field.name {
                if *value == field.value {
                    return (Some(at + 1), Some(at + 1));
                }
                name_at.get_or_insert(at + 1);
            }
        }
        (None, name_at)
    }

    fn evict(&mut self, room_for: usize) {
        while self.size + room_for > self.max
            && let Some(oldest) = self.entries.pop_back()
        {
            self.size -= oldest.size();
        }
    }
}
