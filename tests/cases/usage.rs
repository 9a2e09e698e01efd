//! `stoa usage`.
#![allow(clippy::unwrap_used)]

use futures::future::try_join_all;
use serde_json::Value;
use testkit::client::{Client, pair, pb, put_op, run, txn};
use testkit::node;
use testkit::page::page;
use testkit::target::{Kind, Target};
use tests::snapshots::{command, said};

fn usage(member: &Target, args: &[&str]) -> std::io::Result<String> {
    said(command(
        &node::stoa()?,
        &[&["usage", "--endpoints", &member.endpoint()], args].concat(),
    ))
}

fn json(member: &Target, args: &[&str]) -> Value {
    serde_json::from_str(&usage(member, &[&["-w", "json"], args].concat()).unwrap()).unwrap()
}

fn column<'a>(rows: &'a Value, name: &str) -> Vec<(&'a str, u64)> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|it| (it["name"].as_str().unwrap(), it[name].as_u64().unwrap()))
        .collect()
}

#[test]
#[ignore = "tests/run system"]
fn report_adds_up_to_the_store_and_names_what_fills_it_under_an_alarm() {
    let member = Target::start(
        Kind::Stoa(4),
        &["--cores=2", "--quota-backend-bytes=2000000"],
    )
    .unwrap();
    assert_eq!(json(&member, &[])["total"]["versions"], 0);
    let empty_bytes = run(member.status()).unwrap().db_size_in_use;
    run(async {
        let client = Client::connect(member.addr()).await.unwrap();
        for space in 0..10 {
            let pod = |at| put_op(pair(format!("/r/pods/{space}/{at}"), vec![0; 10 * space]));
            client.txn(&txn((0..100).map(pod).collect())).await.unwrap();
        }
        for _ in 0..50 {
            try_join_all((0..100).map(|_| client.put_pair("/r/leases/all/hot", "v")))
                .await
                .unwrap();
        }
        client
            .put_pair("gone/large", vec![0; 900_000])
            .await
            .unwrap();
        client
            .delete_range(&pb::DeleteRangeRequest {
                key: "gone/large".into(),
                ..Default::default()
            })
            .await
            .unwrap();
        client
            .put_pair(*b"odd\n\x1b[2J\xff", vec![0; 9000])
            .await
            .unwrap();
        client
            .put_pair("refused", vec![0; 1_000_000])
            .await
            .unwrap_err();
    });
    let (all, status) = (json(&member, &["--limit=5"]), run(member.status()).unwrap());
    assert!(status.errors[0].contains("NOSPACE"));
    let bytes = ["live_bytes", "history_bytes"].map(|it| all["total"][it].as_i64().unwrap());
    assert_eq!(empty_bytes + bytes[0] + bytes[1], status.db_size_in_use);
    assert_eq!(
        column(&all["prefixes"], "keys"),
        [
            ("gone/", 0),
            ("/r/", 1001),
            ("/r/leases/all/", 1),
            ("/r/pods/", 1000),
            ("/r/pods/9/", 100)
        ]
    );
    assert_eq!(
        column(&all["most_rewritten_keys"], "versions"),
        [("/r/leases/all/hot", 5000), ("gone/large", 2)]
    );
    let odd = r"odd\n\u{1b}[2J\xff";
    assert_eq!(column(&all["largest_keys"], "live_bytes")[0], (odd, 9045));
    assert_eq!(all["other_keys"]["live_bytes"], 9045);
    let table = usage(&member, &[]).unwrap();
    assert!(table.contains(odd) && table.contains(" 1  (all other keys)"));
    assert_eq!(
        column(&json(&member, &["/r/pods/3"])["prefixes"], "keys"),
        [("/r/pods/3/", 100)]
    );
}

#[test]
#[ignore = "tests/run system"]
fn status_page_shows_the_index_and_the_memory() {
    let member = Target::start(Kind::Stoa(1), &[]).unwrap();
    let (_, html) = page(member.addr(), "/stoa/").unwrap();
    assert!(html.contains("Index in memory") && html.contains("Memory, with the cache"));
}

#[test]
#[ignore = "tests/run compat"]
fn report_needs_the_root_role() {
    let member = Target::start(Kind::Stoa(1), &["--bcrypt-cost=4"]).unwrap();
    for words in [
        "put secret v",
        "user add root:pw",
        "user add ann:pw",
        "auth enable",
    ] {
        let mut etcdctl = command(
            &testkit::peer::reference("etcdctl").path,
            &["--command-timeout=60s", "--endpoints", &member.endpoint()],
        );
        etcdctl.args(words.split(' '));
        said(etcdctl).unwrap();
    }
    for login in [&[][..], &["--user=ann:pw"]] {
        let error = usage(&member, login).unwrap_err().to_string();
        assert!(
            error.contains("root role") && !error.contains("secret"),
            "{error}"
        );
    }
    assert!(
        usage(&member, &["--user=root:pw"])
            .unwrap()
            .contains("secret")
    );
}
