//! A request is judged by what it is, and meets no queue that it does not need.

use engine::env::activity::Class;
use engine::error::Error;
use engine::request::origin::Warrant;
use engine::request::{DeleteRequest, Op, TxnRequest};
use futures::future::{join, join_all};
use prost::Message;
use server::rpc::Method;
use testkit::client::{create, pb};

use super::*;
use crate::sim::session::Session;
use crate::sim::store::Store;
use crate::sim::tasks::now;

/// A few writes fill the window.
fn with_heavy_writes(nodes: u64) -> Cluster {
    let cluster = without_observer(nodes, 0, |it| {
        // Values leave the memory as soon as they are written.
        (it.seal_bytes, it.page_cache_bytes) = (4 << 10, 0);
    });
    cluster.settings.set(Settings {
        put_weight_bytes: 256 << 10,
        ..Settings::default()
    });
    cluster.start_all();
    cluster
}

fn put(number: usize, value_bytes: usize) -> PutRequest {
    PutRequest {
        key: format!("a/{number:05}").into(),
        value: vec![1; value_bytes].into(),
        ..PutRequest::default()
    }
}

fn get(number: usize) -> RangeRequest {
    RangeRequest::all(KeyRange::One(put(number, 0).key))
}

impl Cluster {
    fn as_client<T: 'static>(
        &self,
        member: &Member,
        calls: impl AsyncFnOnce(Session) -> T + 'static,
    ) -> T {
        let mut session = self.connect(member, 0).unwrap();
        session.deadline = Duration::from_secs(60);
        let calls = spawn_in(OUTSIDE, async move { calls(session).await });
        self.drive("a client", calls).unwrap()
    }

    fn fill(&self, member: &Member, keys: usize, value_bytes: usize) {
        self.as_client(member, async move |session| {
            for first in (0..keys).step_by(100) {
                let puts = (first..first + 100).map(|number| Op::Put(put(number, value_bytes)));
                let txn = TxnRequest {
                    success: puts.collect(),
                    ..TxnRequest::default()
                };
                session.txn(txn).await.unwrap();
            }
        });
    }
}

#[test]
fn busy_connection_of_small_calls_needs_no_turn_of_bulk_work() {
    let cluster = with_heavy_writes(1);
    let member = cluster.await_members().unwrap();
    cluster.fill(member, 200, 2000);
    cluster.executor.starve(Class::Bulk);
    cluster.as_client(member, async |session| {
        let gets = join_all((0..200).map(async |number| session.range(&get(number)).await));
        assert!(gets.await.iter().all(Result::is_ok));
    });
}

#[test]
fn writes_that_have_queued_need_no_turn_of_bulk_work() {
    let cluster = with_heavy_writes(1);
    let member = cluster.await_members().unwrap();
    cluster.executor.starve(Class::Bulk);
    cluster.as_client(member, async |session| {
        let puts = join_all((0..200).map(async |number| session.put(&put(number, 10)).await));
        assert!(puts.await.iter().all(Result::is_ok));
    });
}

#[test]
fn list_is_bulk_work_and_the_gets_on_its_connection_are_not() {
    let cluster = with_heavy_writes(1);
    let member = cluster.await_members().unwrap();
    cluster.fill(member, 500, 2000);
    cluster.executor.starve(Class::Bulk);
    cluster.as_client(member, async |session| {
        let list = async {
            let list = RangeRequest::all(KeyRange::From("a/".into()));
            assert_eq!(session.range(&list).await.unwrap().count, 500);
            now()
        };
        let gets = async {
            for number in 0..10 {
                session.range(&get(number)).await.unwrap();
                tasks::sleep(Duration::from_millis(100)).await;
            }
            crate::sim::executor::current().resume();
            now()
        };
        let (listed_at, resumed_at) = join(list, gets).await;
        assert!(listed_at > resumed_at);
    });
}

#[test]
fn delete_that_has_its_revision_needs_no_turn_of_bulk_work() {
    let cluster = with_heavy_writes(1);
    let member = cluster.await_members().unwrap();
    cluster.fill(member, 5000, 1);
    let cores = cluster.net.serving(member.id).unwrap();
    let order = &cores[0].context().order;
    let before = order.last();
    let _deleted = cluster.begin_call(member, async |core| {
        let delete = DeleteRequest {
            range: KeyRange::From("a/".into()),
            prev_kv: false,
            warrant: Warrant::default(),
        };
        core.writes.delete(delete).await
    });
    let is_numbered = || (order.last() > before).then_some(());
    cluster.drive_until("its revision", is_numbered).unwrap();
    cluster.executor.starve(Class::Bulk);
    cluster.as_client(member, async |session| {
        let mut other = put(0, 1);
        other.key = "0".into();
        session.put(&other).await.unwrap();
    });
}

#[test]
fn watchers_that_keep_up_need_no_turn_of_bulk_work() {
    let cluster = with_heavy_writes(3);
    let leader = cluster.await_members().unwrap();
    cluster.fill(leader, 100, 2000);
    cluster.wait(2);
    let [_, follower] = cluster.elected();
    cluster.executor.starve(Class::Bulk);
    cluster.as_client(follower, async |session| {
        let watch = create(pb::WatchCreateRequest {
            key: put(0, 0).key,
            prev_kv: true,
            ..Default::default()
        });
        let mut streams = Vec::new();
        for _ in 0..100 {
            let mut stream = session
                .open(Method::Watch, &watch.encode_to_vec())
                .await
                .unwrap();
            session.next(Method::Watch, &mut stream.1).await.unwrap();
            streams.push(stream);
        }
        session.put(&put(0, 1)).await.unwrap();
        join_all(streams.iter_mut().map(async |(_, responses)| {
            let response = session
                .next(Method::Watch, responses)
                .await
                .unwrap()
                .unwrap();
            let event = pb::WatchResponse::decode(response)
                .unwrap()
                .events
                .remove(0);
            assert_eq!(event.prev_kv.unwrap().value.len(), 2000);
        }))
        .await;
    });
}

/// A response that was encoded at once would hold its core's short work for all its megabytes.
#[test]
fn history_of_several_watchers_is_encoded_only_as_bulk_work() {
    let cluster = without_observer(1, 0, |it| it.segment_bytes = 1 << 20);
    cluster.start_all();
    let member = cluster.await_members().unwrap();
    cluster.as_client(member, async |session| {
        session.put(&put(0, 1)).await.unwrap();
    });
    cluster.fill(member, 100, 3000);
    cluster.executor.starve(Class::Bulk);
    let watch = create(pb::WatchCreateRequest {
        key: "a/".into(),
        range_end: "a0".into(),
        start_revision: 1,
        ..Default::default()
    });
    let served = Rc::new(Cell::new(0));
    for _ in 0..6 {
        let mut session = cluster.connect(member, 0).unwrap();
        session.deadline = Duration::from_secs(60);
        let (watch, served) = (watch.encode_to_vec(), served.clone());
        drop(spawn_in(OUTSIDE, async move {
            let mut stream = session.open(Method::Watch, &watch).await.unwrap();
            for _ in ["created", "events"] {
                session.next(Method::Watch, &mut stream.1).await.unwrap();
            }
            served.update(|count| count + 1);
        }));
    }
    cluster.wait(1);
    cluster.executor.resume();
    let cores = cluster.net.serving(member.id).unwrap();
    let counts = || cores[0].context().watching.with(|hub| hub.counts());
    let is_read = || (counts().pending_events > 0).then_some(());
    cluster.drive_until("the history", is_read).unwrap();
    cluster.executor.starve(Class::Bulk);
    cluster.wait(1);
    let sent = |it: &Rc<crate::sim::member::Server>| it.clients.counters.sent_bytes.get();
    assert!(member.servers.borrow().iter().map(sent).sum::<u64>() < 60_000);
    cluster.executor.resume();
    cluster.wait(1);
    assert_eq!(served.get(), 6);
}

#[test]
fn without_a_leader_a_queue_of_writes_delays_no_failure() {
    let cluster = with_heavy_writes(3);
    cluster.await_members().unwrap();
    let [leader, survivor, other] = cluster.elected();
    cluster.crash(leader, false);
    cluster.crash(other, false);
    cluster.wait(5);
    let request_timeout = Duration::from_secs(5) + 2 * cluster.election_timeout();
    cluster.as_client(survivor, async move |session| {
        let failure = async |session: &Session, delay_ms| {
            tasks::sleep(Duration::from_millis(delay_ms)).await;
            let began = now();
            (session.put(&put(0, 10)).await.unwrap_err(), now() - began)
        };
        let mut strict = session.clone();
        strict.requires_leader = true;
        let others = join_all((0..100).map(|number| failure(&session, 100 * number)));
        let (others, (error, took)) = join(others, failure(&strict, 2000)).await;
        assert_eq!(error, Error::NoLeader);
        assert!(took < Duration::from_millis(10), "{took:?}");
        for (error, took) in others {
            assert_eq!(error, Error::Timeout);
            assert!(
                took.abs_diff(request_timeout) < Duration::from_millis(100),
                "{took:?}"
            );
        }
    });
}
