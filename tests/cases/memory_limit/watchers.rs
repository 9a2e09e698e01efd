//! Watchers that have left leave their memory to others.

use testkit::client::{Client, create, pb, run};

use super::cluster::Cluster;
use super::keys::LARGE;
use super::steps;
use super::streams::Watcher;

const WATCHERS: usize = 40_000;
const ALLOCATED: &str = "stoa_memory_allocated_bytes";

#[test]
#[ignore = "tests/run system"]
fn watchers_that_have_left_keep_no_memory() {
    let cluster = Cluster::start(&[256]);
    let member = &cluster.members[0];
    run(async {
        steps::until_writable(&cluster).await;
        let before = member.metric(ALLOCATED).unwrap();
        let mut lasting = Vec::new();
        for has_ranges in [false, true, false] {
            let client = Client::connect(member.addr).await.unwrap();
            let (mut requests, mut responses) = client.watch().await.unwrap();
            for first in (0..WATCHERS).step_by(1000) {
                for number in first..first + 1000 {
                    let end = has_ranges.then(|| format!("w{number}z"));
                    let watch = pb::WatchCreateRequest {
                        key: format!("w{number}").into(),
                        range_end: end.unwrap_or_default().into(),
                        ..Default::default()
                    };
                    requests.send(&create(watch)).unwrap();
                }
                for _ in 0..1000 {
                    let created = responses.next().await.unwrap().unwrap();
                    assert!(!created.canceled, "{}", created.cancel_reason);
                }
            }
            // It comes last, and outlasts the others.
            lasting.push(Watcher::open(&client, LARGE.watch()).await.unwrap());
        }
        steps::until_metric(&cluster, 0, ALLOCATED, |it| it < before + (4 << 20)).await;
    });
}
