//! Locks, elections, leases and watches held by etcdctl survive fail-overs: holders keep them and
//! waiters acquire them next. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use proto::v3lockpb as lo;
use testkit::client::{Client, Status, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::Process;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::snapshots::{LEVEL, command, said, tools};

use super::{answered, connect};

/// Session TTL, longer than any fail-over on a busy machine.
const TTL: &str = "--ttl=60";

/// Runs etcdctl against all endpoints.
struct Ctl {
    path: std::path::PathBuf,
    endpoints: String,
    home: std::path::PathBuf,
}

impl Ctl {
    fn of(targets: &[Target]) -> Ctl {
        let [path, ..] = tools(LEVEL);
        let endpoints: Vec<String> = targets.iter().map(Target::endpoint).collect();
        Ctl {
            path,
            endpoints: endpoints.join(","),
            home: targets[0].home().to_owned(),
        }
    }

    fn start(&self, name: &str, args: &[&str]) -> Process {
        let args = [&["--endpoints", &self.endpoints], args].concat();
        Process::spawn(&mut command(&self.path, &args), &self.home.join(name)).unwrap()
    }

    fn ok(&self, args: &[&str]) -> String {
        let args = [&["--endpoints", &self.endpoints], args].concat();
        said(command(&self.path, &args)).unwrap()
    }

    /// Waits until `prefix` has exactly `count` keys.
    fn until_there(&self, prefix: &str, count: usize) {
        wait::until(|| {
            self.ok(&["get", "--prefix", "--keys-only", prefix])
                .matches(prefix)
                .count()
                == count
        });
    }
}

/// What a command printed, without what the client library logs.
fn printed(process: &Process) -> String {
    let log = process.log_text();
    let lines = log.lines().filter(|line| !line.starts_with('{'));
    lines.collect::<Vec<_>>().join("\n")
}

/// Kills the leader, waits for a new one and restarts the old one.
fn fail_over(targets: &mut [Target]) {
    let leads = run(Target::leader(targets));
    targets[leads].kill();
    run(Target::leader(targets));
    targets[leads].restart().unwrap();
}

fn goes_through_fail_overs(kind: &Kind) {
    let mut targets = Target::cluster(kind, 3, &[]).unwrap();
    let ctl = Ctl::of(&targets);
    let mut owner = ctl.start("owner", &["lock", "l", TTL]);
    owner.wait_for_line("l/", 0, WAIT_TIMEOUT).unwrap();
    let mut waits = ctl.start("waits", &["lock", "l", TTL]);
    ctl.until_there("l/", 2);
    let mut elected = ctl.start("elected", &["elect", "e", "one"]);
    elected.wait_for_line("one", 0, WAIT_TIMEOUT).unwrap();
    let mut observer = ctl.start("observer", &["elect", "-l", "e"]);
    observer.wait_for_line("one", 0, WAIT_TIMEOUT).unwrap();
    let mut candidate = ctl.start("candidate", &["elect", "e", "two"]);
    ctl.until_there("e/", 2);
    let lease = ctl.ok(&["lease", "grant", "9"]);
    let lease = lease.split_whitespace().nth(1).unwrap().to_owned();
    let mut renewal = ctl.start("renewal", &["lease", "keep-alive", &lease]);
    let mut watch = ctl.start("watch", &["watch", "--prefix", "w/"]);
    for round in 0..2 {
        fail_over(&mut targets);
        let from = renewal.log_len();
        renewal
            .wait_for_line("keepalived with TTL(9)", from, WAIT_TIMEOUT)
            .unwrap();
        let key = format!("w/{round}");
        wait::until(|| {
            command(
                &ctl.path,
                &["--endpoints", &ctl.endpoints, "put", &key, "v"],
            )
            .output()
            .unwrap()
            .status
            .success()
        });
        watch
            .wait_for_line(&format!("PUT\n{key}\nv\n"), 0, WAIT_TIMEOUT)
            .unwrap();
        for process in [
            &mut owner,
            &mut waits,
            &mut elected,
            &mut observer,
            &mut candidate,
        ] {
            assert_eq!(
                process.try_wait().unwrap(),
                None,
                "{kind:?}: {}",
                process.log_text()
            );
        }
        assert_eq!(
            (printed(&waits), printed(&candidate)),
            Default::default(),
            "{kind:?}"
        );
    }
    owner.stop(WAIT_TIMEOUT).unwrap();
    waits.wait_for_line("l/", 0, WAIT_TIMEOUT).unwrap();
    elected.stop(WAIT_TIMEOUT).unwrap();
    candidate.wait_for_line("two", 0, WAIT_TIMEOUT).unwrap();
    observer.wait_for_line("two", 0, WAIT_TIMEOUT).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn etcdctl_keeps_locks_across_failovers() {
    for kind in Kind::Stoa(2).and_etcd() {
        goes_through_fail_overs(&kind);
    }
}

/// Acquires a lock through the server-side Lock service.
async fn lock(client: Client, lease: i64) -> Result<lo::LockResponse, Status> {
    let name = "l".into();
    let lock = lo::LockRequest { name, lease };
    client.unary("/v3lockpb.Lock/Lock", &lock).await
}

/// Waits until the lock's queue has `count` entries.
async fn until_in_queue(client: &Client, count: i64) {
    let queue = pb::RangeRequest {
        key: "l/".into(),
        range_end: "l0".into(),
        count_only: true,
        ..Default::default()
    };
    wait::until_async(async || answered(async || client.range(&queue).await).await.count == count)
        .await;
}

/// Waiters keep their queue position across a leadership transfer, and one that leaves afterwards
/// does not block the others.
#[test]
#[ignore = "tests/run compat"]
fn lock_queue_survives_leader_transfer() {
    for kind in Kind::Stoa(2).and_etcd() {
        // A long timeout prevents spurious elections on a busy machine.
        let patient = ["--election-timeout", "5000"];
        let targets = Target::cluster(&kind, 3, &patient).unwrap();
        run(async {
            let leads = Target::leader(&targets).await;
            let near = connect(&targets[leads]).await.with_timeout(WAIT_TIMEOUT);
            let far = connect(&targets[(leads + 1) % 3])
                .await
                .with_timeout(WAIT_TIMEOUT);
            for id in 1..=4 {
                let grant = pb::LeaseGrantRequest { id, ttl: 600 };
                answered(async || near.lease_grant(&grant).await).await;
            }
            let held = lock(near.clone(), 1).await.unwrap();
            let mut waiting = Vec::new();
            for (client, lease) in [(&near, 2), (&far, 3), (&far, 4)] {
                waiting.push(tokio::spawn(lock(client.clone(), lease)));
                until_in_queue(&far, lease).await;
            }
            Target::move_leader(&targets).await.unwrap();
            let last = waiting.pop().unwrap();
            for gone in [&waiting[0], &waiting[1]] {
                gone.abort();
            }
            until_in_queue(&far, 2).await;
            let unlock = lo::UnlockRequest { key: held.key };
            let unlock = async || -> Result<lo::UnlockResponse, Status> {
                near.unary("/v3lockpb.Lock/Unlock", &unlock).await
            };
            unlock().await.unwrap();
            let next = last.await.unwrap().unwrap();
            assert_eq!(next.key, "l/4", "{kind:?}");
        });
    }
}
