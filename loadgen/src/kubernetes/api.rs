//! The requests of kube-apiserver's storage layer, with the option values that it uses.

use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::{etcdserverpb as pb, mvccpb};

use super::model::{Resource, Verb};
use super::record::{Kind, Record};
use crate::client::Status;
use crate::client::calls::{self, op, prefix_end, unchanged};
pub use crate::client::lazy::{CALL_LIMIT, LazyChannel};

/// The key that the apiservers' compactors use to coordinate.
pub const COMPACT_KEY: &str = "compact_rev_key";
pub const PAGE: i64 = 500;

pub fn put(key: &Bytes, value: &Bytes, lease: i64) -> pb::RequestOp {
    op(Request::RequestPut(pb::PutRequest {
        lease,
        ..calls::put(key.clone(), value.clone())
    }))
}

fn read(key: &Bytes) -> pb::RequestOp {
    op(Request::RequestRange(calls::read(key.clone())))
}

pub fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Extracts the current object from the response to a transaction whose compare failed.
pub fn present(answer: pb::TxnResponse) -> Option<mvccpb::KeyValue> {
    match answer.responses.into_iter().next()?.response? {
        pb::response_op::Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// `GET` of one object. The apiserver's reads are always linearizable.
pub async fn get(line: &LazyChannel, key: &Bytes) -> Result<pb::RangeResponse, Status> {
    let request = pb::RangeRequest {
        key: key.clone(),
        limit: 1,
        ..Default::default()
    };
    line.call(async |channel| channel.range(&request).await)
        .await
}

/// Fetches the current revision, the minimum for a consistent read that starts now.
pub async fn fresh(line: &LazyChannel, prefix: &'static str) -> Result<i64, Status> {
    let key = Bytes::from_static(prefix.as_bytes());
    Ok(revision(get(line, &key).await?.header.as_ref()))
}

/// Reads one page of a list, starting at `key`. A `revision` of 0 means the current one.
pub async fn page(
    line: &LazyChannel,
    prefix: &str,
    key: Bytes,
    revision: i64,
) -> Result<pb::RangeResponse, Status> {
    let request = pb::RangeRequest {
        key,
        range_end: prefix_end(prefix),
        limit: PAGE,
        revision,
        ..Default::default()
    };
    line.call(async |channel| channel.range(&request).await)
        .await
}

pub async fn count(line: &LazyChannel, prefix: &'static str) -> Result<i64, Status> {
    let request = pb::RangeRequest {
        key: Bytes::from_static(prefix.as_bytes()),
        range_end: prefix_end(prefix),
        count_only: true,
        ..Default::default()
    };
    let answer = line
        .call(async |channel| channel.range(&request).await)
        .await?;
    Ok(answer.count)
}

/// Builds the request to watch a resource for changes after `revision`.
pub fn watch(prefix: &'static str, revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: Bytes::from_static(prefix.as_bytes()),
        range_end: prefix_end(prefix),
        start_revision: revision + 1,
        progress_notify: true,
        prev_kv: true,
        ..Default::default()
    }
}

pub fn progress() -> pb::WatchRequest {
    use pb::watch_request::RequestUnion::ProgressRequest;
    pb::WatchRequest {
        request_union: Some(ProgressRequest(pb::WatchProgressRequest {})),
    }
}

/// The transaction that claims a compaction at `revision`. It succeeds only if the compaction key
/// is still at `version`.
pub fn turn(version: i64, revision: i64) -> pb::TxnRequest {
    let key = Bytes::from_static(COMPACT_KEY.as_bytes());
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Version as i32,
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::Version(version)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![put(&key, &revision.to_string().into(), 0)],
        failure: vec![read(&key)],
    }
}

/// Whether kube-apiserver trusts watch progress requests on this etcd version: 3.4.31, 3.5.13 and
/// later. False if the version does not parse.
pub fn has_progress(version: &str) -> bool {
    let plain = version.split(['-', '+']).next().unwrap_or_default();
    let parts: Vec<u64> = plain.split('.').filter_map(|p| p.parse().ok()).collect();
    let &[major, minor, patch] = parts.as_slice() else {
        return false;
    };
    match (major, minor) {
        (3, 4) => patch >= 31,
        (3, 5) => patch >= 13,
        _ => (major, minor) > (3, 5),
    }
}

/// Initial retry backoff. It doubles up to [`WAIT_MAX`].
const WAIT: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(1);

pub struct Write {
    pub verb: Verb,
    pub resource: Resource,
    pub key: Bytes,
    pub value: Bytes,
    /// The object's revision after our last write, or 0 if there was none.
    pub revision: i64,
    /// The lease to attach, or 0 for none.
    pub lease: i64,
    pub due: Instant,
}

enum Attempt {
    Done(i64),
    /// The compare failed. Holds the object's current revision, or 0 if it does not exist.
    Conflict(i64),
}

impl Write {
    /// Builds the transaction. A create (`POST`) requires the key to be absent; an update (`PUT`,
    /// `PATCH`) or `DELETE` requires an unchanged revision.
    fn request(&self) -> pb::TxnRequest {
        let (key, known) = (&self.key, self.revision);
        let delete = pb::DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let (known, change, failure) = match self.verb {
            Verb::Create => (0, put(key, &self.value, self.lease), Vec::new()),
            Verb::Update => (known, put(key, &self.value, 0), vec![read(key)]),
            Verb::Delete => (
                known,
                op(Request::RequestDeleteRange(delete)),
                vec![read(key)],
            ),
        };
        pb::TxnRequest {
            compare: vec![unchanged(key, known)],
            success: vec![change],
            failure,
        }
    }

    async fn attempt(&self, line: &LazyChannel) -> Result<Attempt, Status> {
        let request = self.request();
        let answer = line
            .call(async |channel| channel.txn(&request).await)
            .await?;
        let revision = revision(answer.header.as_ref());
        if answer.succeeded {
            return Ok(Attempt::Done(revision));
        }
        if self.verb == Verb::Create {
            let found = get(line, &self.key).await?;
            let present = found.kvs.first().map_or(0, |kv| kv.mod_revision);
            return Ok(Attempt::Conflict(present));
        }
        let present = present(answer).map_or(0, |kv| kv.mod_revision);
        Ok(Attempt::Conflict(present))
    }

    /// Performs the write with retries. Returns the resulting revision, or `None` if it gave up or
    /// the object no longer exists.
    pub async fn run(mut self, line: &LazyChannel, record: &Record) -> Option<i64> {
        record.sent(self.due);
        let mut wait = WAIT;
        // Set after an error, since the write may or may not have been applied.
        let mut is_unsure = false;
        loop {
            let attempt = self.attempt(line).await;
            record.called();
            match attempt {
                Ok(Attempt::Done(revision)) => {
                    record.acknowledged(self.resource, revision);
                    record.took(Kind::Write(self.verb), self.resource, self.due);
                    return Some(revision);
                }
                Ok(Attempt::Conflict(present)) => {
                    record.bump(|measured| &mut measured.conflicts);
                    let is_there = present > 0;
                    let is_ours = match self.verb {
                        Verb::Create => is_there,
                        Verb::Delete => !is_there,
                        Verb::Update => false,
                    };
                    if is_ours && is_unsure {
                        record.took(Kind::Write(self.verb), self.resource, self.due);
                        return Some(present);
                    }
                    if is_there && self.verb == Verb::Create {
                        // Another client created the object, so adopt it.
                        return Some(present);
                    }
                    // A lower revision means that the server lost an acknowledged write.
                    if present < self.revision {
                        record.measured.borrow_mut().lost += 1;
                    }
                    if !is_there && self.verb != Verb::Create {
                        return None;
                    }
                    self.revision = present;
                }
                Err(status) => {
                    record.failed(&status);
                    is_unsure = true;
                    if status.code == Status::NOT_FOUND || self.due.elapsed() > CALL_LIMIT {
                        record.bump(|measured| &mut measured.missed);
                        return None;
                    }
                    tokio::time::sleep(wait).await;
                    wait = (wait * 2).min(WAIT_MAX);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_notify_is_trusted_by_version() {
        for good in ["3.4.31", "3.5.13", "3.6.0", "3.7.0-rc.1", "4.0.0"] {
            assert!(has_progress(good), "{good}");
        }
        for bad in ["3.4.23", "3.5.12", "3.3.99", "three", "3.6"] {
            assert!(!has_progress(bad), "{bad}");
        }
    }
}
