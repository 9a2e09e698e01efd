//! The responses of watchers that keep up with busy writers.

use std::time::Duration;

use futures::future::join_all;
use prost::Message;
use server::rpc::Method;
use testkit::client::{create, pb};
use tests::sim::tasks::spawn;

use crate::client::Client;
use crate::cluster::Cluster;

const WRITERS: usize = 8;
const PUTS: usize = 50;

/// Each writer puts its own keys, one at a time.
async fn put_all(client: &Client) {
    let write = async |client: Client, writer| {
        for number in 0..PUTS {
            let request = pb::PutRequest {
                key: format!("k/{writer}/{number}").into(),
                value: vec![0; 100].into(),
                ..Default::default()
            };
            client.ask(Method::KvPut, request).await.unwrap();
        }
    };
    join_all((0..WRITERS).map(|writer| spawn(write(client.clone(), writer)))).await;
}

/// Updates all keys under two watchers of one stream, of which the first may want `prev_kv`.
async fn watch_updates(client: Client, prev_kv: bool) {
    put_all(&client).await;
    client.ask(Method::Defragment, ()).await.unwrap();
    let (mut requests, mut responses) = client.channel.open(Method::Watch, &[]).await.unwrap();
    let mut next = async || pb::WatchResponse::decode(responses.next().await.unwrap().unwrap());
    let mut revision = 0;
    for prev_kv in [prev_kv, false] {
        let request = create(pb::WatchCreateRequest {
            key: "k/".into(),
            range_end: "k0".into(),
            prev_kv,
            ..Default::default()
        });
        requests.send(&[request.encode_to_vec()], false);
        revision = next().await.unwrap().header.unwrap().revision;
    }
    let writer = client.clone();
    let writing = spawn(async move { put_all(&writer).await });
    for revision in (revision + 1..).take(WRITERS * PUTS) {
        for _ in 0..2 {
            let response = next().await.unwrap();
            let events = response.events.iter();
            let revisions = Vec::from_iter(events.map(|it| it.kv.as_ref().unwrap().mod_revision));
            assert_eq!(revisions, [revision]);
            assert_eq!(response.header.unwrap().revision, revision);
            let has_previous = response.events[0].prev_kv.is_some();
            assert_eq!(has_previous, prev_kv && response.watch_id == 0);
        }
    }
    writing.await.unwrap();
}

#[test]
fn stream_that_keeps_up_gets_one_revision_at_a_time_in_order() {
    for member in [Cluster::leader, Cluster::follower] {
        let cluster = Cluster::new(Duration::from_millis(1), true);
        cluster.run(watch_updates(cluster.connect(member(&cluster), 1), false));
    }
}

/// A follower applies a put without reading the value that it replaces.
#[test]
fn previous_values_that_are_not_cached_change_no_response() {
    let cluster = Cluster::new(Duration::from_millis(1), false);
    cluster.run(watch_updates(cluster.connect(cluster.follower(), 1), true));
}
