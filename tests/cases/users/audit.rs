//! The member that receives an administrative call logs who changed what.

use std::pin::pin;
use std::time::Instant;

use futures::future::{Either, select};
use prost::Message;
use serde_json::Value;
use testkit::call::{call, framed};
use testkit::limit::WAIT_TIMEOUT;

use super::*;

/// Mutating calls and their expected log text. They go to a follower, which rejects MoveLeader.
fn calls() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let alarm = |action| pb::AlarmRequest {
        action,
        member_id: 0,
        alarm: 1,
    };
    let add = pb::MemberAddRequest {
        peer_urls: vec!["http://127.0.0.1:1".into()],
        is_learner: true,
    };
    let compact = pb::CompactionRequest {
        revision: 1,
        ..Default::default()
    };
    let user = pb::AuthUserAddRequest {
        name: "ben".into(),
        password: "unsaid".into(),
        ..Default::default()
    };
    let grant = pb::AuthUserGrantRoleRequest {
        user: "ben".into(),
        role: "ann".into(),
    };
    vec![
        (
            "Cluster/MemberAdd",
            add.encode_to_vec(),
            "add learner http://127.0.0.1:1",
        ),
        (
            "Cluster/MemberRemove",
            pb::MemberRemoveRequest { id: 0xabc }.encode_to_vec(),
            "remove member abc",
        ),
        (
            "Maintenance/Alarm",
            alarm(1).encode_to_vec(),
            "raise alarm NOSPACE of member 0",
        ),
        (
            "Maintenance/Alarm",
            alarm(2).encode_to_vec(),
            "clear alarm NOSPACE of member 0",
        ),
        ("Maintenance/Defragment", Vec::new(), "defragment"),
        ("Maintenance/Snapshot", Vec::new(), "read a snapshot"),
        (
            "Maintenance/MoveLeader",
            pb::MoveLeaderRequest { target_id: 0xabc }.encode_to_vec(),
            "transfer leadership to member abc",
        ),
        (
            "KV/Compact",
            compact.encode_to_vec(),
            "compact to revision 1",
        ),
        ("Auth/UserAdd", user.encode_to_vec(), "add user ben"),
        (
            "Auth/UserGrantRole",
            grant.encode_to_vec(),
            "grant role ann to ben",
        ),
    ]
}

/// Waits for a log line with all these fields and a loopback `remote-addr`.
fn wait_for(target: &Target, said: &[(&str, &str)]) {
    let begun = Instant::now();
    loop {
        let log = target.process().log_text();
        let lines = log
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        let is_said = |line: &Value| {
            let text = |name: &str| line[name].as_str().unwrap_or_default();
            let is_here = text("remote-addr").starts_with("127.0.0.1:");
            is_here && said.iter().all(|(name, wanted)| text(name) == *wanted)
        };
        if lines.into_iter().any(|line| is_said(&line)) {
            return;
        }
        assert!(begun.elapsed() < WAIT_TIMEOUT, "no {said:?} in\n{log}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn audit_log_has_user_action_and_address() {
    // A member is added right after the start.
    let flags = ["--bcrypt-cost", "4", "--strict-reconfig-check=false"];
    let targets = Target::cluster(&Kind::Stoa(4), 3, &flags).unwrap();
    let follows = run(async {
        let follows = (Target::leader(&targets).await + 1) % 3;
        secure(&connect(&targets[follows]).await).await;
        let target = &targets[follows];
        for name in ["ann", "root"] {
            let tcp = tokio::net::TcpStream::connect(target.addr()).await.unwrap();
            let (client, connection) = h2::client::handshake(tcp).await.unwrap();
            tokio::spawn(async move { drop(connection.await) });
            // Use a token whose login this member has not applied when the first call arrives.
            target.process().signal(libc::SIGSTOP).unwrap();
            let other = &targets[(follows + 1) % 3];
            let root = with_token(other, log_in(other, "root").await.unwrap()).await;
            for n in 0..8 {
                root.put_pair(format!("backlog{n}"), vec![0; 1 << 20])
                    .await
                    .unwrap();
            }
            let token = log_in(other, name).await.unwrap();
            target.process().signal(libc::SIGCONT).unwrap();
            for (method, request, _) in calls() {
                let path = format!("/etcdserverpb.{method}");
                let headers = [("token", token)];
                let answered = call(&client, &path, &headers, framed(&request)).await;
                answered.unwrap();
            }
        }
        let wrong = pb::AuthenticateRequest {
            name: "ann".into(),
            password: "unsaid".into(),
        };
        let refused = ask(&connect(target).await, "Authenticate", wrong).await;
        let _: pb::AuthenticateResponse = refused.unwrap_or_default();
        follows
    });
    let target = &targets[follows];
    let (done, refused) = ("admin request completed", "admin request failed");
    for (method, _, what) in calls() {
        let why = "etcdserver: permission denied";
        let of_ann = [
            ("msg", refused),
            ("by", "ann"),
            ("what", what),
            ("why", why),
        ];
        wait_for(target, &of_ann);
        let came = match method {
            "Cluster/MemberRemove" | "Maintenance/MoveLeader" => refused,
            _ => done,
        };
        wait_for(target, &[("msg", came), ("by", "root"), ("what", what)]);
    }
    let log_in = [("msg", "authentication failed"), ("user", "ann")];
    wait_for(target, &log_in);
    for target in &targets {
        assert!(!target.process().log_text().contains("unsaid"));
    }
}

#[test]
#[ignore = "tests/run system"]
fn audited_call_that_requires_a_leader_does_not_wait_for_an_unknown_login() {
    let mut targets = Target::cluster(&Kind::Stoa(1), 3, &["--bcrypt-cost", "4"]).unwrap();
    run(async {
        secure(&connect(&targets[0]).await).await;
        let root = with_token(&targets[0], log_in(&targets[0], "root").await.unwrap()).await;
        root.get("k", "").await.unwrap();
        targets[1..].iter_mut().for_each(Target::kill);
        let deadline = Deadline::start();
        while root.status(&pb::StatusRequest {}).await.unwrap().leader != 0 {
            deadline.check();
        }
        let stranger = connect(&targets[0]).await;
        let stranger = stranger.with_metadata(&[("token", "x.999999"), ("hasleader", "true")]);
        let refusals = async {
            // Two calls that each waited for a leader would outlast the get.
            for name in ["first", "second"] {
                let add = pb::AuthRoleAddRequest { name: name.into() };
                let added = ask::<_, pb::AuthRoleAddResponse>(&stranger, "RoleAdd", add).await;
                assert_eq!(added.unwrap_err().message, "etcdserver: no leader");
            }
        };
        if let Either::Right((got, _)) = select(pin!(refusals), pin!(root.get("k", ""))).await {
            panic!("the calls outlasted a get that waited for a leader: {got:?}");
        }
    });
    let refused = [
        ("msg", "admin request failed"),
        ("why", "etcdserver: no leader"),
    ];
    wait_for(&targets[0], &refused);
}
