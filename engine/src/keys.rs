//! Ranges of keys by etcd's conventions, used by every request.

mod intervals;

use bytes::Bytes;

pub(crate) use intervals::{IntervalId, Intervals};

/// The keys that a request applies to.
///
/// On the wire this is (`key`, `range_end`). An empty end means the single key, and a single zero
/// byte means all keys from `key` upward. Otherwise it is the half-open interval, which is empty if
/// `range_end <= key`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyRange {
    One(Bytes),
    /// From the first, inclusive, to the second, exclusive.
    Span(Bytes, Bytes),
    /// All keys greater than or equal to this one.
    From(Bytes),
}

impl KeyRange {
    /// All keys that begin with `prefix`.
    pub fn prefix(prefix: Bytes) -> Self {
        let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
            return Self::From(prefix);
        };
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        Self::Span(prefix, end.into())
    }

    /// Decodes etcd's wire representation.
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        match range_end.as_ref() {
            [] => Self::One(key),
            [0] => Self::From(key),
            _ => Self::Span(key, range_end),
        }
    }

    /// The inclusive lower bound.
    pub fn start(&self) -> &Bytes {
        match self {
            Self::One(key) | Self::Span(key, _) | Self::From(key) => key,
        }
    }

    /// The exclusive upper bound of a `Span`; `None` for the other variants.
    pub fn end(&self) -> Option<&Bytes> {
        match self {
            Self::Span(_, end) => Some(end),
            Self::One(_) | Self::From(_) => None,
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one.as_ref() == key,
            Self::Span(start, end) => start.as_ref() <= key && key < end.as_ref(),
            Self::From(start) => start.as_ref() <= key,
        }
    }

    /// Whether `key` is in the range or below it.
    pub(crate) fn ends_above(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => key <= one.as_ref(),
            Self::Span(_, end) => key < end.as_ref(),
            Self::From(_) => true,
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Span(start, end) if end <= start)
    }
}
