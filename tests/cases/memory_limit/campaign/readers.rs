//! What the campaign's readers do. Any of it may be refused, but only for a known cause.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use testkit::client::{Client, Receiver, Status, Windows, pb};
use testkit::random::Random;

use super::STORED_MIB;
use crate::memory_limit::keys::{LARGE, WIDE};
use crate::memory_limit::member::Member;
use crate::memory_limit::streams::{SNAPSHOT, Watcher, save_snapshot};

/// Longer than the server lets a reader stall while it needs the memory.
const STALL: Duration = Duration::from_secs(4);
/// A watcher leaves after this silence.
const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub enum Read {
    List,
    SortedList,
    KeyList,
    Pages,
    Stall,
    Watch,
    ResumedWatch,
    Snapshot,
    Hash,
}

/// Makes a random read, and returns which.
pub async fn read(member: &Member, random: &mut Random) -> Read {
    use Read::{Hash, KeyList, List, Pages, ResumedWatch, Snapshot, SortedList, Stall, Watch};
    let all = [
        List,
        SortedList,
        KeyList,
        Pages,
        Stall,
        Watch,
        ResumedWatch,
        Snapshot,
        Hash,
    ];
    let (read, size) = (random.pick(&all), random.between(1, 200) as i64);
    let call = async |client: &Client| match read {
        List => list(client, pb::range_request::SortTarget::Key).await,
        SortedList => list(client, pb::range_request::SortTarget::Value).await,
        KeyList => client.range(&WIDE.page(0, 100 * size)).await.map(drop),
        Pages => pages(client, size).await,
        Stall => stall(member, size).await,
        Watch => follow(Watcher::open(client, everything(0)).await?, None).await,
        ResumedWatch => resume(client, size).await,
        Snapshot => save_snapshot(client, io::sink()).await.map(drop),
        Hash => client
            .hash_kv(&pb::HashKvRequest::default())
            .await
            .map(drop),
    };
    // The member has checked and counted a refusal.
    let _ = member.attempt(&format!("{read:?}"), &call).await;
    read
}

async fn list(client: &Client, by: pb::range_request::SortTarget) -> Result<(), Status> {
    let request = pb::RangeRequest {
        sort_target: by.into(),
        ..LARGE.all()
    };
    let found = client.range(&request).await?.kvs;
    assert_eq!(found.len() as u64, LARGE.count_in(STORED_MIB));
    Ok(())
}

async fn pages(client: &Client, limit: i64) -> Result<(), Status> {
    let requests = [0, 150, 300, 450].map(|from| LARGE.page(from, limit));
    for page in join_all(requests.iter().map(|it| client.range(it))).await {
        assert_eq!(page?.kvs.len() as i64, limit);
    }
    Ok(())
}

/// Leaves a watch, a snapshot and lists unread for a while.
async fn stall(member: &Member, limit: i64) -> Result<(), Status> {
    let windows = Windows {
        stream: 65_535,
        ..Windows::default()
    };
    let client = Client::connect_with(member.addr, windows)
        .await
        .map_err(Status::transport)?;
    let watcher = Watcher::open(&client, everything(0)).await?;
    let snapshot: Receiver<pb::SnapshotResponse> = client
        .server_stream(SNAPSHOT, &pb::SnapshotRequest {})
        .await?;
    let mut lists: Vec<Receiver<pb::RangeResponse>> = Vec::new();
    for from in [0, 150, 300, 450] {
        let request = LARGE.page(from, limit);
        lists.push(
            client
                .server_stream("/etcdserverpb.KV/Range", &request)
                .await?,
        );
    }
    tokio::time::sleep(STALL).await;
    drop(snapshot);
    for page in join_all(lists.iter_mut().map(|it| it.next())).await {
        assert_eq!(page?.unwrap().kvs.len() as i64, limit);
    }
    follow(watcher, None).await
}

async fn resume(client: &Client, revisions_back: i64) -> Result<(), Status> {
    let status = client.status(&pb::StatusRequest {}).await?;
    let from = (status.header.unwrap().revision - revisions_back).max(2);
    // If `from` is the compacted revision, its own events may be gone.
    follow(Watcher::open(client, everything(from)).await?, Some(from)).await
}

/// Reads some responses, and checks that they skip no revision after `last`.
async fn follow(mut watcher: Watcher, mut last: Option<i64>) -> Result<(), Status> {
    for _ in 0..20 {
        let events = watcher.events(PATIENCE).await?;
        if events.is_empty() {
            break;
        }
        for event in events {
            let revision = event.kv.unwrap().mod_revision;
            let follows = last.is_none_or(|last| revision == last || revision == last + 1);
            assert!(follows, "a watch went from {last:?} to {revision}");
            last = Some(revision);
        }
    }
    Ok(())
}

fn everything(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    }
}
