//! Where a list has come to, which tells when it will need a cached page again.

use bytes::Bytes;

use super::version::{Key, shared_len};
use crate::format::page::Page;

#[derive(Debug)]
pub struct ListPlace {
    /// The last key that it reads now.
    pub last: Key,
    pub end: Option<Bytes>,
}

/// At which key a list needs a page. The later is the greater.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NextUse<'a> {
    Ahead(&'a [u8]),
    /// If the list is repeated.
    NextTime(&'a [u8]),
    Never,
}

impl ListPlace {
    pub(super) fn next_use<'a>(&self, page: &'a Page) -> NextUse<'a> {
        // A later page of a list does not say where that began, but most lists are of a prefix.
        let len = self
            .end
            .as_ref()
            .map_or(0, |end| shared_len(&self.last, end) + 1);
        let prefix = &self.last[..len.min(self.last.len())];
        let of_key = |key: &'a [u8]| match key > &self.last[..] {
            true if self.end.as_ref().is_none_or(|end| key < &end[..]) => NextUse::Ahead(key),
            false if key.starts_with(prefix) => NextUse::NextTime(key),
            _ => NextUse::Never,
        };
        page.keys().map(of_key).min().unwrap_or(NextUse::Never)
    }
}
