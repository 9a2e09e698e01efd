//! Gets that arrive together on one connection share their stages, and end as each would alone.

use engine::keys::KeyRange;
use engine::request::RangeRequest;
use futures::future::{join, join_all};
use server::rpc::Method;
use testkit::client::pb;

use super::*;
use crate::sim::session::Session;
use crate::sim::store::Store;

fn get(key: &str) -> RangeRequest {
    RangeRequest::all(KeyRange::One(key.to_owned().into()))
}

/// Sends a get of a key on each of two shards. Returns the revisions of the responses.
async fn get_both(session: &Session) -> Vec<Result<i64, Error>> {
    let read = async |shard| Ok(session.range(&get(&key_in(shard))).await?.revision);
    join_all([0, 1].map(read)).await
}

/// Stores values from none to more than a get's allowance, and returns reads of all kinds.
async fn assorted(session: &Session) -> Vec<pb::RangeRequest> {
    let mut reads = Vec::new();
    for (number, bytes) in [0, 1, 300, 3000, 40_000].repeat(4).into_iter().enumerate() {
        let put = PutRequest {
            key: format!("k{:02}", number % 17).into(),
            value: vec![number as u8; bytes].into(),
            ..PutRequest::default()
        };
        let revision = session.put(&put).await.unwrap().revision;
        let changes: [fn(&mut pb::RangeRequest, i64); 10] = [
            |_, _| (),
            |it, at| it.revision = at,
            |it, at| it.revision = at - 1,
            |it, at| it.revision = at + 1000,
            |it, at| it.min_mod_revision = at + 1,
            |it, _| it.keys_only = true,
            |it, _| it.count_only = true,
            |it, _| it.serializable = true,
            |it, _| it.range_end = "k03".into(),
            |it, _| it.key = [&it.key[..], b"/absent"].concat().into(),
        ];
        reads.extend(changes.map(|change| {
            let mut read = pb::RangeRequest {
                key: put.key.clone(),
                ..Default::default()
            };
            change(&mut read, revision);
            read
        }));
    }
    session.compact(4, true).await.unwrap();
    reads.push(pb::RangeRequest::default());
    reads
}

#[test]
fn gets_that_come_together_have_the_responses_of_lone_ones() {
    for (cores, is_cold) in [(1, false), (2, true), (3, false)] {
        let mut cluster = unwatched(3, 0);
        cluster.shape.seal_bytes = 0;
        cluster.shape.page_cache_bytes = if is_cold { 0 } else { 16 << 20 };
        cluster.kept_log_bytes.set(1 << 30);
        (cluster.members()).for_each(|it| it.executors.set((cores, 1)));
        let [leader, follower] = cluster.started();
        let writer = cluster.connect(leader, 0).unwrap();
        let reads = spawn_in(OUTSIDE, async move { assorted(&writer).await });
        let reads = cluster.drive("the puts", reads).unwrap();
        for member in [leader, follower] {
            cluster.wait(1);
            cluster.checkpoint(member);
            let session = cluster.connect(member, member.core_count() - 1).unwrap();
            let reads = reads.clone();
            let compared = spawn_in(OUTSIDE, async move {
                let call = |read| session.call::<pb::RangeResponse>(Method::KvRange, read);
                let together = join_all(reads.iter().map(call)).await;
                assert_eq!(together[10].as_ref().unwrap().kvs[0].value.len(), 3000);
                for (read, response) in reads.iter().zip(together) {
                    assert!(response == call(read).await, "{read:?}");
                }
            });
            cluster.drive("the gets", compared).unwrap();
        }
        cluster.check_nothing_is_left().unwrap();
    }
}

#[test]
fn gets_at_a_member_that_lags_wait_for_an_acknowledged_write() {
    scenario(3, |cluster| {
        let [_, lagging] = cluster.started();
        let session = cluster.connect(lagging, 0).unwrap();
        cluster.withhold(&[(lagging, 1)]);
        let written = cluster.put(1).unwrap();
        let read = spawn_in(OUTSIDE, async move { get_both(&session).await });
        cluster.pass(Duration::from_millis(200)).unwrap();
        cluster.net.drops.take();
        assert_eq!(cluster.drive("the gets", read), Ok(vec![Ok(written); 2]));
    });
}

#[test]
fn get_ends_at_its_own_deadline_while_the_others_wait_on() {
    scenario(3, |cluster| {
        let [_, follower] = cluster.started();
        let session = cluster.connect(follower, 0).unwrap();
        let written = cluster.put(0).unwrap();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::ReadRevision { .. }));
        let mut hasty = session.clone();
        hasty.deadline = Duration::from_millis(50);
        let ended = Rc::new(Cell::new(None));
        let of_hasty = ended.clone();
        // Unlike `Session::call`, it has no timer of its own.
        let impatient = async move {
            let opened = hasty.open(Method::KvRange, b"\x0a\x01k").await;
            let (_requests, mut responses) = opened.unwrap();
            of_hasty.set(Some(hasty.next(Method::KvRange, &mut responses).await));
        };
        let read = async move { join(get_both(&session), impatient).await.0 };
        let read = spawn_in(OUTSIDE, read);
        cluster.pass(Duration::from_millis(100)).unwrap();
        assert_eq!(ended.take(), Some(Err(Error::Timeout)));
        cluster.net.drops.take();
        assert_eq!(cluster.drive("the gets", read), Ok(vec![Ok(written); 2]));
    });
}
