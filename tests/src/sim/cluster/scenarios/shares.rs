//! One connection asks for more than a limit allows, and another is served all the same.

use engine::error::Limit;
use engine::limits::DUMPS_MAX;
use engine::node::frontend::dump::Dump;
use engine::node::frontend::leader::LeaderCall;
use engine::node::options::LoadMax;
use engine::request::connection::ConnectionId;
use engine::request::origin::Origin;
use futures::future::{join, join_all};

use super::*;

const GREEDY: ConnectionId = ConnectionId(1);
const MODEST: ConnectionId = ConnectionId(2);

#[test]
fn one_connection_does_not_get_all_snapshots() {
    let cluster = scripted(1, 0, |_| ());
    let [member] = cluster.started();
    cluster.call(member, async |core| {
        let all = join_all((0..DUMPS_MAX).map(|_| Dump::open(&core)));
        let mut all = GREEDY.scope(all).await;
        assert_eq!(MODEST.scope(Dump::open(&core)).await.err(), None);
        let refusal = all.pop().unwrap().err().unwrap();
        assert_eq!(refusal, Limit::Snapshots.into());
    });
    cluster.check_nothing_is_left().unwrap();
}

#[test]
fn one_connection_does_not_get_all_requests_in_flight() {
    let (requests, bytes) = (24, usize::MAX);
    let cluster = scripted(1, 0, |it| it.load_max = Some(LoadMax { requests, bytes }));
    let [member] = cluster.started();
    cluster.call(member, async move |core| {
        let put = PutRequest {
            key: "k".into(),
            ..PutRequest::default()
        };
        let all = GREEDY.scope(join_all((0..requests).map(|_| core.writes.put(&put))));
        let (mut all, one) = join(all, MODEST.scope(core.writes.put(&put))).await;
        assert_eq!(one.err(), None);
        let refusal = all.pop().unwrap().unwrap_err();
        assert_eq!(refusal, Limit::ConnectionRequests.into());
    });
}

#[test]
fn a_leader_that_refuses_all_requests_hands_over_before_it_stops() {
    let (requests, bytes) = (0, 0);
    let cluster = scripted(3, 0, |it| it.load_max = Some(LoadMax { requests, bytes }));
    let [leader] = cluster.started();
    cluster.call(leader, async |core| {
        assert_eq!(core.leases.list().await, Err(Error::TooManyRequests));
        assert_eq!(core.cluster.hand_over(None).await, Ok(()));
    });
}

/// A call that the leader answers after a millisecond.
struct Forwarded;

impl LeaderCall for Forwarded {
    type Reply = ();
    type Failure = Error;

    async fn run_here(&self) -> Result<(), Error> {
        Err(Error::NoLeader)
    }

    async fn send(&self, _: MemberId, _: Option<Origin>) -> Option<Result<(), Error>> {
        tasks::sleep(Duration::from_millis(1)).await;
        Some(Ok(()))
    }

    async fn wait_visible(&self, _: &()) {}

    fn timed_out(&self) -> Error {
        Error::Timeout
    }
}

#[test]
fn a_follower_forwards_no_more_than_a_connections_share() {
    let (requests, bytes) = (24, usize::MAX);
    let cluster = scripted(3, 0, |it| it.load_max = Some(LoadMax { requests, bytes }));
    let [_, follower] = cluster.started();
    cluster.call(follower, async move |core| {
        let all = GREEDY.scope(join_all((0..requests).map(|_| core.leader.run(Forwarded))));
        let (all, one) = join(all, MODEST.scope(core.leader.run(Forwarded))).await;
        assert_eq!(one, Ok(()));
        assert!(all[0].is_ok() && all[requests - 1].is_err(), "{all:?}");
    });
}
