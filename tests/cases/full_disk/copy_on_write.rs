//! Full file systems on which even an overwrite of the preallocated log needs space.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use testkit::client::{Client, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::done;
use testkit::target::{Kind, Target};
use testkit::volume::LoopDisk;
use testkit::wait;

use super::{NO_SPACE, alarms, count, fill, is_said, span, value, wait_for_page};

/// A running server with two keys, and its data on a new file system of this type.
fn start_on(file_system: &str) -> (LoopDisk, Target) {
    let mut target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    let disk = LoopDisk::mount_as(target.home(), 300, file_system, 512).unwrap();
    let data = disk.path().join("data");
    let data = data.to_str().unwrap();
    target.set_extra(&["--data-dir", data, "--tuning-profile", "nvme-plp"]);
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.put_pair("old/1", value(b'1')).await.unwrap();
        client.put_pair("old/2", value(b'2')).await.unwrap();
    });
    (disk, target)
}

/// Takes all the space that the file system will give. Its free space is only an estimate. The
/// server is stopped meanwhile, or the ballast would also take the reserve that it releases.
fn take_all_space(target: &Target, ballast: &Path) {
    target.process().signal(libc::SIGSTOP).unwrap();
    let mut file = File::options().create(true).append(true).open(ballast);
    let file = file.as_mut().unwrap();
    let flags = rustix::fs::FallocateFlags::empty();
    for piece in [16 << 20, 1 << 20, 64 << 10] {
        while rustix::fs::fallocate(&file, flags, file.metadata().unwrap().len(), piece).is_ok() {}
    }
    while file.write_all(&[1; 4096]).is_ok() {}
    target.process().signal(libc::SIGCONT).unwrap();
}

async fn disarm_and_put(target: &Target, client: &Client) {
    wait_for_page(target, "/metrics", |_, text| {
        text.contains("\nstoa_disk_full 0\n")
    });
    let begun = Instant::now();
    while let Err(status) = client.put_pair("again", value(b'a')).await {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{status}");
        for up in client.alarm(&alarms(0, 0)).await.unwrap().alarms {
            client.alarm(&alarms(2, up.member_id)).await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Puts are refused while reads, deletes and restarts work, and puts resume when `make_room` has
/// run.
fn goes_on_when_full(target: &mut Target, make_room: impl FnOnce()) {
    let taken = run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let taken = fill(&client).await as i64;
        is_said(target, &client).await;
        let old = client.get("old/2", "").await.unwrap();
        assert!(old.kvs[0].value == value(b'2'));
        client.delete_range(&span("old/1", "old/2")).await.unwrap();
        taken
    });
    assert_eq!(target.stop().unwrap().unwrap().code(), Some(0));
    // Each start takes a segment per lane. These are more than the reserve has room for.
    for _ in 0..4 {
        target.restart().unwrap();
        target.kill();
    }
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        assert_eq!(count(&client, "old/", "old0").await, 1);
        let refused = client.put_pair("b", "1").await.unwrap_err();
        assert_eq!(refused.message, NO_SPACE);
        make_room();
        disarm_and_put(target, &client).await;
        assert_eq!(count(&client, "k/", "k0").await, taken);
    });
    target.kill();
}

#[test]
#[ignore = "tests/run system"]
fn a_full_btrfs_refuses_puts_until_space_is_freed() {
    let (disk, mut target) = start_on("btrfs");
    let ballast = disk.path().join("ballast");
    take_all_space(&target, &ballast);
    goes_on_when_full(&mut target, || std::fs::remove_file(&ballast).unwrap());
    drop(disk);
}

#[test]
#[ignore = "tests/run system"]
fn a_full_xfs_with_a_reflinked_copy_refuses_puts_until_space_is_freed() {
    let (disk, mut target) = start_on("xfs");
    let (copy, ballast) = (disk.path().join("copy"), disk.path().join("ballast"));
    // Files must not come and go during the copy.
    target.process().signal(libc::SIGSTOP).unwrap();
    let mut cp = Command::new("cp");
    cp.args(["-r", "--reflink=always"]);
    done(cp.arg(disk.path().join("data")).arg(&copy)).unwrap();
    take_all_space(&target, &ballast);
    goes_on_when_full(&mut target, || {
        std::fs::remove_file(&ballast).unwrap();
        std::fs::remove_dir_all(&copy).unwrap();
    });
    drop(disk);
}

/// The limit does not show in the free space, and writes fail with `EDQUOT`.
#[test]
#[ignore = "tests/run system"]
fn an_exhausted_disk_quota_refuses_puts_until_it_is_lifted() {
    let (disk, mut target) = start_on("btrfs");
    let btrfs = |args: &[&str]| done(Command::new("btrfs").args(args).arg(disk.path())).unwrap();
    btrfs(&["quota", "enable"]);
    btrfs(&["quota", "rescan", "-w"]);
    btrfs(&["qgroup", "limit", "160m"]);
    take_all_space(&target, &disk.path().join("ballast"));
    goes_on_when_full(&mut target, || {
        btrfs(&["qgroup", "limit", "none"]);
    });
    drop(disk);
}

/// A snapshot shares the reserve, so deleting that frees nothing and the log cannot go on.
#[test]
#[ignore = "tests/run system"]
fn unwritable_wal_waits_for_space_and_serves_reads() {
    let (disk, mut target) = start_on("btrfs");
    let mut btrfs = Command::new("btrfs");
    btrfs.args(["subvolume", "snapshot"]).arg(disk.path());
    done(btrfs.arg(disk.path().join("snapshot"))).unwrap();
    let ballast = disk.path().join("ballast");
    take_all_space(&target, &ballast);
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        // The put whose write found no space waits, or times out.
        let waiting = async {
            while client.put_pair("k", value(b'k')).await.is_ok() {}
            std::future::pending::<()>().await;
        };
        let full = async {
            wait::until_async(async || target.process().log_text().contains("the disk is full"))
                .await;
        };
        tokio::select! { () = waiting => {}, () = full => {} }
        let refused = client.put_pair("b", "1").await.unwrap_err();
        assert_eq!(refused.message, NO_SPACE);
        assert_eq!(count(&client, "old/", "old0").await, 2);
        std::fs::remove_file(&ballast).unwrap();
        disarm_and_put(&target, &client).await;
    });
    target.kill();
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        assert_eq!(count(&client, "old/", "old0").await, 2);
        assert_eq!(count(&client, "again", "b").await, 1);
    });
    target.kill();
    drop(disk);
}
