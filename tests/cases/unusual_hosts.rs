//! Hosts with large sectors, a tight limit on threads, no IPv6, an eye on I/O pressure, or a
//! supervisor that restarts the server again and again.
#![allow(clippy::unwrap_used)]

use std::os::unix::fs::PermissionsExt;

use testkit::client::{Client, pb, run};
use testkit::node;
use testkit::target::{Kind, Launch, Target};
use testkit::volume::{LoopDisk, Volume};

/// The exit code when a thread that the server needs cannot be started.
const EXECUTORS_FAILED: i32 = 19;

/// Writes to the log, the pages and a checkpoint, and reads it all back after a kill.
fn keeps_data(target: &mut Target) {
    let value = |n: usize| vec![n as u8; n * 1000];
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..10 {
            client.put_pair(format!("k{n}"), value(n)).await.unwrap();
            if n % 3 == 1 {
                client.defragment(&pb::DefragmentRequest {}).await.unwrap();
            }
        }
    });
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let all = client.get("k", "l").await.unwrap().kvs;
        assert!(
            all.iter()
                .map(|kv| kv.value.to_vec())
                .eq((0..10).map(value))
        );
    });
    target.kill();
}

#[test]
#[ignore = "tests/run system"]
fn a_store_works_on_sectors_of_16_kib() {
    let mut target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    let disk = LoopDisk::mount_as(target.home(), 320, "xfs", 16384).unwrap();
    let data = disk.path().join("data");
    target.set_extra(&["--data-dir", data.to_str().unwrap()]);
    target.restart().unwrap();
    keeps_data(&mut target);
}

/// The lowest limit at which the server starts leaves no thread for disk I/O.
#[test]
#[ignore = "tests/run system"]
fn thread_limit_is_not_a_disk_failure() {
    let volume = Volume::mount(100).unwrap();
    let (program, stoa) = (volume.path().join("stoa"), node::stoa().unwrap());
    for no_io_uring in [None, Some(libc::EPERM)] {
        let launch = Launch {
            dir: volume.path().to_owned(),
            program: Some(program.clone()),
            no_io_uring,
            ..Launch::default()
        };
        let args = ["--cores", "1", "--tuning-profile", "virtio"];
        let mut target = Target::prepare_as(Kind::Stoa(1), &args, launch).unwrap();
        for threads in 3.. {
            // The limit applies only to a real user other than root, without these capabilities.
            let script = format!(
                "#!/bin/sh\nexec setpriv --ruid=$((2000000 + $$)) --securebits=+no_setuid_fixup \
                 --bounding-set=-sys_resource,-sys_admin prlimit --nproc={threads} '{}' \"$@\"\n",
                stoa.display()
            );
            std::fs::write(&program, script).unwrap();
            std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
            if target.restart().is_ok() {
                break;
            }
            let (status, told) = target.refused().unwrap();
            assert_eq!(status.code(), Some(EXECUTORS_FAILED), "{told}");
            assert!(threads < 32, "{told}");
        }
        let log = target.process().log_text();
        assert!(log.contains("cannot start a thread for disk I/O"), "{log}");
        keeps_data(&mut target);
    }
}

#[test]
#[ignore = "tests/run system"]
fn restarts_do_not_add_to_the_memory_of_an_empty_store() {
    let args = ["--cores", "1", "--tuning-profile", "virtio"];
    let mut target = Target::start(Kind::Stoa(1), &args).unwrap();
    let mut resident_mib = Vec::new();
    for _ in 0..5 {
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            client.put_pair("k", "v").await.unwrap();
        });
        target.restart().unwrap();
        resident_mib.push(target.process().usage().unwrap().rss_bytes >> 20);
    }
    let most = resident_mib.iter().max().unwrap();
    assert!(*most < resident_mib[0] + 48, "{resident_mib:?}");
}

#[test]
#[ignore = "tests/run compat"]
fn ipv6_wildcard_serves_ipv4_on_a_kernel_without_ipv6() {
    for kind in Kind::Stoa(1).and_etcd() {
        let launch = Launch {
            no_ipv6: true,
            ..Launch::default()
        };
        let mut target = Target::prepare_as(kind, &[], launch).unwrap();
        let url = format!("http://[::]:{}", target.addr().port());
        target.set_extra(&["--listen-client-urls", &url]);
        target.restart().unwrap();
        run(target.status()).unwrap();
    }
}

#[test]
#[ignore = "tests/run system"]
fn an_idle_member_shows_no_io_pressure() {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version = Vec::from_iter(
        release
            .split('.')
            .take(2)
            .map(|it| it.parse::<u32>().unwrap()),
    );
    // What the manual advises for the kernels that count every wait on a ring.
    let counts_waits = (&[6, 5][..]..&[6, 15][..]).contains(&&version[..]);
    let runtime = if counts_waits { "epoll" } else { "uring" };
    let roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(std::path::Path::new);
    let root = roots
        .iter()
        .find(|it| it.join("cgroup.controllers").exists());
    let group = tempfile::tempdir_in(root.expect("cgroups v2 are mounted"))
        .unwrap()
        .keep();
    let launch = Launch {
        cgroups: vec![group.clone()],
        ..Launch::default()
    };
    let mut target = Target::prepare_as(Kind::Stoa(1), &["--runtime", runtime], launch).unwrap();
    target.restart().unwrap();
    let stalled_us = || {
        let pressure = std::fs::read_to_string(group.join("io.pressure")).unwrap();
        let total = pressure
            .split_whitespace()
            .find_map(|it| it.strip_prefix("total="));
        (
            total.unwrap().parse::<u128>().unwrap(),
            std::time::Instant::now(),
        )
    };
    // A new member first fills its WAL with zeros.
    let mut last = stalled_us();
    testkit::wait::until(|| {
        let (before, since) = std::mem::replace(&mut last, stalled_us());
        let passed_us = since.elapsed().as_micros();
        passed_us > 100_000 && last.0 - before < passed_us / 10
    });
    target.kill();
    std::fs::remove_dir(group).unwrap();
}
