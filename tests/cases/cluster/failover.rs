//! Clients that never retry write through members whose leader, or link to it, is struck.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

use futures::future::{join, join_all};
use testkit::client::{Client, pair, pb, put_op, range_op, run};
use testkit::process::{Process, free_port};
use testkit::proxy::Direction;
use testkit::target::{Kind, Launch, Target};
use testkit::wait;
use tests::partitions::Cluster;

use super::peers::Samples;
use super::{connect, lead};
use crate::loadgen_kubernetes::real::{APISERVER, PEERS};

/// Half of them write through each of the two followers.
const WRITERS: usize = 40;

#[derive(Clone, Copy, Debug)]
enum Strike {
    Kill,
    Freeze,
    CutOff,
}

impl Strike {
    const ALL: [Self; 3] = [Self::Kill, Self::Freeze, Self::CutOff];

    fn inject(self, cluster: &mut Cluster, at: usize) {
        match self {
            Self::Kill => cluster.members[at].kill(),
            Self::Freeze => cluster.members[at].process().signal(libc::SIGSTOP).unwrap(),
            Self::CutOff => cluster.isolate(at).unwrap(),
        }
    }

    /// Returns once the member serves again.
    fn end(self, cluster: &mut Cluster, at: usize) {
        if let Self::Kill = self {
            cluster.members[at].restart().unwrap();
        }
        cluster.heal().unwrap();
        let member = &cluster.members[at];
        wait::until(|| run(async { connect(member).await.get("k", "").await }).is_ok());
    }
}

/// The only client of its key.
struct Writer {
    key: String,
    acknowledged: Cell<i64>,
}

impl Writer {
    /// Makes one write of a kind that changes in turn, and checks all that its response says.
    async fn write(&self, client: &Client) -> Result<(), String> {
        let (key, version) = (&*self.key, self.acknowledged.get());
        let (next, failed) = (pair(key, version.to_string()), |it| format!("{key}: {it}"));
        if version % 2 == 0 {
            let prev_kv = version % 4 == 0;
            let request = pb::PutRequest { prev_kv, ..next };
            let prev = client.put(&request).await.map_err(failed)?.prev_kv;
            let expected = (prev_kv && version > 0).then_some(version);
            assert_eq!(prev.map(|kv| kv.version), expected, "{key}");
        } else {
            let read = pb::RangeRequest {
                key: next.key.clone(),
                ..Default::default()
            };
            let compare = vec![pb::Compare {
                key: next.key.clone(),
                target_union: Some(pb::compare::TargetUnion::Version(version)),
                ..Default::default()
            }];
            let mut success = vec![put_op(next)];
            success.extend((version % 4 == 1).then(|| range_op(read)));
            let (ops, failure) = (success.len(), Vec::new());
            let request = pb::TxnRequest {
                compare,
                success,
                failure,
            };
            let response = client.txn(&request).await.map_err(failed)?;
            assert!(
                response.succeeded && response.responses.len() == ops,
                "{key}"
            );
            let last = response.responses[ops - 1].response.clone();
            if let Some(pb::response_op::Response::ResponseRange(found)) = last {
                assert_eq!(found.kvs[0].version, version + 1, "{key}");
            }
        }
        self.acknowledged.set(version + 1);
        Ok(())
    }
}

/// Waits until each writer has had `count` more writes acknowledged.
async fn more(writers: &[Writer], count: i64) {
    let goals = Vec::from_iter(writers.iter().map(|it| it.acknowledged.get() + count));
    let is_met = |(writer, goal): (&Writer, &i64)| writer.acknowledged.get() >= *goal;
    wait::until_async(async || writers.iter().zip(&goals).all(is_met)).await;
}

/// Returns the writes that the surviving members have recovered or sent again.
fn strike_leader(cluster: &mut Cluster, strike: Strike, writers: &[Writer]) -> f64 {
    let leader = run(Target::leader(&cluster.members));
    let survivors = [1, 2].map(|after| (leader + after) % 3);
    let interrupted = |members: &[Target]| {
        let samples = survivors.map(|at| Samples::of(&members[at]));
        let names = ["stoa_writes_recovered_total", "stoa_writes_resent_total"];
        let of = |samples: &Samples| names.map(|name| samples.sum(name, None));
        samples.iter().flat_map(of).sum::<f64>()
    };
    let (before, is_over) = (interrupted(&cluster.members), Cell::new(false));
    run(async {
        let clients = join_all(survivors.map(|at| connect(&cluster.members[at]))).await;
        let keep_writing = async |(writer, client): (&Writer, &Client)| {
            while !is_over.get() {
                let written = writer.write(client).await;
                written.unwrap_or_else(|why| panic!("{strike:?}: {why}"));
            }
        };
        let load = join_all(writers.iter().zip(clients.iter().cycle()).map(keep_writing));
        let fault = async {
            more(writers, 2).await;
            strike.inject(cluster, leader);
            more(writers, 5).await;
            is_over.set(true);
        };
        join(load, fault).await;
    });
    strike.end(cluster, leader);
    interrupted(&cluster.members) - before
}

/// Three members with TLS and a round trip of 20 ms between them.
fn distant_cluster() -> Cluster {
    let launch = Launch {
        peer_delay: Some(Duration::from_millis(10)),
        peers_secured: true,
        ..Launch::default()
    };
    let cluster = Cluster::start_with(&Kind::Stoa(4), 3, &["--peer-auto-tls"], launch).unwrap();
    catch_up(&cluster.members);
    cluster
}

fn no_write_fails(rounds: usize) {
    let mut cluster = distant_cluster();
    let writers = Vec::from_iter((0..WRITERS).map(|number| Writer {
        key: format!("key/{number:02}"),
        acknowledged: Cell::new(0),
    }));
    for strike in Strike::ALL {
        let strikes = (0..rounds).map(|_| strike_leader(&mut cluster, strike, &writers));
        assert!(
            strikes.sum::<f64>() > 0.0,
            "{strike:?} interrupted no write"
        );
    }
    for member in &cluster.members {
        let stored = run(async { connect(member).await.get("key/", "key0").await }).unwrap();
        let versions = Vec::from_iter(stored.kvs.iter().map(|kv| kv.version));
        assert_eq!(
            versions,
            Vec::from_iter(writers.iter().map(|it| it.acknowledged.get()))
        );
    }
}

/// A new cluster logs origins once all its members are ready. This has each of them learn that.
fn catch_up(members: &[Target]) {
    for member in members {
        let list = pb::MemberListRequest { linearizable: true };
        run(async { connect(member).await.member_list(&list).await }).unwrap();
    }
}

#[test]
#[ignore = "tests/run system"]
fn no_write_fails_when_the_leader_is_struck() {
    no_write_fails(1);
}

#[test]
#[ignore = "tests/run release"]
fn no_write_fails_in_ten_strikes_of_each_kind() {
    no_write_fails(10);
}

/// Keeps eight creations in flight, and prints the HTTP status of each.
const CREATOR: &str = r#"url=https://127.0.0.1:$PORT/api/v1/namespaces/default/configmaps
    post=(curl -ks --noproxy '*' --oauth2-bearer admin -o /dev/null
        --json '{"metadata": {"generateName": "a"}}')
    until "${post[@]}" -f $url; do sleep 0.2; done
    exec "${post[@]}" --parallel --parallel-max 8 --no-progress-meter \
        -w '%{stderr}%{http_code}\n' "$url?fieldManager=m[1-10000000]""#;

#[test]
#[ignore = "tests/run release"]
fn kube_apiserver_returns_no_error_when_the_leader_is_struck() {
    let mut cluster = distant_cluster();
    let (own, port) = (&cluster.members[0], free_port().unwrap().to_string());
    let start = |script, log| {
        let mut bash = Command::new("bash");
        bash.args(["-c", script]).current_dir(own.home());
        bash.env(
            "APISERVER",
            format!("{PEERS}/kubernetes/bin/kube-apiserver"),
        );
        bash.env("ETCD", own.endpoint()).env("PORT", &port);
        Process::spawn(&mut bash, &own.home().join(log)).unwrap()
    };
    let _apiserver = start(APISERVER, "apiserver.log");
    let creator = start(CREATOR, "statuses.log");
    let wait_for_more = || {
        let goal = creator.log_text().lines().count() + 40;
        wait::until(|| creator.log_text().lines().count() >= goal);
    };
    for strike in Strike::ALL {
        run(lead(&cluster.members, 1));
        wait_for_more();
        strike.inject(&mut cluster, 1);
        wait_for_more();
        strike.end(&mut cluster, 1);
    }
    let statuses = creator.log_text();
    let failed = statuses.lines().filter(|it| !"201".starts_with(it));
    assert_eq!(Vec::from_iter(failed), [""; 0]);
}

#[test]
#[ignore = "tests/run system"]
fn write_on_a_connection_that_hangs_is_sent_again() {
    let launch = Launch {
        peer_delay: Some(Duration::ZERO),
        ..Launch::default()
    };
    let members = Target::cluster_as(&Kind::Stoa(1), 3, &[], &launch).unwrap();
    catch_up(&members);
    let leader = run(Target::leader(&members));
    let follower = &members[(leader + 1) % 3];
    members[leader]
        .proxy()
        .unwrap()
        .hang_at(Direction::Requests, b"lost-on-the-way");
    run(async {
        let client = connect(follower).await;
        client.put_pair("lost-on-the-way", "").await.unwrap();
        assert_eq!(
            client.get("lost-on-the-way", "").await.unwrap().kvs[0].version,
            1
        );
    });
    assert_eq!(
        Samples::of(follower).sum("stoa_writes_resent_total", None),
        1.0
    );
}
