//! A member whose two peers are dead must accept and reject the same requests as etcd, with the
//! same errors.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use testkit::client::{Client, Status, create, pb, run};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::page::page;
use testkit::process::{Process, free_port};
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::history::all_keys;

use super::{answered, connect, kinds, put};

/// The gRPC code and message for each request; code 0 is success.
type Story = BTreeMap<&'static str, (u32, String)>;

const NO_LEADER: &str = "etcdserver: no leader";

fn told<T>(answer: Result<T, Status>) -> (u32, String) {
    match answer {
        Ok(_) => (0, String::new()),
        Err(status) => (status.code, status.message),
    }
}

/// Waits until the member knows that there is no leader.
async fn alone(client: &Client) {
    let deadline = Deadline::start();
    loop {
        deadline.check();
        let status = client.status(&pb::StatusRequest {}).await.unwrap();
        if status.leader == 0 {
            assert_eq!(status.errors, [NO_LEADER]);
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

/// Collects the responses to requests without `hasleader` metadata. Most take several seconds.
async fn without_metadata(client: &Client, lease: i64) -> Story {
    let read = pb::RangeRequest {
        key: "k".into(),
        ..Default::default()
    };
    let serializable = pb::RangeRequest {
        serializable: true,
        ..read.clone()
    };
    let left = pb::LeaseTimeToLiveRequest {
        id: lease,
        keys: false,
    };
    let renewal = async {
        let (mut requests, mut answers) = client.keep_alive().await?;
        requests.send(&pb::LeaseKeepAliveRequest { id: lease })?;
        answers.next().await
    };
    let [newest, known] = [true, false].map(|linearizable| pb::MemberListRequest { linearizable });
    let revoke = pb::LeaseRevokeRequest { id: lease };
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
    let alarms = pb::AlarmRequest::default();
    let (put, get, left, renewal, newest, revoke, grant, alarms, compacted) = tokio::join!(
        client.put_pair("k", "w"),
        client.range(&read),
        client.lease_time_to_live(&left),
        renewal,
        client.member_list(&newest),
        client.lease_revoke(&revoke),
        client.lease_grant(&grant),
        client.alarm(&alarms),
        client.compact_at(2, false),
    );
    BTreeMap::from([
        ("put", told(put)),
        ("get", told(get)),
        ("serializable get", told(client.range(&serializable).await)),
        ("time to live", told(left)),
        ("renewal", told(renewal)),
        ("newest members", told(newest)),
        ("known members", told(client.member_list(&known).await)),
        ("revoke", told(revoke)),
        ("grant", told(grant)),
        ("alarms", told(alarms)),
        ("compaction", told(compacted)),
        (
            "leases",
            told(client.lease_leases(&pb::LeaseLeasesRequest {}).await),
        ),
        (
            "hash",
            told(client.hash_kv(&pb::HashKvRequest::default()).await),
        ),
    ])
}

fn pages(addr: SocketAddr) -> Vec<(u16, String)> {
    let paths = [
        "/health",
        "/health?serializable=true",
        "/livez",
        "/readyz/serializable_read",
        "/readyz/linearizable_read",
    ];
    paths.map(|path| page(addr, path).unwrap()).to_vec()
}

/// Kills both other members while streams are open, and restarts them at the end.
async fn lose_the_others(targets: &mut [Target]) -> (Story, Vec<(u16, String)>) {
    let left = (Target::leader(targets).await + 1) % 3;
    let plain = connect(&targets[left]).await;
    let wants_leader = connect(&targets[left]).await;
    let wants_leader = wants_leader.with_metadata(&[("hasleader", "true")]);
    put(&plain, "k", "v").await;
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 3600 };
    let lease = wants_leader.lease_grant(&grant).await.unwrap().id;
    let (mut watch, mut events) = plain.watch().await.unwrap();
    watch.send(&create(all_keys(0))).unwrap();
    assert!(events.next().await.unwrap().unwrap().created);
    let (mut led_watch, mut led_events) = wants_leader.watch().await.unwrap();
    led_watch.send(&create(all_keys(0))).unwrap();
    assert!(led_events.next().await.unwrap().unwrap().created);
    let (mut renewals, mut renewed) = wants_leader.keep_alive().await.unwrap();
    renewals
        .send(&pb::LeaseKeepAliveRequest { id: lease })
        .unwrap();
    assert_eq!(renewed.next().await.unwrap().unwrap().ttl, 3600);

    let others = [(left + 1) % 3, (left + 2) % 3];
    others.iter().for_each(|at| targets[*at].kill());
    alone(&plain).await;
    let refusal = (14, NO_LEADER.to_owned());
    assert_eq!(told(wants_leader.put_pair("k", "w").await), refusal);
    assert_eq!(told(wants_leader.get("k", "").await), refusal);
    let status = wants_leader.status(&pb::StatusRequest {}).await;
    assert_eq!(told(status), refusal);
    let (_requests, mut answers) = wants_leader.watch().await.unwrap();
    assert_eq!(told(answers.next_within(WAIT_TIMEOUT).await), refusal);
    // Streams that were already open fail later.
    assert_eq!(told(led_events.next_within(WAIT_TIMEOUT).await), refusal);
    assert_eq!(told(renewed.next_within(WAIT_TIMEOUT).await), refusal);
    let story = without_metadata(&plain, lease).await;
    let pages = pages(targets[left].addr());

    // A stream without `hasleader` survives.
    others.iter().for_each(|at| targets[*at].restart().unwrap());
    wait::until_async(async || plain.put_pair("k", "new").await).await;
    let is_new = |event: &pb::Event| event.kv.as_ref().is_some_and(|kv| kv.value == "new");
    while !events
        .next()
        .await
        .unwrap()
        .unwrap()
        .events
        .iter()
        .any(is_new)
    {}
    (story, pages)
}

#[test]
#[ignore = "tests/run release"]
fn leaderless_errors_match_etcd() {
    let mut stories = Vec::new();
    for kind in super::COMPARED {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        stories.push((kind, run(lose_the_others(&mut targets))));
    }
    let is_same = |two: &[(Kind, _)]| two[0].1 == two[1].1;
    assert!(stories.windows(2).all(is_same), "{stories:#?}");
}

/// The leader hangs without disconnecting, and the others lack a quorum.
#[test]
#[ignore = "tests/run compat"]
fn write_to_hung_leader_times_out() {
    for kind in kinds() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let leads = Target::leader(&targets).await;
            let client = connect(&targets[(leads + 1) % 3]).await;
            put(&client, "k", "v").await;
            targets[(leads + 2) % 3].kill();
            targets[leads].process().signal(libc::SIGSTOP).unwrap();
            let (code, text) = told(client.put_pair("k", "w").await);
            // The second error occurs if the member already knew that there is no leader.
            let timed_out = code == 14 && text.starts_with("etcdserver: request timed out");
            let found_none = code == 4 && text == "context deadline exceeded";
            assert!(timed_out || found_none, "{kind:?}: {code} {text}");
        });
    }
}

/// A leader does not notice immediately that it has lost its quorum.
#[test]
#[ignore = "tests/run compat"]
fn uncommittable_requests_time_out() {
    for kind in kinds() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let leads = Target::leader(&targets).await;
            let client = connect(&targets[leads]).await;
            put(&client, "k", "v").await;
            for other in [(leads + 1) % 3, (leads + 2) % 3] {
                targets[other].kill();
            }
            let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
            let raise = pb::AlarmRequest {
                action: 1,
                member_id: 0,
                alarm: 1,
            };
            let (granted, compacted, raised, put) = tokio::join!(
                client.lease_grant(&grant),
                client.compact_at(1, false),
                client.alarm(&raise),
                client.put_pair("k", "w"),
            );
            for (code, text) in [told(granted), told(compacted), told(raised), told(put)] {
                let timed_out = code == 14 && text.starts_with("etcdserver: request timed out");
                // On a busy machine it may have noticed already.
                let found_none = code == 4 && text == "context deadline exceeded";
                assert!(timed_out || found_none, "{kind:?}: {code} {text}");
            }
        });
    }
}

/// Without the deadline the follower would wait five seconds for the leader and report a timeout.
#[test]
#[ignore = "tests/run system"]
fn a_forwarded_write_ends_at_its_deadline_and_is_never_repeated() {
    let targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    run(async {
        let leader = Target::leader(&targets).await;
        let client = connect(&targets[(leader + 1) % 3]).await;
        put(&client, "other", "v").await;
        let signal = |signal| {
            for paused in [leader, (leader + 2) % 3] {
                targets[paused].process().signal(signal).unwrap();
            }
        };
        signal(libc::SIGSTOP);
        let hurried = client.clone().with_metadata(&[("grpc-timeout", "100m")]);
        assert_eq!(told(hurried.put_pair("k", "v").await).0, 4);
        signal(libc::SIGCONT);
        put(&client, "other", "w").await;
        let found = answered(async || client.get("k", "").await).await;
        assert!(found.kvs.iter().all(|kv| kv.version == 1), "{found:?}");
    });
}

/// Monitoring must be able to see that there is no leader.
#[test]
#[ignore = "tests/run compat"]
fn monitoring_is_served_before_there_is_a_leader() {
    for kind in kinds() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        targets.iter_mut().for_each(Target::kill);
        let addr = SocketAddr::from(([127, 0, 0, 1], free_port().unwrap()));
        targets[0].set_extra(&["--listen-metrics-urls", &format!("http://{addr}")]);
        let log = targets[0].home().join("alone");
        let _alone = Process::spawn(&mut targets[0].command(), &log).unwrap();
        let begun = Instant::now();
        let metrics = loop {
            match page(addr, "/metrics") {
                Ok((_, text)) => break text,
                Err(error) => assert!(begun.elapsed() < WAIT_TIMEOUT, "{kind:?}: {error}"),
            }
        };
        assert!(metrics.contains("\netcd_server_has_leader 0\n"), "{kind:?}");
        assert_eq!(page(addr, "/livez").unwrap().0, 200, "{kind:?}");
        assert_eq!(page(addr, "/readyz").unwrap().0, 503, "{kind:?}");
    }
}
