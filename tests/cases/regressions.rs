//! Checks that Stoa does not have known etcd bugs, by issue number. The list comes from etcd's
//! robustness tests and later user reports.
//!
//! | file | etcd issues |
//! |---|---|
//! | `durable` | 13766, 14370, 14685, 17780 |
//! | `apart` | 18667, 20271, 20418 |
//! | `told` | 15220, 17247, 20655 |
//! | `compacted` | 18089, 19179, 22294 |
//! | `behind` | 16839, 17529, 22264 |
//! | `future` | 20221, twice |
//!
//! These tests use one node without authentication, so they do not cover:
//!
//! - 14571: a new member did not build its permission cache from the snapshot and rejected entries
//!   that the others applied.
//! - 15271: a partitioned member received a snapshot and its watches resent old events.
//!   A member restarts to install a checkpoint, which ends its watches.
//! - 18055: of two snapshots in quick succession, the first was purged before it was opened and the
//!   member exited.
//! - The multi-member aspects of 18667, 20221, 20271 and 20418.
//!
//! `STOA_REGRESSION_ETCD=/path/to/etcd` runs the tests against that etcd instead. etcd 3.5.1 has
//! many of these bugs and was used to confirm that the tests can fail.
#![allow(clippy::unwrap_used)]

mod alarms;
mod apart;
mod behind;
mod compacted;
mod durable;
mod future;
mod told;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use testkit::client::{self, Client, Receiver, Sender, create, pb, txn};
use testkit::target::{Kind, Target};
use tests::history::History;

/// Response timeout; long because the machine may be busy.
const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// Starts Stoa, or the etcd in `STOA_REGRESSION_ETCD`.
fn start(shards: u16, extra: &[&str]) -> Target {
    let kind = match std::env::var_os("STOA_REGRESSION_ETCD") {
        Some(path) => Kind::EtcdAt(path.into()),
        None => Kind::Stoa(shards),
    };
    Target::start(kind, extra).unwrap()
}

async fn connect(target: &Target) -> Client {
    let client = Client::connect(target.addr()).await.unwrap();
    client.with_timeout(LIMIT)
}

/// Puts, and returns the revision.
async fn put(client: &Client, key: &str, value: &str) -> i64 {
    let answer = client.put_pair(key, value).await.unwrap();
    answer.header.unwrap().revision
}

/// Deletes one key, and returns the revision.
async fn delete(client: &Client, key: &str) -> i64 {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let request = pb::DeleteRangeRequest {
        key,
        ..Default::default()
    };
    let answer = client.delete_range(&request).await.unwrap();
    assert_eq!(answer.deleted, 1);
    answer.header.unwrap().revision
}

async fn compact(client: &Client, revision: i64, physical: bool) {
    client.compact_at(revision, physical).await.unwrap();
}

async fn defragment(client: &Client) {
    let request = pb::DefragmentRequest::default();
    client.defragment(&request).await.unwrap();
}

/// The store's revision by a linearizable read.
async fn revision(client: &Client) -> i64 {
    let answer = client.get("no such key", "").await.unwrap();
    answer.header.unwrap().revision
}

fn put_op(key: &str, value: &str) -> pb::RequestOp {
    client::put_op(client::pair(key, value))
}

fn delete_op(key: &str) -> pb::RequestOp {
    let request = pb::DeleteRangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..Default::default()
    };
    client::delete_op(request)
}

/// A watch of all keys that begin with `prefix`.
fn watch_of(prefix: &str, start_revision: i64) -> pb::WatchCreateRequest {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    pb::WatchCreateRequest {
        key: Bytes::copy_from_slice(prefix.as_bytes()),
        range_end: end.into(),
        start_revision,
        ..Default::default()
    }
}

/// What one watcher of a [`Stream`] got.
#[derive(Default)]
struct Received {
    history: History,
    created: usize,
    /// The compaction revision of each cancellation.
    ended: Vec<i64>,
    /// Most revisions in one response.
    most: usize,
}

/// A watch stream, and what its watchers got.
struct Stream {
    requests: Sender<pb::WatchRequest>,
    responses: Receiver<pb::WatchResponse>,
    told: BTreeMap<i64, Received>,
    /// The revisions of stream-wide progress notifications.
    notices: Vec<i64>,
}

impl Stream {
    async fn open(client: &Client) -> Stream {
        let (requests, responses) = client.watch().await.unwrap();
        Stream {
            requests,
            responses,
            told: BTreeMap::new(),
            notices: Vec::new(),
        }
    }

    /// Sends a create request without waiting.
    fn ask(&mut self, request: pb::WatchCreateRequest) {
        self.requests.send(&create(request)).unwrap();
    }

    /// Creates a watcher and returns its id.
    async fn create(&mut self, request: pb::WatchCreateRequest) -> i64 {
        self.ask(request);
        loop {
            let response = self.next().await;
            if response.created {
                return response.watch_id;
            }
        }
    }

    /// Returns the next response, after checking it against etcd's watch guarantees.
    async fn next(&mut self) -> pb::WatchResponse {
        let response = self.responses.next_within(LIMIT).await.unwrap();
        let response = response.expect("no silence");
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.watch_id == -1 {
            assert!(!response.canceled, "{response:?}");
            self.notices.push(revision);
            for told in self.told.values_mut().filter(|told| told.ended.is_empty()) {
                told.history.add(&response).unwrap();
            }
            return response;
        }
        let told = self.told.entry(response.watch_id).or_default();
        assert!(
            told.ended.is_empty(),
            "a word to a watcher that was ended: {response:?}"
        );
        if response.created {
            told.created += 1;
        }
        if response.canceled {
            told.ended.push(response.compact_revision);
        }
        let mut revisions: Vec<i64> = response
            .events
            .iter()
            .map(|event| event.kv.as_ref().unwrap().mod_revision)
            .collect();
        revisions.dedup();
        told.most = told.most.max(revisions.len());
        if let Err(broken) = told.history.add(&response) {
            panic!("watcher {}: {broken}", response.watch_id);
        }
        response
    }

    fn last(&self, id: i64) -> i64 {
        self.told.get(&id).map_or(0, |told| told.history.last())
    }
}
