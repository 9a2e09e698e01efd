//! A large or unread response holds back its own stream only, and no response's size depends on the
//! number of shards.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use proto::{v3electionpb as election, v3lockpb as lock};
use testkit::client::{
    Client, Receiver, Sender, Windows, create, frame, pair, pb, put_op, range_op, run, txn,
};
use testkit::page::samples;
use testkit::raw::{END_STREAM, Raw, kind, setting};
use testkit::target::{Kind, Target};
use testkit::wait;

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const PUT: &str = "/etcdserverpb.KV/Put";

const MB: usize = 1 << 20;

/// As in gRPC's libraries, a stream that is not read uses up its own window only.
const WINDOWS: Windows = Windows {
    stream: 65_535,
    connection: 1 << 30,
};

/// A server with `mb` values of a megabyte below `large/`, from revision 2 on. It has one core, so
/// that all connections share one budget.
fn server(mb: usize) -> Target {
    let target = Target::start(Kind::Stoa(4), &["--cores", "1"]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..mb {
            let put = client.put_pair(format!("large/{n:02}"), vec![b'v'; MB]);
            put.await.unwrap();
        }
    });
    target
}

fn span(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}

fn large(mb: usize) -> pb::RangeRequest {
    span("large/", &format!("large/{mb:02}"))
}

type Watch = (Sender<pb::WatchRequest>, Receiver<pb::WatchResponse>);

fn watch_of(keys: pb::RangeRequest, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: keys.key,
        range_end: keys.range_end,
        start_revision,
        ..Default::default()
    }
}

async fn watch(client: &Client, request: pb::WatchCreateRequest) -> Watch {
    let (mut requests, mut responses) = client.watch().await.unwrap();
    requests.send(&create(request)).unwrap();
    assert!(responses.next().await.unwrap().unwrap().created);
    (requests, responses)
}

/// Reads `events` events, and returns how many each response had.
async fn cuts(watch: &mut Watch, events: usize) -> Vec<usize> {
    let mut cuts = Vec::new();
    while cuts.iter().sum::<usize>() < events {
        let next = watch.1.next_within(testkit::limit::WAIT_TIMEOUT).await;
        cuts.push(next.unwrap().expect("no silence").events.len());
    }
    cuts
}

/// Waits until the server has queued `mb` of responses since its start.
async fn has_queued(addr: SocketAddr, mb: usize) {
    wait::until_async(async || {
        samples(addr)["etcd_network_client_grpc_sent_bytes_total"] >= (mb * MB) as f64
    })
    .await;
}

/// Makes every kind of call whose response is small.
async fn small_calls_pass(client: &Client) {
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = client.lease_grant(&grant).await.unwrap().id;
    let (mut renewals, mut renewed) = client.keep_alive().await.unwrap();
    let renewal = pb::LeaseKeepAliveRequest { id: lease };
    renewals.send(&renewal).unwrap();
    assert_eq!(renewed.next().await.unwrap().unwrap().ttl, 600);
    let mut events = watch(client, watch_of(span("few/", "few0"), 0)).await;
    for key in ["few/a", "few/b", "few/c"] {
        let put = pb::PutRequest {
            lease,
            prev_kv: true,
            ..pair(key, "1")
        };
        client.put(&put).await.unwrap();
    }
    assert_eq!(cuts(&mut events, 3).await, [1, 1, 1]);
    small_reads_pass(client).await;
    let ttl = pb::LeaseTimeToLiveRequest {
        id: lease,
        keys: true,
    };
    assert_eq!(client.lease_time_to_live(&ttl).await.unwrap().keys.len(), 3);
    let leases = client.lease_leases(&pb::LeaseLeasesRequest {}).await;
    assert!(leases.unwrap().leases.iter().any(|it| it.id == lease));
    let delete = pb::DeleteRangeRequest {
        key: "few/".into(),
        range_end: "few0".into(),
        prev_kv: true,
    };
    let deleted = client.delete_range(&delete).await.unwrap();
    assert_eq!(deleted.prev_kvs.len(), 3);
    queues_pass(client, lease).await;
    let revoke = pb::LeaseRevokeRequest { id: lease };
    client.lease_revoke(&revoke).await.unwrap();
}

async fn small_reads_pass(client: &Client) {
    let (few, all) = (span("few/", "few0"), span("\0", "\0"));
    let with = |change: fn(&mut pb::RangeRequest)| {
        let mut request = all.clone();
        change(&mut request);
        request
    };
    for (request, least) in [
        (span("few/a", ""), 1),
        (span("large/00", ""), 1),
        (few.clone(), 3),
        (with(|it| it.limit = 1), 1),
        (with(|it| it.count_only = true), 0),
        (with(|it| it.keys_only = true), 4),
        (with(|it| it.min_mod_revision = i64::MAX), 0),
    ] {
        let found = client.range(&request).await.unwrap();
        assert!(found.kvs.len() >= least, "{request:?}");
    }
    let gets = vec![range_op(span("few/a", "")); 20];
    let mixed = vec![put_op(pair("other", "1")), range_op(few.clone())];
    for ops in [gets, mixed] {
        let mut request = txn(ops);
        request.compare.push(pb::Compare {
            key: all.key.clone(),
            range_end: all.range_end.clone(),
            result: pb::compare::CompareResult::Greater.into(),
            ..Default::default()
        });
        assert!(client.txn(&request).await.unwrap().succeeded);
    }
    let parts = client.server_stream::<_, pb::RangeStreamResponse>(RANGE_STREAM, &few);
    let part = parts.await.unwrap().next().await.unwrap().unwrap();
    assert_eq!(part.range_response.unwrap().kvs.len(), 3);
}

async fn queues_pass(client: &Client, lease: i64) {
    let name = bytes::Bytes::from("lock");
    let request = lock::LockRequest { name, lease };
    let held = client.unary::<_, lock::LockResponse>("/v3lockpb.Lock/Lock", &request);
    assert!(held.await.unwrap().key.starts_with(b"lock/"));
    let (name, value) = (bytes::Bytes::from("election"), "me".into());
    let leader = election::LeaderRequest { name: name.clone() };
    let campaign = election::CampaignRequest { name, lease, value };
    let won = client.unary("/v3electionpb.Election/Campaign", &campaign);
    let _: election::CampaignResponse = won.await.unwrap();
    let found = client.unary("/v3electionpb.Election/Leader", &leader).await;
    let found: election::LeaderResponse = found.unwrap();
    assert_eq!(found.kv.unwrap().value, "me");
}

/// Small calls pass, and so do large ones while there is memory for them.
async fn all_calls_pass(client: &Client) {
    let small = tokio::time::timeout(testkit::limit::WAIT_TIMEOUT, small_calls_pass(client));
    small.await.expect("a small call is held back");
    assert_eq!(client.range(&large(6)).await.unwrap().kvs.len(), 6);
    cuts(&mut watch(client, watch_of(large(6), 2)).await, 6).await;
}

/// The client allows the largest frames and windows, so only its socket holds the response back.
#[test]
#[ignore = "tests/run system"]
fn a_small_response_goes_out_between_the_frames_of_a_large_one() {
    let target = server(40);
    let settings = [
        (setting::INITIAL_WINDOW_SIZE, 1 << 30),
        (setting::MAX_FRAME_SIZE, (1 << 24) - 1),
    ];
    let mut raw = Raw::connect(target.addr(), &settings).unwrap();
    raw.window(0, 1 << 30).unwrap();
    let list = raw.call(RANGE, &frame(&large(40)), true).unwrap();
    while raw.read().unwrap().stream != list {}
    let put = raw.call(PUT, &frame(&pair("k", "v")), true).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        cuts(&mut watch(&client, watch_of(span("k", ""), 2)).await, 1).await;
    });
    let mut before = 0;
    loop {
        let frame = raw.read().unwrap();
        if frame.stream == put && frame.kind == kind::HEADERS && frame.flags & END_STREAM != 0 {
            break;
        }
        before += frame.payload.len();
    }
    // The sockets' buffers hold up to 10 MB.
    assert!(before < 15 * MB, "{before} bytes came first");
}

#[test]
#[ignore = "tests/run system"]
fn an_unread_watch_holds_back_no_other_call() {
    let target = server(20);
    run(async {
        let client = Client::connect_with(target.addr(), WINDOWS).await.unwrap();
        let mut unread = watch(&client, watch_of(large(20), 2)).await;
        has_queued(target.addr(), 8).await;
        all_calls_pass(&client).await;
        cuts(&mut unread, 20).await;
    });
}

#[test]
#[ignore = "tests/run system"]
fn unread_ranges_and_snapshots_hold_back_no_other_call() {
    let target = server(30);
    run(async {
        let client = Client::connect_with(target.addr(), WINDOWS).await.unwrap();
        let (all, snapshot) = (large(30), pb::SnapshotRequest {});
        let list = client.server_stream::<_, pb::RangeResponse>(RANGE, &all);
        let mut list = list.await.unwrap();
        has_queued(target.addr(), 30).await;
        let mut unread: Vec<Receiver<()>> = Vec::new();
        for _ in 0..4 {
            let path = "/etcdserverpb.Maintenance/Snapshot";
            unread.push(client.server_stream(path, &snapshot).await.unwrap());
            unread.push(client.server_stream(RANGE_STREAM, &all).await.unwrap());
            for key in ["large/01", "large/02"] {
                unread.push(client.server_stream(RANGE, &span(key, "")).await.unwrap());
            }
        }
        all_calls_pass(&client).await;
        assert_eq!(list.next().await.unwrap().unwrap().kvs.len(), 30);
    });
}

/// Each watch is owed 20 MB, and has requests that the server does not take until it is read.
#[test]
#[ignore = "tests/run system"]
fn many_unread_watches_hold_back_no_other_call_and_take_bounded_memory() {
    let target = server(20);
    let rss_mb = || target.process().usage().unwrap().rss_bytes >> 20;
    let before = rss_mb();
    run(async {
        let client = Client::connect_with(target.addr(), WINDOWS).await.unwrap();
        let watches = (0..100).map(|_| watch(&client, watch_of(large(20), 2)));
        let watches = tokio::time::timeout(testkit::limit::WAIT_TIMEOUT, join_all(watches));
        let mut unread = watches.await.expect("a watch is held back");
        has_queued(target.addr(), 100).await;
        let long = create(watch_of(span(&"k".repeat(100_000), ""), 0));
        for (requests, _) in &mut unread[..8] {
            (0..12).for_each(|_| requests.send(&long).unwrap());
        }
        all_calls_pass(&client).await;
        let grown = rss_mb().saturating_sub(before);
        assert!(grown < 600, "{grown} MB");
        cuts(&mut unread[99], 20).await;
    });
}

/// Reads a response until the server is gone, at 200 kB/s: fast enough not to count as stalled.
fn read_slowly(mut raw: Raw, stream: u32) -> std::io::Result<()> {
    loop {
        let frame = raw.read()?;
        if frame.kind == kind::DATA {
            std::thread::sleep(Duration::from_micros(5 * frame.payload.len() as u64));
            raw.window(0, frame.payload.len() as u32)?;
            raw.window(stream, frame.payload.len() as u32)?;
        }
    }
}

/// Seven lists use up the budget, and the readers free enough for one more every 45 s. So a call
/// that queued behind the other lists would wait for a quarter of an hour, on any machine.
#[test]
#[ignore = "tests/run system"]
fn slow_lists_that_use_up_the_budget_hold_back_no_small_call() {
    let target = server(60);
    let addr = target.addr();
    for _ in 0..30 {
        let mut raw = Raw::connect(addr, &[]).unwrap();
        let stream = raw.call(RANGE, &frame(&large(60)), true).unwrap();
        std::thread::spawn(move || read_slowly(raw, stream));
    }
    run(async {
        has_queued(addr, 384).await;
        let client = Client::connect(addr).await.unwrap();
        let small = tokio::time::timeout(testkit::limit::WAIT_TIMEOUT, small_calls_pass(&client));
        small.await.expect("a small call is held back");
    });
}

#[test]
#[ignore = "tests/run release"]
fn watch_history_is_cut_alike_with_any_number_of_shards() {
    for shards in [1, 4, 16] {
        let target = Target::start(Kind::Stoa(shards), &[]).unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            for (prefix, rounds, at_once, bytes) in [("a", 25, 100, 1500), ("b", 10, 4, MB)] {
                for round in 0..rounds {
                    let put = |n| client.put_pair(format!("{prefix}{round}/{n}"), vec![0; bytes]);
                    let puts = join_all((0..at_once).map(put)).await;
                    assert!(puts.iter().all(Result::is_ok));
                }
            }
            let mut small = watch(&client, watch_of(span("a", "b"), 2)).await;
            assert_eq!(cuts(&mut small, 2500).await, [1000, 1000, 500], "{shards}");
            let mut large = watch(&client, watch_of(span("b", "c"), 2)).await;
            assert_eq!(cuts(&mut large, 40).await, [16, 16, 8], "{shards}");
        });
    }
}
