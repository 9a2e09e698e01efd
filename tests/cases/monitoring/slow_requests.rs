//! A slow request's log line says who asked for what, and where the time went.

use serde_json::Value;
use testkit::client::{pair, pb, put_op, run, txn};
use testkit::page::samples;
use testkit::target::{Kind, Target, disk_dir};
use testkit::throttle::Throttle;
use testkit::wait;
use tests::users::{ask, log_in, secure, with_token};

use super::{on, put};

const LOG_ALL: [&str; 2] = [
    "--warning-apply-duration=1ns",
    "--warning-unary-request-duration=1ns",
];

fn line_with(target: &Target, parts: &[&str]) -> Option<Value> {
    let log = target.process().log_text();
    let line = log
        .lines()
        .find(|line| parts.iter().all(|it| line.contains(it)))?;
    serde_json::from_str(line).ok()
}

#[test]
#[ignore = "tests/run system"]
fn the_line_names_user_key_and_slow_disk_but_no_secret() {
    let throttle = Throttle::new(&disk_dir(), 5).unwrap();
    let target = Target::start(Kind::Stoa(2), &LOG_ALL).unwrap();
    on(&target, async |client| {
        secure(&client).await;
        let login = pb::AuthenticateRequest {
            name: "ann".into(),
            password: "secret".into(),
        };
        ask::<_, pb::AuthenticateResponse>(&client, "Authenticate", login)
            .await
            .unwrap_err();
    });
    let token = run(log_in(&target, "ann")).unwrap();
    throttle.slow(target.process().pid()).unwrap();
    let line = wait::until(|| {
        let write = txn(vec![put_op(pair("a", "secret"))]);
        for _ in 0..3 {
            run(async { with_token(&target, token).await.txn(&write).await.unwrap() });
        }
        line_with(
            &target,
            &["took too long", "slow-wal-sync", "\"phases\":\"commit "],
        )
    });
    throttle.release(target.process().pid()).unwrap();
    assert_eq!(line["user"], "ann");
    assert_eq!(
        line["request"],
        "compares:0 first_key:\"a\" success:1 failure:0"
    );
    assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"));
    wait::until(|| {
        line_with(
            &target,
            &["request stats", "Authenticate", "ann", "password "],
        )
    });
    let log = target.process().log_text();
    assert!(!log.contains("secret") && !log.contains(token), "{log}");
}

#[test]
#[ignore = "tests/run system"]
fn a_follower_says_that_it_waited_for_the_leader() {
    let targets = Target::cluster(&Kind::Stoa(2), 3, &LOG_ALL).unwrap();
    wait::until(|| {
        let follower = &targets[(run(Target::leader(&targets)) + 1) % 3];
        put(follower, "k", "v");
        on(follower, async |it| it.get("k", "").await.ok())?;
        line_with(follower, &["KV/Put", "\"phases\":\"leader "])?;
        line_with(follower, &["KV/Range", "\"phases\":\"read-index "])
    });
}

#[test]
#[ignore = "tests/run system"]
fn all_slow_requests_are_counted_but_only_some_logged() {
    let mut target = Target::start(Kind::Stoa(1), &LOG_ALL).unwrap();
    let begun = std::time::Instant::now();
    on(&target, async |client| {
        let gets = (0..500).map(|_| client.get("k", ""));
        futures::future::try_join_all(gets).await.unwrap();
    });
    let most = 20 * (begun.elapsed().as_secs() as usize + 2);
    assert!(samples(target.addr())["etcd_server_slow_apply_total"] >= 500.0);
    target.stop().unwrap();
    let log = std::fs::read_to_string(target.log_path()).unwrap();
    let lines = log.matches("took too long").count();
    assert!((1..=most).contains(&lines), "{lines}");
}
