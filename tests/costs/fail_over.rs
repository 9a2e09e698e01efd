//! What a client of a crashed leader finds at the next member.

use std::time::Duration;

use server::rpc::Method;
use testkit::client::pb;
use tests::sim::tasks::sleep;

use crate::cluster::Cluster;

#[test]
fn watch_that_requires_a_leader_resumes_during_the_election() {
    let cluster = Cluster::new(Duration::from_millis(20), true);
    let core = cluster.core_0(cluster.follower());
    let mut client = cluster.connect(cluster.follower(), 1);
    client.header = Some(("hasleader", "true"));
    cluster.kill(cluster.leader());
    let created = cluster.run(async move {
        while core.context().status.leader().is_some() {
            sleep(Duration::from_millis(1)).await;
        }
        let create = pb::WatchCreateRequest {
            key: "k".into(),
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        client
            .ask(Method::Watch, pb::WatchRequest { request_union })
            .await
    });
    assert_eq!(created.err(), None);
}
