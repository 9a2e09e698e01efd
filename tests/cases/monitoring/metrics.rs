//! Metrics mean what their names say.

use std::collections::BTreeSet;
use std::process::Command;

use testkit::client::{Client, create, pb, progress};
use testkit::page::{page, samples};
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use testkit::{node, peer};
use tests::snapshots::{restore_command, said, save_command};

use super::{curl, on, put, until};

async fn work(client: Client) {
    let (mut requests, mut responses) = client.watch().await.unwrap();
    requests
        .send(&create(pb::WatchCreateRequest {
            key: "k".into(),
            ..Default::default()
        }))
        .unwrap();
    responses.next().await.unwrap();
    client.put_pair("k", "v").await.unwrap();
    responses.next().await.unwrap();
    requests.send(&progress()).unwrap();
    responses.next().await.unwrap();
    client.get("k", "").await.unwrap();
    client
        .lease_grant(&pb::LeaseGrantRequest { ttl: 600, id: 0 })
        .await
        .unwrap();
    client.hash_kv(&pb::HashKvRequest::default()).await.unwrap();
    let hash = client.unary("/etcdserverpb.Maintenance/Hash", &pb::HashRequest {});
    let _: pb::HashResponse = hash.await.unwrap();
    client.compact_at(2, true).await.unwrap();
}

/// The name and bound of each bucket, without those of what Stoa lacks.
fn buckets(target: &Target) -> BTreeSet<(String, String)> {
    let lacking = ["go_", "_snap_", "debugging_disk_backend", "server_apply_"];
    let bucket = |line: &str| {
        let (name, labels) = line.split_once("_bucket{")?;
        let bound: f64 = labels
            .split_once("le=\"")?
            .1
            .split('"')
            .next()?
            .parse()
            .unwrap();
        Some((name.to_owned(), bound.to_string()))
    };
    let text = page(target.addr(), "/metrics").unwrap().1;
    let lines = text
        .lines()
        .filter(|line| !lacking.iter().any(|it| line.contains(it)));
    lines.filter_map(bucket).collect()
}

#[test]
#[ignore = "tests/run compat"]
fn histograms_have_the_buckets_of_etcd_and_samples_for_the_same_work() {
    let [etcd, stoa] = [Kind::Etcd, Kind::Stoa(2)].map(|kind| Target::start(kind, &[]).unwrap());
    on(&etcd, work);
    on(&stoa, work);
    let wanted = buckets(&etcd);
    assert!(wanted.len() > 200);
    assert_eq!(&wanted - &buckets(&stoa), BTreeSet::new());
    let (theirs, ours) = (samples(etcd.addr()), samples(stoa.addr()));
    for (name, _) in wanted {
        let count = format!("{name}_count");
        assert!(theirs[&count] == 0.0 || ours[&count] > 0.0, "{name}");
    }
    for part in ["sum", "bucket"] {
        let name = format!("etcd_debugging_lease_ttl_total_{part}");
        assert_eq!(ours[&name], theirs[&name]);
    }
    assert!(ours["etcd_debugging_server_watch_send_loop_progress_duration_seconds_count"] > 0.0);
    assert!(ours["process_network_receive_bytes_total"] > 0.0);
    let time = |of: &str| ours[&format!("etcd_disk_wal_{of}_duration_seconds_sum")];
    assert!(time("write") < time("fsync"));
}

#[test]
#[ignore = "tests/run compat"]
fn a_bumped_revision_does_not_count_as_proposals() {
    let source = Target::start(Kind::Stoa(2), &[]).unwrap();
    put(&source, "k", "v");
    let file = source.home().join("saved.db");
    said(save_command(
        &source,
        &peer::reference("etcdctl").path,
        &file,
    ))
    .unwrap();
    let mut target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    let bump = [
        "--bump-revision=1000000000",
        "--mark-compacted",
        "--shards=2",
    ];
    said(restore_command(
        &target,
        &node::stoa().unwrap(),
        &file,
        &bump,
    ))
    .unwrap();
    target.restart().unwrap();
    assert!(put(&target, "k", "v") > 1_000_000_000);
    for state in ["committed", "applied"] {
        let count = samples(target.addr())[&format!("etcd_server_proposals_{state}_total")];
        assert!((1.0..100.0).contains(&count), "{count} {state}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn disk_use_agrees_with_du() {
    let mut target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    let wal = format!("--wal-dir={}/log", target.home().display());
    target.set_extra(&[&wal]);
    target.restart().unwrap();
    put(&target, "k", &"v".repeat(1 << 20));
    on(&target, async |it| {
        it.defragment(&pb::DefragmentRequest {}).await.unwrap()
    });
    // Spare segments are still being made.
    until(|| {
        let du = Command::new("du")
            .arg("-sB1")
            .arg(target.home())
            .output()
            .unwrap();
        let du: f64 = str::from_utf8(&du.stdout)
            .ok()?
            .split('\t')
            .next()?
            .parse()
            .ok()?;
        let used = *samples(target.addr()).get("stoa_disk_used_bytes")?;
        ((du - used).abs() < 500_000.0).then_some(())
    });
    let text = page(target.addr(), "/metrics").unwrap().1;
    assert!(
        text.contains("stoa_volume_free_bytes{dir=\"wal\"}"),
        "{text}"
    );
}

#[test]
#[ignore = "tests/run compat"]
fn metrics_are_compressed_for_those_who_ask() {
    let own_port = format!("http://127.0.0.1:{}", free_port().unwrap());
    let target = Target::start(Kind::Stoa(2), &["--listen-metrics-urls", &own_port]).unwrap();
    for url in [own_port, format!("http://{}", target.addr())] {
        for (accepted, is_compressed) in [
            ("gzip", true),
            ("zstd, GZIP ; q=0.5", true),
            ("*", true),
            ("", false),
            ("br", false),
            ("gzip;q=0", false),
            ("*, gzip;Q=0.000", false),
            ("gzip;q=0.4, identity", false),
        ] {
            let header = format!("Accept-Encoding: {accepted}");
            let options = ["--compressed", "-H", &header, "-w", "%{size_download}"];
            let output = curl(&format!("{url}/metrics"), &options);
            let (text, sent) = output.rsplit_once('\n').unwrap();
            assert!(text.contains("\netcd_server_has_leader 1"), "{accepted}");
            let sent: usize = sent.parse().unwrap();
            assert_eq!(sent < text.len() / 8, is_compressed, "{accepted}: {sent}");
        }
    }
}
