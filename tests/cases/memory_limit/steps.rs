//! The steps that the tests are made of. Each tolerates that a call which timed out took effect.

use std::ops::Range;

use testkit::client::{Client, Status, pb};
use testkit::target::Target;

use super::cluster::{At, Cluster};
use super::keys::{Keys, LARGE};

pub async fn write(cluster: &Cluster, keys: Keys, numbers: Range<u64>) {
    for batch in keys.batches(numbers) {
        let what = format!("the put of keys {batch:?}");
        let puts = keys.puts(batch);
        cluster
            .must(At::Leader, &what, async |it: &Client| it.txn(&puts).await)
            .await;
    }
}

async fn put_one(cluster: &Cluster) -> Result<pb::PutResponse, Status> {
    let put = async |it: &Client| it.put_pair("one", "v").await;
    cluster.call(At::Leader, "a put", put).await
}

/// Puts keys until the index is full, and returns their number.
pub async fn fill(cluster: &Cluster, keys: Keys) -> u64 {
    for batch in keys.batches(0..keys.count_in(384)) {
        let puts = keys.puts(batch.clone());
        let put = async |it: &Client| it.txn(&puts).await;
        let result = cluster.call(At::Leader, "the filling", put).await;
        if result.is_err() {
            cluster.assert_refused(result, "memory limit");
            return batch.start;
        }
    }
    panic!("no put is refused\n{cluster}");
}

/// The documented remedy: deletes keys, fewer at a time if told so, and compacts.
pub async fn free(cluster: &Cluster, keys: Keys, mut numbers: Range<u64>) {
    let most = keys.count_in(8);
    let mut step = most / 8;
    while !numbers.is_empty() {
        let end = numbers.end.min(numbers.start + step);
        let request = keys.delete(numbers.start..end);
        let delete = async |it: &Client| it.delete_range(&request).await;
        let result = cluster.call(At::Leader, "a delete", delete).await;
        if result.is_ok() {
            numbers.start = end;
            step = most.min(step * 2);
            compact(cluster).await;
        } else {
            assert!(step > 1, "one key cannot be deleted: {result:?}\n{cluster}");
            cluster.assert_refused(result, "fewer keys at a time");
            step = step.div_ceil(8);
        }
    }
    until_writable(cluster).await;
}

pub async fn compact(cluster: &Cluster) {
    let revision = revision(cluster).await;
    let call = async |it: &Client| done(it.compact_at(revision, true).await, "been compacted");
    cluster.must(At::Leader, "a compaction", call).await;
}

/// Makes the member write a checkpoint and release its log.
pub async fn defragment(cluster: &Cluster, at: usize) {
    let call = async |it: &Client| it.defragment(&pb::DefragmentRequest {}).await;
    cluster
        .must(At::Member(at), "a defragmentation", call)
        .await;
}

/// Grants a lease that outlasts the test, and returns `keys` on it.
pub async fn leased(cluster: &Cluster, keys: Keys, id: i64) -> Keys {
    let request = pb::LeaseGrantRequest { ttl: 9000, id };
    let call = async |it: &Client| done(it.lease_grant(&request).await, "already exists");
    cluster.must(At::Leader, "a grant", call).await;
    Keys { lease: id, ..keys }
}

pub async fn revoke(cluster: &Cluster, keys: Keys) {
    let request = pb::LeaseRevokeRequest { id: keys.lease };
    let call = async |it: &Client| done(it.lease_revoke(&request).await, "not found");
    cluster.must(At::Leader, "a revoke", call).await;
    let left = count(cluster, At::Leader, keys).await;
    assert_eq!(left, 0, "keys outlive their lease\n{cluster}");
}

pub async fn add_learner(cluster: &mut Cluster, limit_mib: u64) {
    let request = pb::MemberAddRequest {
        peer_urls: vec![cluster.prepare_newcomer(limit_mib)],
        is_learner: true,
    };
    let add = async |it: &Client| {
        let path = "/etcdserverpb.Cluster/MemberAdd";
        done::<pb::MemberAddResponse>(it.unary(path, &request).await, "already exist")
    };
    cluster.must(At::Leader, "a new learner", add).await;
    cluster.restart(cluster.members.len() - 1);
}

pub async fn make_leader(cluster: &Cluster, at: usize) {
    let wait = cluster.wait_for("a move of the leadership");
    while cluster.leader().await != at {
        // An election may get in its way.
        let _ = Target::move_leader(&cluster.targets).await;
        wait.pause().await;
    }
}

/// Overwrites [`LARGE`] values until the others have purged entries that `behind` lacks.
pub async fn outrun(cluster: &Cluster, behind: usize) {
    let entries = |at: usize| {
        let metrics = cluster.members[at].metrics();
        let names = ["stoa_log_committed_entries", "stoa_log_kept_entries"];
        names.map(|name| metrics.get(name).copied().unwrap_or(0.0))
    };
    let others: Vec<usize> = cluster.running().filter(|at| *at != behind).collect();
    let [had, _] = entries(others[0]);
    let has_purged = |at: &usize| {
        let [committed, kept] = entries(*at);
        committed - kept > had
    };
    for _ in 0..12 {
        write(cluster, LARGE, 0..LARGE.count_in(32)).await;
        for at in &others {
            defragment(cluster, *at).await;
        }
        if others.iter().all(has_purged) {
            return;
        }
    }
    let wait = cluster.wait_for("a purge of the logs");
    while !others.iter().all(has_purged) {
        wait.pause().await;
    }
}

pub async fn range(
    cluster: &Cluster,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, Status> {
    let call = async |it: &Client| it.range(&request).await;
    cluster.call(At::Leader, "a range", call).await
}

/// Counts the cluster's keys at the leader, or those that a given member has applied.
pub async fn count(cluster: &Cluster, at: At, keys: Keys) -> u64 {
    let request = pb::RangeRequest {
        count_only: true,
        serializable: matches!(at, At::Member(_)),
        ..keys.all()
    };
    let call = async |it: &Client| it.range(&request).await;
    cluster.must(at, "a count", call).await.count as u64
}

pub async fn revision(cluster: &Cluster) -> i64 {
    let get = async |it: &Client| it.get("one", "").await;
    let response = cluster.must(At::Leader, "a get", get).await;
    response.header.unwrap().revision
}

pub async fn status(cluster: &Cluster, at: usize) -> pb::StatusResponse {
    let call = async |it: &Client| it.status(&pb::StatusRequest {}).await;
    cluster.must(At::Member(at), "a status", call).await
}

pub async fn until_writable(cluster: &Cluster) {
    let wait = cluster.wait_for("the end of refused puts");
    while put_one(cluster).await.is_err() {
        wait.pause().await;
    }
}

pub async fn until_caught_up(cluster: &Cluster, at: usize) {
    let (revision, wait) = (revision(cluster).await, cluster.wait_for("a catch-up"));
    while status(cluster, at).await.header.unwrap().revision < revision {
        wait.pause().await;
    }
}

pub async fn until_healthy(cluster: &Cluster, at: usize, query: &str) {
    let wait = cluster.wait_for("a passed health check");
    while cluster.members[at].health(query).0 != 200 {
        wait.pause().await;
    }
}

pub async fn until_full(cluster: &Cluster, at: usize) {
    let wait = cluster.wait_for("a health check that fails with NOSPACE");
    loop {
        let (code, body) = cluster.members[at].health("");
        if code == 503 && body.contains("ALARM NOSPACE") {
            return;
        }
        wait.pause().await;
    }
}

pub async fn until_metric(cluster: &Cluster, at: usize, name: &str, holds: impl Fn(u64) -> bool) {
    let wait = cluster.wait_for(name);
    while !cluster.members[at].metric(name).is_some_and(&holds) {
        wait.pause().await;
    }
}

/// Waits until the running members have caught up, and compares their hashes.
pub async fn assert_same_hashes(cluster: &Cluster) {
    // A member that has this put has every compaction before it.
    until_writable(cluster).await;
    let request = pb::HashKvRequest {
        revision: revision(cluster).await,
    };
    let mut hashes = Vec::new();
    for at in cluster.running() {
        until_caught_up(cluster, at).await;
        let call = async |it: &Client| it.hash_kv(&request).await;
        let response = cluster.must(At::Member(at), "a hash", call).await;
        hashes.push((response.hash, response.compact_revision));
    }
    let agree = hashes.iter().all(|hash| *hash == hashes[0]);
    assert!(agree, "the members differ: {hashes:?}\n{cluster}");
}

/// Takes the error that says `already` for the success of an earlier attempt.
pub fn done<T>(result: Result<T, Status>, already: &str) -> Result<(), Status> {
    match result {
        Err(status) if !status.message.contains(already) => Err(status),
        _ => Ok(()),
    }
}
