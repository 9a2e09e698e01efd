//! Every core works: shards are spread under every disk profile, and keep-alives stay where they
//! arrive. More cores take no more disk.
#![allow(clippy::unwrap_used)]

use testkit::client::{Client, pb, run};
use testkit::limit::Deadline;
use testkit::page::{of_each_core, samples};
use testkit::target::{Kind, Target};
use tests::damage::files;
use tuning::Profile;

#[test]
#[ignore = "tests/run system"]
fn every_executor_owns_a_shard_under_every_profile() {
    for name in Profile::built_in_names() {
        let flags = ["--cores", "3", "--tuning-profile", name];
        let mut target = Target::start(Kind::Stoa(3), &flags).unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            for n in 0..30 {
                client.put_pair(format!("k{n}"), "v").await.unwrap();
            }
        });
        let of = |metric| of_each_core(target.addr(), metric).unwrap();
        assert_eq!(of("stoa_core_shards"), [1; 3], "{name}");
        let written = of("stoa_core_batched_operations_total");
        assert!(written.iter().all(|puts| *puts > 0), "{name}: {written:?}");
        let lanes = std::fs::read_dir(target.store_dir().join("wal")).unwrap();
        let wanted = Profile::built_in(name).unwrap().wal.lanes.count(3);
        assert_eq!(lanes.count(), usize::from(wanted), "{name}");
        target.kill();
        target.restart().unwrap();
        let keys = run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            client.get("k", "l").await.unwrap().count
        });
        assert_eq!(keys, 30, "{name}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn keep_alives_do_not_cross_cores() {
    const CONNECTIONS: u32 = 16;
    const RENEWALS: u32 = 100;
    let flags = ["--cores", "3", "--tuning-profile", "sata-ssd"];
    let target = Target::start(Kind::StoaByDefault, &flags).unwrap();
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 3600 };
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.lease_grant(&grant).await.unwrap();
        for _ in 0..CONNECTIONS {
            let client = Client::connect(target.addr()).await.unwrap();
            let (mut requests, mut answers) = client.keep_alive().await.unwrap();
            for _ in 0..RENEWALS {
                requests.send(&pb::LeaseKeepAliveRequest { id: 7 }).unwrap();
                assert_eq!(answers.next().await.unwrap().unwrap().ttl, 3600);
            }
        }
    });
    let samples = samples(target.addr());
    let renewed = samples["etcd_debugging_lease_renewed_total"];
    assert_eq!(renewed, f64::from(CONNECTIONS * RENEWALS));
    // The start, the grant and the scrape send a few. A hop would add two for most renewals.
    let mail = samples["stoa_core_mail_sent_total"];
    assert!(mail < renewed / 4.0, "{mail} messages");
}

/// The messages between the cores of `counted` for each put of one client at `asked`.
fn mail_per_put(asked: &Target, counted: &Target) -> f64 {
    const PUTS: u32 = 300;
    let mail = || samples(counted.addr())["stoa_core_mail_sent_total"];
    let before = mail();
    run(async {
        let client = Client::connect(asked.addr()).await.unwrap();
        for n in 0..PUTS {
            client.put_pair(format!("k{n}"), "v").await.unwrap();
        }
    });
    (mail() - before) / f64::from(PUTS)
}

#[test]
#[ignore = "tests/run system"]
fn lone_put_does_not_visit_the_core_of_a_shared_wal() {
    let flags = ["--cores", "2", "--tuning-profile", "sata-ssd"];
    let target = Target::start(Kind::Stoa(2), &flags).unwrap();
    // Half of the puts take two messages to reach their shard. The WAL would double that.
    let mail = mail_per_put(&target, &target);
    assert!(mail < 1.5, "{mail}");
}

#[test]
#[ignore = "tests/run system"]
fn forwarded_put_arrives_on_the_core_of_its_shard() {
    let flags = ["--cores", "2", "--tuning-profile", "nvme-plp"];
    let targets = Target::cluster_as(&Kind::Stoa(2), 3, &flags, &Default::default()).unwrap();
    let leader = run(Target::leader(&targets));
    let mail = mail_per_put(&targets[(leader + 1) % 3], &targets[leader]);
    assert!(mail < 0.5, "{mail}");
}

/// The size of a store after four starts with a few puts each.
fn small_store_bytes(cores: &str, profile: &str) -> u64 {
    let flags = ["--cores", cores, "--tuning-profile", profile];
    let mut target = Target::prepare(Kind::StoaByDefault, &flags).unwrap();
    for _ in 0..4 {
        target.restart().unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            for n in 0..100 {
                client.put_pair(format!("k{n}"), "v").await.unwrap();
            }
        });
    }
    // Each lane has a segment for each start, and fills two spares.
    let deadline = Deadline::start();
    for lane in std::fs::read_dir(target.store_dir().join("wal")).unwrap() {
        let lane = lane.unwrap().path();
        while files(&lane, |name| name.ends_with(".seg")).unwrap().len() < 6 {
            deadline.check();
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
    target.kill();
    let all = files(&target.store_dir(), |_| true).unwrap();
    all.iter().map(|it| it.metadata().unwrap().len()).sum()
}

#[test]
#[ignore = "tests/run release"]
fn small_store_takes_no_more_disk_with_more_cores() {
    for profile in ["virtio", "nvme-plp"] {
        let one = small_store_bytes("1", profile);
        for cores in ["8", "32"] {
            let many = small_store_bytes(cores, profile);
            assert!(
                many <= one + one / 10,
                "{profile}: {many} bytes on {cores} cores, {one} on 1"
            );
        }
    }
}
