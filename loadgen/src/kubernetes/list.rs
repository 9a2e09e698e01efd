//! Lists a resource at one revision. Only a key hash, revision and checksum are kept per object,
//! which is enough to compare two lists and cheap enough for millions of objects.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use super::api;
use super::connection::Connection;
use crate::client::calls::paths;
use crate::client::{CALL_LIMIT, Channel, Status, within};

/// Cap on the capacity reserved from the server's reported count. Reserving avoids rehashing during
/// a list, which would stall other calls.
const RESERVE_MAX: i64 = 8 << 20;
/// Objects to take in before other tasks may run.
const OBJECTS_AT_ONCE: usize = 256;

/// An object's mod revision and value checksum.
pub type Version = (i64, u32);

/// The objects of a resource at a revision, by key hash.
#[derive(Default)]
pub struct List {
    pub objects: HashMap<u64, Version>,
    pub revision: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Pages,
    /// One stream, which fills a cache.
    Stream,
    /// A stream for each page, as when a cache checks itself.
    StreamedPages,
}

pub fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

pub fn version(kv: &KeyValue) -> Version {
    (kv.mod_revision, crc32c::crc32c(&kv.value))
}

fn require(is_so: bool, fault: &str) -> Result<(), Status> {
    let wrong = || Status::new(Status::INTERNAL, format!("a list {fault}"));
    is_so.then_some(()).ok_or_else(wrong)
}

impl List {
    /// Streams the list if that is wanted and supported, and otherwise reads it in pages. A
    /// `revision` of 0 is the newest.
    pub async fn read(
        connection: &Connection,
        prefix: &str,
        is_streamed: bool,
        revision: i64,
    ) -> Result<List, Status> {
        let mut method = match (is_streamed, revision) {
            (false, _) => Method::Pages,
            (true, 0) => Method::Stream,
            (true, _) => Method::StreamedPages,
        };
        loop {
            match List::read_by(method, connection, prefix, revision).await {
                Err(status) if status.code == Status::UNIMPLEMENTED && method != Method::Pages => {}
                // A compaction has overtaken it.
                Err(status) if status.code == Status::OUT_OF_RANGE && revision == 0 => {}
                listed => return listed,
            }
            method = Method::Pages;
        }
    }

    async fn read_by(
        method: Method,
        connection: &Connection,
        prefix: &str,
        revision: i64,
    ) -> Result<List, Status> {
        let limit = if method == Method::Stream {
            0
        } else {
            api::CACHE_PAGE
        };
        let (mut list, mut request) = (List::default(), api::list(prefix, limit));
        request.revision = revision;
        loop {
            let before = list.objects.len();
            let page = match method {
                Method::Pages => list.add_page(connection, &mut request).await?,
                _ => list.add_stream(connection, &mut request).await?,
            };
            if list.revision == 0 {
                list.revision = api::revision(page.header.as_ref());
            }
            let added = (list.objects.len() - before) as i64;
            require(page.more == (page.count > added), "has a wrong count")?;
            if !page.more {
                return Ok(list);
            }
            require(added > 0, "has an empty page")?;
            let rest = (page.count - added).clamp(0, RESERVE_MAX);
            list.objects.reserve(rest as usize);
            if revision == 0 {
                request.revision = list.revision;
            }
        }
    }

    /// Adds the objects of one range, moves `request` past them, and returns the response.
    async fn add_page(
        &mut self,
        connection: &Connection,
        request: &mut pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let page = connection.range(request).await?;
        self.extend(&page.kvs, &mut request.key).await?;
        Ok(page)
    }

    /// The same for a stream, whose last part has the revision and the count.
    async fn add_stream(
        &mut self,
        connection: &Connection,
        request: &mut pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let open = async |channel: Channel| {
            // kube-apiserver fills a cache within its watch, and that requires a leader.
            channel.require_leader((request.limit == 0).then_some(paths::RANGE_STREAM));
            channel.range_stream(request)
        };
        let (mut parts, mut last) = (connection.call(open).await?, pb::RangeResponse::default());
        while let Some(part) = within(CALL_LIMIT, parts.next()).await? {
            last = part.range_response.unwrap_or_default();
            self.extend(&last.kvs, &mut request.key).await?;
        }
        Ok(last)
    }

    /// Adds objects, which must be in order from the key `next` on, and moves that past them.
    async fn extend(&mut self, kvs: &[KeyValue], next: &mut Bytes) -> Result<(), Status> {
        for some in kvs.chunks(OBJECTS_AT_ONCE) {
            let is_sorted = some[0].key >= *next && some.is_sorted_by(|a, b| a.key < b.key);
            require(is_sorted, "is out of order")?;
            *next = [&some[some.len() - 1].key[..], b"\0"].concat().into();
            self.objects
                .extend(some.iter().map(|kv| (hash(&kv.key), version(kv))));
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    pub fn digest(&self) -> u64 {
        let of = |(key, (revision, checksum)): (&u64, &Version)| {
            (key ^ u64::from(*checksum)).wrapping_mul(*revision as u64)
        };
        self.objects.iter().map(of).fold(0, u64::wrapping_add)
    }

    /// How these objects differ from the `expected` ones, if they do.
    pub fn difference(&self, expected: &List) -> Option<String> {
        let (mut missing, mut other) = (0, 0);
        for (key, version) in &expected.objects {
            match self.objects.get(key) {
                None => missing += 1,
                Some(found) => other += usize::from(found != version),
            }
        }
        let extra = self.objects.len() + missing - expected.objects.len();
        let revision = expected.revision;
        (missing + extra + other > 0).then(|| {
            format!(
                "{missing} objects are missing, {extra} are unexpected, {other} differ from the \
                 list at revision {revision}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_described() {
        let list = |objects: [_; 2]| List {
            objects: objects.into(),
            revision: 3,
        };
        let listed = list([(1, (2, 7)), (2, (3, 8))]);
        assert_eq!(listed.difference(&listed), None);
        let said = list([(1, (1, 7)), (3, (3, 8))])
            .difference(&listed)
            .unwrap();
        assert!(said.starts_with("1 objects are missing, 1 are unexpected, 1 differ"));
        assert!(
            list([(1, (2, 7)), (2, (3, 9))])
                .difference(&listed)
                .is_some()
        );
    }
}
