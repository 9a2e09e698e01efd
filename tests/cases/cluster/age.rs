//! A cluster on small volumes takes lone puts for a long time, and then comes to rest.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::run;
use testkit::limit::Deadline;
use testkit::page::samples;
use testkit::target::{Kind, Target, disk_dir};
use testkit::volume::LoopDisk;

use super::{answered, connect};

/// Longer than the interval of any job that writes.
const QUIET: Duration = Duration::from_secs(6);

/// Each put takes a block of 4 KiB, so 33,000 would fill a volume.
fn puts() -> u64 {
    std::env::var("STOA_LONE_PUTS").map_or(100_000, |count| count.parse().unwrap())
}

#[test]
#[ignore = "tests/run release"]
fn small_volumes_take_lone_puts_and_come_to_rest() {
    let disks = [(); 3].map(|()| LoopDisk::mount_as(&disk_dir(), 128, "ext4", 4096).unwrap());
    let mut targets = Target::prepare_cluster(&Kind::Stoa(8), 3).unwrap();
    for (target, disk) in targets.iter_mut().zip(&disks) {
        target.set_extra(&[
            "--cores=1",
            "--data-dir",
            disk.path().join("data").to_str().unwrap(),
        ]);
    }
    Target::restart_all(&mut targets).unwrap();
    run(async {
        let client = connect(&targets[Target::leader(&targets).await]).await;
        for number in 1..=puts() {
            let put = async || {
                client
                    .put_pair(format!("k{}", number % 10), vec![1; 30])
                    .await
            };
            let revision = answered(put).await.header.unwrap().revision;
            if number % 5000 == 0 {
                client.compact_at(revision, false).await.unwrap();
                testkit::watchdog::note_progress();
            }
        }
    });
    let work = || {
        let counters = [
            "stoa_checkpoints_total",
            "etcd_disk_wal_fsync_duration_seconds_count",
        ];
        Vec::from_iter(
            targets
                .iter()
                .map(|it| counters.map(|name| samples(it.addr())[name])),
        )
    };
    let (deadline, mut before) = (Deadline::start(), Vec::new());
    while before != work() {
        deadline.check();
        before = work();
        std::thread::sleep(QUIET);
    }
    for target in &targets {
        assert_eq!(run(target.status()).unwrap().errors, [""; 0]);
    }
}
