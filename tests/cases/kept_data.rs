//! Every build must open the data directories that `tests/kept/make` saved from earlier builds.
//!
//! An archive that is named for a commit was written by that release: a4a6e5cd is 0.1.0, 7d54fb7b
//! is 0.2.0, 18bbda9a is 0.3.0, 7b7b9d8c is 0.4.0, and b04de6ee is 0.5.0. The other archives, also
//! those named for a version, are from development builds.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;

use testkit::client::{Client, pb, run};
use testkit::hosts::Hosts;
use testkit::node;
use testkit::target::{Kind, Target};
use tests::snapshots::{command, said};
use tests::users::{ask, connect};

use self::archive::Kept;

mod archive;
mod interrupted;
mod refused;

/// The archives of one member that have an `expected.json`.
const SINGLE: [&str; 21] = [
    "18bbda9a-deltas",
    "18bbda9a-torn",
    "7b7b9d8c-deltas",
    "7b7b9d8c-torn",
    "7d54fb7b-deltas",
    "7d54fb7b-torn",
    "b04de6ee-deltas",
    "b04de6ee-torn",
    "format1-restored",
    "format1-stopped",
    "format1-torn",
    "format1-young",
    "format2-restored",
    "format2-stopped",
    "format2-torn",
    "format3-lease-checkpoints",
    "format3-restored",
    "format3-stopped",
    "format3-torn",
    "format4-deltas",
    "format5-torn",
];

const CLUSTERS: [&str; 8] = [
    "18bbda9a-cluster",
    "7b7b9d8c-cluster",
    "7d54fb7b-cluster",
    "b04de6ee-cluster",
    "format2-cluster",
    "format3-cluster",
    "format4-cluster",
    "format5-cluster",
];

const STANDBY: &str = "format3-standby";

/// The archive without an `expected.json`, and the revision of its last change.
const OLDEST: (&str, i64) = ("0.1.0-1", 107);

#[test]
fn every_archive_has_a_test() {
    let name = |file: fs::DirEntry| file.file_name().into_string().unwrap();
    let names = fs::read_dir(archive::dir()).unwrap().flatten().map(name);
    let archives = names.filter_map(|name| Some(name.strip_suffix(".tar.gz")?.to_owned()));
    let tested = SINGLE
        .into_iter()
        .chain(CLUSTERS)
        .chain([STANDBY, OLDEST.0]);
    let tested: BTreeSet<String> = tested.map(str::to_owned).collect();
    assert_eq!(archives.collect::<BTreeSet<_>>(), tested);
}

/// Checks the content, also after a restart, and that a write then lasts.
fn opens_whole(name: &str) {
    let mut kept = Kept::unpack(name);
    for _ in 0..2 {
        Target::restart_all(&mut kept.members).unwrap();
        kept.check();
    }
    kept.check_that_writes_last();
}

#[test]
fn format_1_stores_open() {
    let names = SINGLE.iter().filter(|name| name.starts_with("format1"));
    names.for_each(|name| opens_whole(name));
}

#[test]
fn format_2_stores_open() {
    let names = SINGLE.iter().filter(|name| name.starts_with("format2"));
    names.for_each(|name| opens_whole(name));
}

#[test]
fn format_3_stores_open() {
    let names = SINGLE.iter().filter(|name| name.starts_with("format3"));
    names.for_each(|name| opens_whole(name));
}

#[test]
fn format_4_store_opens() {
    opens_whole("format4-deltas");
}

#[test]
fn format_5_store_opens() {
    opens_whole("format5-torn");
}

#[test]
fn stores_of_0_2_open() {
    let names = SINGLE.iter().filter(|name| name.starts_with("7d54fb7b"));
    names.for_each(|name| opens_whole(name));
}

#[test]
fn stores_of_0_3_open() {
    let names = SINGLE.iter().filter(|name| name.starts_with("18bbda9a"));
    names.for_each(|name| opens_whole(name));
}

#[test]
fn stores_of_0_4_open() {
    let names = SINGLE.iter().filter(|name| name.starts_with("7b7b9d8c"));
    names.for_each(|name| opens_whole(name));
}

#[test]
fn stores_of_0_5_open() {
    let names = SINGLE.iter().filter(|name| name.starts_with("b04de6ee"));
    names.for_each(|name| opens_whole(name));
}

#[test]
#[ignore = "tests/run system"]
fn killed_cluster_stores_open() {
    // The members' stored peer ports are free in a network namespace of this test's own.
    let _network = Hosts::new(0).unwrap();
    CLUSTERS.into_iter().for_each(opens_whole);
}

#[test]
fn standby_opens_and_is_cut_over() {
    let mut kept = Kept::unpack(STANDBY);
    Target::restart_all(&mut kept.members).unwrap();
    kept.check();
    let put = |on: &Target| run(async { connect(on).await.put_pair("late", "v").await });
    let standby = &kept.members[0];
    assert!(put(standby).unwrap_err().message.contains("standby"));

    let mut source = Target::prepare(Kind::StoaByDefault, &[]).unwrap();
    archive::untar(STANDBY, source.home());
    fs::rename(source.home().join("source/data"), source.data_dir()).unwrap();
    let flags = fs::read_to_string(source.home().join("source/flags")).unwrap();
    source.set_extra(&Vec::from_iter(flags.split(' ')));
    source.restart().unwrap();
    put(&source).unwrap();
    let mut cut = command(
        &node::stoa().unwrap(),
        &["migrate", "cut", "--max-pause=180s"],
    );
    cut.args([
        "--endpoints",
        &source.endpoint(),
        "--to",
        &standby.endpoint(),
    ]);
    said(cut).unwrap();
    let copied = run(async { connect(standby).await.get("late", "").await });
    assert_eq!(copied.unwrap().count, 1);
    kept.check_that_writes_last();
}

#[test]
fn oldest_store_opens() {
    let mut target = Target::prepare(Kind::StoaByDefault, &[]).unwrap();
    archive::untar(OLDEST.0, target.home());
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let all = client.get("k/", "k0").await.unwrap();
        assert_eq!(all.header.unwrap().revision, OLDEST.1);
        // Two of a hundred were deleted.
        assert_eq!(all.kvs.len(), 98);
        for kv in &all.kvs {
            let number = std::str::from_utf8(&kv.key[2..]).unwrap();
            assert_eq!(kv.value, format!("value {number}"));
            assert_eq!(kv.version, 1);
        }
        let first = client.get("first", "").await.unwrap().kvs.remove(0);
        assert_eq!((&first.value[..], first.version), (&b"2"[..], 2));
        assert_eq!(first.create_revision, 2);
        let leased = client.get("leased", "").await.unwrap().kvs.remove(0);
        assert_ne!(leased.lease, 0);
        let old = pb::RangeRequest {
            key: "first".into(),
            revision: 49,
            ..Default::default()
        };
        let path = "/etcdserverpb.KV/Range";
        let refused = client.unary::<_, pb::RangeResponse>(path, &old).await;
        let refused = refused.unwrap_err().message;
        assert!(refused.contains("compacted"), "{refused}");
        let get = pb::AuthUserGetRequest { name: "ann".into() };
        let ann: pb::AuthUserGetResponse = ask(&client, "UserGet", get).await.unwrap();
        assert_eq!(ann.roles, ["reader"]);
    });
}
