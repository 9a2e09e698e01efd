//! A waiter for a lock or an election keeps its place while it waits, and no longer.

use proto::{v3electionpb as election, v3lockpb as lock};
use server::rpc::Method;
use testkit::client::pb;

use super::*;
use crate::sim::invariants::locks::queue_key;

const NAME: &str = "queue";
const PATIENT: Duration = Duration::from_secs(600);

impl Cluster {
    /// Asks `member` for the lock or the leadership, with `lease`. Returns a second later.
    fn queue_up(
        &self,
        member: &Member,
        method: Method,
        lease: i64,
        deadline: Duration,
    ) -> JoinHandle<Result<(), Error>> {
        self.book.with(|model| model.enqueue(NAME, lease));
        let mut session = self.connect(member, 0).unwrap();
        session.deadline = deadline;
        let asked = spawn_in(OUTSIDE, async move {
            let name = NAME.into();
            match method {
                Method::LockLock => {
                    session
                        .call(method, &lock::LockRequest { name, lease })
                        .await
                }
                _ => {
                    let value = "candidate".into();
                    let request = election::CampaignRequest { name, lease, value };
                    session.call(method, &request).await
                }
            }
        });
        self.wait(1);
        asked
    }

    fn with_holder(&self, method: Method) -> [&Member; 3] {
        let members = self.started();
        for id in 1..=3 {
            self.request(Request::Grant { id, ttl_s: 5000 });
        }
        assert_eq!(
            self.queue_up(members[0], method, 1, PATIENT).take(),
            Some(Ok(()))
        );
        members
    }

    fn release(&self, member: &Member) {
        let session = self.connect(member, 0).unwrap();
        let request = pb::DeleteRangeRequest {
            key: queue_key(NAME, 1),
            ..Default::default()
        };
        let deleted = async move { session.call::<()>(Method::KvDeleteRange, &request).await };
        self.drive("the release", spawn_in(OUTSIDE, deleted))
            .unwrap()
            .unwrap();
        self.wait(2);
    }
}

#[test]
fn waiter_keeps_its_place_when_its_member_falls_behind() {
    for method in [Method::LockLock, Method::ElectionCampaign] {
        scenario(3, |cluster| {
            let [leader, lagging, _] = cluster.with_holder(method);
            let second = cluster.queue_up(lagging, method, 2, PATIENT);
            let third = cluster.queue_up(leader, method, 3, Duration::from_secs(30));
            cluster.withhold(&[(lagging, 0), (lagging, 1)]);
            assert!(cluster.put(0).is_some());
            cluster.wait(6);
            assert!(!lagging.is_fit());
            cluster.release(leader);
            assert_eq!((second.take(), third.take()), (Some(Ok(())), None));
            cluster.wait(30);
        });
    }
}

#[test]
fn retried_waiter_that_gives_up_leaves_the_queue() {
    for method in [Method::LockLock, Method::ElectionCampaign] {
        scenario(3, |cluster| {
            let [leader, killed, other] = cluster.with_holder(method);
            let _first_try = cluster.queue_up(killed, method, 2, Duration::from_secs(5));
            cluster.crash(killed, false);
            let retry = cluster.queue_up(other, method, 2, Duration::from_secs(3));
            let third = cluster.queue_up(leader, method, 3, PATIENT);
            cluster.wait(3);
            assert_eq!(retry.take(), Some(Err(Error::Timeout)));
            cluster.release(leader);
            assert_eq!(third.take(), Some(Ok(())));
        });
    }
}
