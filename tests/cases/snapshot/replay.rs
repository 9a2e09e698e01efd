//! Entries that are only in etcd's log take effect in the import as they did in etcd.

use std::fs;
use std::time::Instant;

use testkit::client::pb::request_op::Request;
use testkit::client::{pb, run};
use testkit::peer;
use testkit::target::{Kind, Target};
use tests::differ::contest::Known;
use tests::differ::outcome::Setting;
use tests::differ::script::Script;
use tests::differ::step::{Call, Step};
use tests::users::{connect, log_in, secure, with_token};

use super::sight::{same, sight};
use super::start;
use super::take_over::heir;

/// A stopped Stoa with the log of `etcd` after `work`, and its database from before.
fn heir_after(etcd: &mut Target, work: impl AsyncFnOnce(&Target)) -> Target {
    etcd.stop().unwrap();
    let earlier = fs::read(etcd.data_dir().join("member/snap/db")).unwrap();
    etcd.restart().unwrap();
    run(work(etcd));
    etcd.stop().unwrap();
    let new = heir(etcd, Kind::Stoa(2), &[]);
    fs::write(new.data_dir().join("member/snap/db"), earlier).unwrap();
    new
}

/// Releases before 3.6 crash on an unknown sort target.
fn drop_sorting(txn: &mut pb::TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestRange(it)) => (it.sort_target, it.sort_order) = (0, 0),
            Some(Request::RequestTxn(it)) => drop_sorting(it),
            _ => {}
        }
    }
}

async fn write_at_random(etcd: &Target, script: &mut Script, known: &mut Known) {
    use Call::{Alarm, Compact, Delete, Grant, Put, Revoke, Txn};
    let client = connect(etcd).await;
    let setting = Setting {
        opened: Instant::now(),
        settles_ties: false,
    };
    for _ in 0..600 {
        if let Step::Call(
            mut call @ (Put(_) | Delete(_) | Txn(_) | Compact(_) | Grant(_) | Revoke(_) | Alarm(_)),
        ) = script.next(*known)
        {
            if let Txn(txn) = &mut call {
                drop_sorting(txn);
            }
            call.ask(&client, setting).await;
            known.revision = client.get("k", "").await.unwrap().header.unwrap().revision;
        }
    }
}

#[test]
#[ignore = "tests/run release"]
fn random_requests_are_replayed_as_etcd_applied_them() {
    for etcd in peer::etcds() {
        let mut etcd = start(Kind::EtcdAt(etcd.path));
        run(async { connect(&etcd).await.put_pair("k", "v").await }).unwrap();
        let (mut script, mut known) = (Script::new(1, 0), Known::default());
        script.any_etcd = true;
        for _ in 0..3 {
            let mut replayed = heir_after(&mut etcd, async |it| {
                write_at_random(it, &mut script, &mut known).await
            });
            let mut applied = heir(&etcd, Kind::Stoa(2), &[]);
            replayed.restart().unwrap();
            applied.restart().unwrap();
            run(async {
                same(
                    &sight(&replayed, &[], &[0]).await,
                    &sight(&applied, &[], &[0]).await,
                )
            });
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn write_that_etcd_denied_is_not_replayed() {
    let mut etcd = start(Kind::Etcd);
    run(async { secure(&connect(&etcd).await).await });
    let ann = async |it: &Target| with_token(it, log_in(it, "ann").await.unwrap()).await;
    let mut new = heir_after(&mut etcd, async |it| {
        ann(it).await.put_pair("a", "v").await.unwrap();
    });
    new.restart().unwrap();
    assert_eq!(
        run(async { ann(&new).await.get("a", "").await })
            .unwrap()
            .count,
        1
    );
    let mut new = heir_after(&mut etcd, async |it| {
        ann(it).await.put_pair("b", "v").await.unwrap_err();
    });
    let (status, text) = new.refused().unwrap();
    assert!(
        status.code() == Some(13) && text.contains("may lack the permission"),
        "{text}"
    );
}
