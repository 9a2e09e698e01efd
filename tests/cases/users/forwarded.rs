//! While members have different settings, as during a rolling restart, a call is judged by the
//! member that takes it, whichever member leads.

use testkit::client::{Status, pair, put_op, txn};
use testkit::limit::{Deadline, WAIT_TIMEOUT};

use super::*;

fn start(kind: &Kind, flags: [&[&str]; 3]) -> Vec<Target> {
    let mut members = Target::prepare_cluster(kind, 3).unwrap();
    for (member, flags) in members.iter_mut().zip(flags) {
        member.set_extra(flags);
    }
    Target::restart_all(&mut members).unwrap();
    members
}

/// Repeats a call until the cluster is fit to judge it. Returns the error message, if any.
async fn verdict<T>(call: impl AsyncFn() -> Result<T, Status>) -> String {
    const UNAVAILABLE: u32 = 14;
    let deadline = Deadline::start();
    loop {
        deadline.check();
        match call().await {
            Ok(_) => return String::new(),
            Err(status) if status.code == UNAVAILABLE && !status.is_transport() => {}
            Err(status) => return status.message,
        }
    }
}

/// Makes member `to` the leader. `roots` has a client with root's permission for each member.
async fn move_leader(roots: &[Client], ids: &[u64], to: usize) {
    let request = pb::MoveLeaderRequest { target_id: ids[to] };
    let begun = Instant::now();
    loop {
        for root in roots {
            let moved = root.unary("/etcdserverpb.Maintenance/MoveLeader", &request);
            if let Ok(pb::MoveLeaderResponse { .. }) = moved.await {
                return;
            }
        }
        assert!(begun.elapsed() < WAIT_TIMEOUT, "no member hands over");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn token_is_valid_only_on_members_with_its_key() {
    let files = TestCa::new();
    let [old, new] = ["old", "new"].map(|key| {
        std::fs::write(files.file(key), key).unwrap();
        let key = files.file(key);
        format!(
            "--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1h",
            key.display()
        )
    });
    let cost = "--bcrypt-cost=4";
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let members = start(&kind, [&[cost], &[cost, &old], &[cost, &new]]);
        run(async {
            let (mut ids, mut roots) = (Vec::new(), Vec::new());
            for member in &members {
                ids.push(member.status().await.unwrap().header.unwrap().member_id);
            }
            secure(&connect(&members[0]).await).await;
            for member in &members {
                roots.push(with_token(member, log_in(member, "root").await.unwrap()).await);
            }
            for leader in 0..3 {
                move_leader(&roots, &ids, leader).await;
                for (issuer, taker) in (0..9).map(|both| (both / 3, both % 3)) {
                    let log_in = async || log_in(&members[issuer], "ann").await;
                    assert_eq!(verdict(log_in).await, "");
                    let ann = with_token(&members[taker], log_in().await.unwrap()).await;
                    let expected = match issuer == taker {
                        true => "",
                        false => "etcdserver: invalid auth token",
                    };
                    let found = verdict(async || ann.put_pair("a", "1").await).await;
                    assert_eq!(
                        found, expected,
                        "{kind:?}: {issuer} to {taker} under {leader}"
                    );
                }
            }
            // A change of users outdates a JWT, although its member vouches for it.
            let ann = with_token(&members[1], log_in(&members[1], "ann").await.unwrap()).await;
            let add = pb::AuthRoleAddRequest { name: "new".into() };
            let _: pb::AuthRoleAddResponse = ask(&roots[0], "RoleAdd", add).await.unwrap();
            let found = verdict(async || ann.put_pair("a", "2").await).await;
            assert_eq!(
                found, "etcdserver: revision of auth store is old",
                "{kind:?}"
            );
        });
    }
}

/// Whether a snapshot holds a password hash of this cost.
async fn has_hash(client: &Client, cost: u32) -> bool {
    let request = pb::SnapshotRequest::default();
    let parts = client.server_stream("/etcdserverpb.Maintenance/Snapshot", &request);
    let (mut parts, mut bytes) = (parts.await.unwrap(), Vec::new());
    while let Some(pb::SnapshotResponse { blob, .. }) = parts.next().await.unwrap() {
        bytes.extend(blob);
    }
    let text = String::from_utf8_lossy(&bytes);
    ["a", "b"]
        .iter()
        .any(|it| text.contains(&format!("$2{it}$0{cost}$")))
}

#[test]
#[ignore = "tests/run compat"]
fn receiving_member_applies_its_own_limits() {
    let tight = [
        "--max-txn-ops=2",
        "--max-request-bytes=1000",
        "--bcrypt-cost=4",
    ];
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let members = start(&kind, [&tight, &["--bcrypt-cost=5"], &tight]);
        run(async {
            let (mut ids, mut clients) = (Vec::new(), Vec::new());
            for member in &members {
                ids.push(member.status().await.unwrap().header.unwrap().member_id);
                clients.push(connect(member).await);
            }
            let three = txn(["a", "b", "c"].map(|key| put_op(pair(key, ""))).to_vec());
            let large = "etcdserver: request is too large";
            let many = "etcdserver: too many operations in txn request";
            for (leader, taker, expected) in [(1, 0, [large, many]), (0, 1, ["", ""])] {
                move_leader(&clients, &ids, leader).await;
                let client = &clients[taker];
                let put = verdict(async || client.put_pair("a", vec![0; 2000]).await).await;
                let txn = verdict(async || client.txn(&three).await).await;
                assert_eq!([put, txn], expected, "{kind:?}");
            }
            let add = pb::AuthUserAddRequest {
                name: "ann".into(),
                password: "ann".into(),
                ..Default::default()
            };
            let _: pb::AuthUserAddResponse = ask(&clients[1], "UserAdd", add).await.unwrap();
            assert!(has_hash(&clients[1], 5).await, "{kind:?}");
        });
    }
}
