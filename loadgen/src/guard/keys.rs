//! Finds and deletes generated keys without touching any other.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use super::names::is_generated;
use super::servers::Servers;
use crate::client::calls::{self, prefix_end};
use crate::client::{Channel, Status};

/// Keys in the first and in the largest page of a listing. The first is small because it may be of
/// a live cluster, and etcd reads the values even to list the keys.
const PAGES: (i64, i64) = (16, 8192);

/// How often a prefix is listed and deleted before its keys count as someone's ongoing writes.
const PASSES: usize = 5;

/// A listing of a prefix, page by page.
struct Listing {
    request: pb::RangeRequest,
    has_more: bool,
}

impl Listing {
    fn of(prefix: &str) -> Listing {
        let request = pb::RangeRequest {
            range_end: prefix_end(prefix),
            limit: PAGES.0,
            keys_only: true,
            ..calls::read(prefix.to_owned())
        };
        Listing {
            request,
            has_more: true,
        }
    }

    /// The next keys, and the revision at which they were read.
    async fn next(&mut self, servers: &Servers) -> Result<Option<(Vec<Bytes>, i64)>, Status> {
        if !self.has_more {
            return Ok(None);
        }
        let page = servers.range(&self.request).await?;
        let keys: Vec<Bytes> = page.kvs.into_iter().map(|kv| kv.key).collect();
        let Some(last) = keys.last() else {
            return Ok(None);
        };
        self.has_more = page.more;
        self.request.key = successor(last);
        self.request.limit = (self.request.limit * 8).min(PAGES.1);
        Ok(Some((keys, page.header.unwrap_or_default().revision)))
    }
}

fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// What a prefix holds.
pub enum Content {
    Empty,
    Generated,
    /// At least this key, which no command generates.
    Foreign(Bytes),
}

pub async fn survey(servers: &Servers, prefix: &str) -> Result<Content, Status> {
    let (mut listing, mut content) = (Listing::of(prefix), Content::Empty);
    while let Some((keys, _)) = listing.next(servers).await? {
        if let Some(key) = keys.into_iter().find(|key| !is_generated(key)) {
            return Ok(Content::Foreign(key));
        }
        content = Content::Generated;
    }
    Ok(content)
}

/// The number of keys under `prefix`, and the revision at which they were counted.
pub async fn count(servers: &Servers, prefix: &str) -> Result<(u64, i64), Status> {
    let mut request = Listing::of(prefix).request;
    request.count_only = true;
    let answer = servers.range(&request).await?;
    let revision = answer.header.unwrap_or_default().revision;
    Ok((answer.count.unsigned_abs(), revision))
}

/// Whether the store has a key that is under none of `prefixes`.
pub async fn exists_outside(servers: &Servers, prefixes: &[String]) -> Result<bool, Status> {
    let mut prefixes = prefixes.to_vec();
    prefixes.sort_unstable();
    prefixes.dedup();
    // As a key this is the first possible one; as a range end it means no end.
    let edge = || [Bytes::from_static(b"\0")].into_iter();
    let starts = edge().chain(prefixes.iter().map(|prefix| prefix_end(prefix)));
    let ends = prefixes.iter().map(|prefix| Bytes::from(prefix.clone()));
    for (key, range_end) in starts.zip(ends.chain(edge())) {
        let gap = pb::RangeRequest {
            range_end,
            count_only: true,
            ..calls::read(key)
        };
        if servers.range(&gap).await?.count > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the generated keys under `prefix`. Returns whether it holds others.
pub async fn delete(servers: &Servers, prefix: &str) -> Result<bool, Status> {
    for _ in 0..PASSES {
        let (mut has_foreign, mut had_generated) = (false, false);
        let mut listing = Listing::of(prefix);
        while let Some((keys, revision)) = listing.next(servers).await? {
            has_foreign |= !keys.iter().all(|key| is_generated(key));
            // A compaction keeps the tombstones of the newest revision, so that gets only one.
            let (most, newest) = keys.split_at(keys.len() - 1);
            let runs = [most, newest].map(|part| part.split(|key| !is_generated(key)));
            for run in runs.into_iter().flatten() {
                let (Some(first), Some(last)) = (run.first(), run.last()) else {
                    continue;
                };
                had_generated = true;
                let request = delete_unchanged(first, successor(last), revision);
                let delete = async |channel: Channel| channel.txn(&request).await;
                servers.call(delete).await?;
            }
        }
        if !had_generated {
            return Ok(has_foreign);
        }
    }
    let text = format!("something keeps writing keys below {prefix}");
    Err(Status::new(Status::ABORTED, text))
}

/// Deletes a range unless a key was created in it after `revision`.
fn delete_unchanged(key: &Bytes, range_end: Bytes, revision: i64) -> pb::TxnRequest {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Less as i32,
        target: pb::compare::CompareTarget::Create as i32,
        key: key.clone(),
        range_end: range_end.clone(),
        target_union: Some(pb::compare::TargetUnion::CreateRevision(revision + 1)),
    };
    let delete = pb::DeleteRangeRequest {
        key: key.clone(),
        range_end,
        prev_kv: false,
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![calls::op(Request::RequestDeleteRange(delete))],
        failure: Vec::new(),
    }
}
