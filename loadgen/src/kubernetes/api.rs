//! The requests of kube-apiserver's storage layer, with the option values that it uses.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::{etcdserverpb as pb, mvccpb};

use crate::client::calls::{self, op, prefix_end, unchanged};
use crate::model::{Release, Verb};

/// The key that an apiserver's health check reads.
pub const HEALTH_KEY: &str = "/registry/health";
/// Page size of the list that fills a cache.
pub const CACHE_PAGE: i64 = 10_000;
/// Page size of client-go's lists.
pub const CLIENT_PAGE: i64 = 500;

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
pub fn get(key: impl Into<Bytes>) -> pb::RangeRequest {
    pb::RangeRequest {
        limit: 1,
        ..calls::read(key)
    }
}

/// Matches no object. Its response has the revision that a consistent read must reach.
pub fn current_revision(prefix: &str) -> pb::RangeRequest {
    get(prefix.trim_end_matches('/').to_owned())
}

/// The first page of a list. A `limit` of 0 means no limit.
pub fn list(prefix: &str, limit: i64) -> pb::RangeRequest {
    pb::RangeRequest {
        range_end: prefix_end(prefix),
        limit,
        ..calls::read(prefix.to_owned())
    }
}

pub fn count(prefix: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        count_only: true,
        ..list(prefix, 0)
    }
}

/// A create (`POST`) requires the key to be absent. An update (`PUT`, `PATCH`) or `DELETE` requires
/// it to be at `revision`, and otherwise reads it.
pub fn write(verb: Verb, key: &Bytes, value: &Bytes, revision: i64, lease: i64) -> pb::TxnRequest {
    let (revision, change, failure) = match verb {
        Verb::Create => (0, put(key, value, lease), Vec::new()),
        Verb::Update => (revision, put(key, value, lease), vec![read(key)]),
        Verb::Delete => {
            let delete = pb::DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            };
            (
                revision,
                op(Request::RequestDeleteRange(delete)),
                vec![read(key)],
            )
        }
    };
    pb::TxnRequest {
        compare: vec![unchanged(key, revision)],
        success: vec![change],
        failure,
    }
}

/// Watches a resource for changes after `revision`.
pub fn watch(prefix: &str, revision: i64, release: Release) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix),
        start_revision: revision + 1,
        progress_notify: true,
        prev_kv: release.watches_previous_values(),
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
pub fn claim_compaction(key: Bytes, version: i64, revision: i64) -> pb::TxnRequest {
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
