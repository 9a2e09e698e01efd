//! Locks and elections whose calls are abandoned and retried, at every moment of a call and on
//! every pair of members.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, join3, select};
use prost::Message;
use server::rpc::Method;
use testkit::client::pb;
use tests::sim::tasks::{now, sleep};

use crate::client::Client;
use crate::cluster::Cluster;

const ROUND_TRIP_MS: u64 = 4;

/// Time for any call to end that waits for no other.
const AMPLE_MS: u64 = 20 * ROUND_TRIP_MS;

/// The leases of three clients.
const HOLDER: i64 = 1;
const IMPATIENT: i64 = 2;
const RIVAL: i64 = 3;

#[test]
fn retried_lock_has_one_holder() {
    each_case(Method::LockLock, retry_excludes_the_rival);
}

#[test]
fn retried_campaign_has_one_winner() {
    each_case(Method::ElectionCampaign, retry_excludes_the_rival);
}

#[test]
fn abandoned_lock_blocks_nobody() {
    each_case(Method::LockLock, async |case, [first, second]| {
        case.hold(&first).await;
        let abandoned = case.wins(&first, IMPATIENT, case.deadline_ms);
        if !join3(abandoned, case.release(&second), pass_ms(AMPLE_MS))
            .await
            .0
        {
            assert!(case.wins(&second, RIVAL, AMPLE_MS).await, "{case:?}");
        }
    });
}

#[test]
fn holder_keeps_its_lock_when_it_abandons_another_call() {
    each_case(Method::LockLock, async |case, [first, second]| {
        assert!(case.wins(&first, HOLDER, AMPLE_MS).await);
        case.wins(&second, HOLDER, case.deadline_ms).await;
        assert!(!case.wins(&first, RIVAL, AMPLE_MS).await, "{case:?}");
    });
}

#[test]
fn abandoned_retry_withdraws_the_key_that_a_lost_call_has_left() {
    each_case(Method::LockLock, async |case, [first, second]| {
        assert!(case.wins(&first, HOLDER, AMPLE_MS).await);
        let left = pb::PutRequest {
            key: case.key(IMPATIENT),
            lease: IMPATIENT,
            ..Default::default()
        };
        call(&first, Method::KvPut, left).await;
        assert!(!case.wins(&second, IMPATIENT, AMPLE_MS).await);
        case.release(&first).await;
        assert!(case.wins(&first, RIVAL, AMPLE_MS).await, "{case:?}");
    });
}

async fn retry_excludes_the_rival(case: Case, [first, second]: [Client; 2]) {
    case.hold(&first).await;
    let retried = async {
        case.wins(&first, IMPATIENT, case.deadline_ms).await
            || case.wins(&second, IMPATIENT, AMPLE_MS).await
    };
    let (has_won, ..) = join3(retried, case.release(&second), pass_ms(AMPLE_MS)).await;
    assert!(has_won, "the retry still waits: {case:?}");
    let has_won_too = case.wins(&first, RIVAL, AMPLE_MS).await;
    assert!(!has_won_too, "two clients have won: {case:?}");
}

#[derive(Debug)]
struct Case {
    method: Method,
    name: String,
    /// Whether the impatient client has to wait for a holder.
    is_held: bool,
    deadline_ms: u64,
}

impl Case {
    fn key(&self, lease: i64) -> Bytes {
        format!("{}/{lease}", self.name).into()
    }

    async fn hold(&self, client: &Client) {
        assert!(!self.is_held || self.wins(client, HOLDER, AMPLE_MS).await);
    }

    async fn release(&self, client: &Client) {
        pass_ms(2 * ROUND_TRIP_MS).await;
        let delete = pb::DeleteRangeRequest {
            key: self.key(HOLDER),
            ..Default::default()
        };
        call(client, Method::KvDeleteRange, delete).await;
    }

    async fn wins(&self, client: &Client, lease: i64, deadline_ms: u64) -> bool {
        // A campaign without a value has the same encoding.
        let name = self.name.clone().into();
        let call = call(
            client,
            self.method,
            proto::v3lockpb::LockRequest { name, lease },
        );
        // Between two messages, so that no response is lost.
        let deadline = sleep(Duration::from_micros(1000 * deadline_ms + 500));
        matches!(select(pin!(call), pin!(deadline)).await, Either::Left(_))
    }
}

fn each_case(method: Method, story: impl AsyncFn(Case, [Client; 2]) + Copy + 'static) {
    let cluster = Cluster::new(Duration::from_millis(ROUND_TRIP_MS), true);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let client = cluster.connect(leader, 0);
    cluster.run(async move {
        for id in [HOLDER, IMPATIENT, RIVAL] {
            call(
                &client,
                Method::LeaseGrant,
                pb::LeaseGrantRequest { id, ttl: 6000 },
            )
            .await;
        }
    });
    for members in [
        [leader; 2],
        [leader, follower],
        [follower, leader],
        [follower; 2],
    ] {
        let clients = members.map(|member| cluster.connect(member, 0));
        for is_held in [false, true] {
            for deadline_ms in (0..5 * ROUND_TRIP_MS).step_by(2) {
                let name = format!("{members:?} {is_held} {deadline_ms}");
                let case = Case {
                    method,
                    name,
                    is_held,
                    deadline_ms,
                };
                let clients = clients.clone();
                cluster.run(async move { story(case, clients).await });
            }
        }
    }
}

async fn call(client: &Client, method: Method, request: impl Message) {
    let requests = vec![(now(), request.encode_to_vec().into())];
    let mut answers = client.clone().call(method, requests).await;
    answers.remove(0).result.unwrap();
}

async fn pass_ms(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}
