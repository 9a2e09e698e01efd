//! Interaction with the host: the open-file limit, unused signals and idle wake-ups.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use testkit::client::{Client, run};
use testkit::limit::Deadline;
use testkit::node;
use testkit::process::free_port;
use testkit::target::{Kind, Launch, Target, disk_dir};

/// Prepares a server that starts after the shell commands in `limits`.
fn under(limits: &str, extra: &[&str]) -> (tempfile::TempDir, Target) {
    let dir = tempfile::tempdir_in(disk_dir()).unwrap();
    let program: PathBuf = dir.path().join("stoa");
    let stoa = node::stoa().unwrap();
    let script = format!("#!/bin/sh\n{limits}\nexec '{}' \"$@\"\n", stoa.display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let launch = Launch {
        program: Some(program),
        ..Launch::default()
    };
    let target = Target::prepare_as(Kind::Stoa(2), extra, launch).unwrap();
    (dir, target)
}

/// The limits on open files of a running process, soft and hard.
fn open_files(pid: u32) -> (String, String) {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max open files"))
        .unwrap();
    let mut fields = line.split_whitespace().skip(3).map(str::to_owned);
    (fields.next().unwrap(), fields.next().unwrap())
}

/// Raises this process's open-file limit to the hard limit.
fn open_many() {
    let own = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: own.maximum,
        ..own
    };
    setrlimit(Resource::Nofile, raised).unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn clients_cannot_exhaust_wal_descriptors() {
    open_many();
    let (_dir, mut target) = under("ulimit -n 1024", &[]);
    target.restart().unwrap();
    let addr = target.addr();
    run(async {
        let client = Client::connect(addr).await.unwrap();
        client.put_pair("first", "1").await.unwrap();
        let idle: Vec<_> = (0..1100)
            .map(|_| TcpStream::connect(addr).unwrap())
            .collect();
        // Exceed the preallocated log, so that new segment and page files are needed.
        let value = vec![b'v'; 1 << 20];
        for n in 0..60 {
            client
                .put_pair(format!("k{}", n % 4), value.clone())
                .await
                .unwrap();
        }
        // A client that connects later is served as well.
        let late = Client::connect(addr).await.unwrap();
        late.put_pair("late", "1").await.unwrap();
        drop(idle);
    });
    assert!(
        !target
            .process()
            .log_text()
            .contains("file operation failed; retrying")
    );
}

#[test]
#[ignore = "tests/run system"]
fn health_is_served_at_connection_limit() {
    open_many();
    let pages = format!("http://127.0.0.1:{}", free_port().unwrap());
    let (_dir, mut target) = under("ulimit -n 512", &["--listen-metrics-urls", &pages]);
    target.restart().unwrap();
    let addr = target.addr();
    run(async {
        let client = Client::connect(addr).await.unwrap();
        client.put_pair("first", "1").await.unwrap();
        // Each has a request in progress, so none can be evicted.
        let begun: Vec<_> = (0..500)
            .map(|_| {
                let mut client = TcpStream::connect(addr).unwrap();
                let _ = client.write_all(b"GET /hea");
                client
            })
            .collect();
        client.put_pair("second", "2").await.unwrap();
        let mut page = TcpStream::connect(pages.trim_start_matches("http://")).unwrap();
        page.write_all(b"GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut told = String::new();
        page.read_to_string(&mut told).unwrap();
        assert!(told.starts_with("HTTP/1.1 200"), "{told}");
        drop(begun);
    });
    let log = target.process().log_text();
    assert!(log.contains("80% of the connection limit"), "{log}");
}

#[test]
#[ignore = "tests/run system"]
fn the_soft_limit_on_open_files_is_raised_to_the_hard_one() {
    let (_dir, mut target) = under("ulimit -Sn 200", &[]);
    target.restart().unwrap();
    let (soft, hard) = open_files(target.process().pid());
    assert_eq!(soft, hard);
}

#[test]
#[ignore = "tests/run system"]
fn low_descriptor_limit_fails_startup() {
    let (_dir, mut target) = under("ulimit -n 150", &[]);
    let (status, told) = target.refused().unwrap();
    assert_eq!(status.code(), Some(50));
    assert!(told.contains("TooFewDescriptors (exit code 50)"), "{told}");
    assert!(told.contains("open file limit of 150"), "{told}");
}

#[test]
#[ignore = "tests/run system"]
fn file_size_limit_is_reported_at_startup() {
    let (_dir, mut target) = under("ulimit -f 100", &[]);
    let (status, told) = target.refused().unwrap();
    assert_eq!(status.code(), Some(51), "{told}");
    assert!(told.contains("FileSizeLimited (exit code 51)"), "{told}");
    assert!(told.contains("LimitFSIZE="), "{told}");
}

#[test]
#[ignore = "tests/run system"]
fn file_size_limit_is_reported_at_runtime() {
    let mut target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let pid = Pid::from_raw(target.process().pid() as i32);
    let limit = Rlimit {
        current: Some(64 << 10),
        maximum: Some(64 << 10),
    };
    prlimit(pid, Resource::Fsize, limit).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        // Any write beyond the size limit fails, whichever file it is in.
        while client.put_pair("k", vec![b'v'; 1 << 20]).await.is_ok() {}
    });
    let status = target
        .wait_exit(testkit::limit::WAIT_TIMEOUT)
        .unwrap()
        .unwrap();
    let log = target.process().log_text();
    assert_eq!(status.code(), Some(51), "{log}");
}

fn survives_signals(kind: Kind) {
    let target = Target::start(kind, &[]).unwrap();
    let addr = target.addr();
    let real_time = libc::SIGRTMIN() + 1..=libc::SIGRTMAX();
    let named = [
        libc::SIGUSR1,
        libc::SIGUSR2,
        libc::SIGPIPE,
        libc::SIGALRM,
        libc::SIGVTALRM,
        libc::SIGPROF,
        libc::SIGXCPU,
        libc::SIGXFSZ,
        libc::SIGIO,
        libc::SIGPWR,
        libc::SIGURG,
        libc::SIGWINCH,
        libc::SIGCHLD,
        libc::SIGCONT,
    ];
    for signal in named.into_iter().chain(real_time) {
        target.process().signal(signal).unwrap();
        run(async {
            let client = Client::connect(addr).await.unwrap();
            let put = client.put_pair("after", signal.to_string()).await;
            put.unwrap_or_else(|status| panic!("after signal {signal}: {status}"));
        });
    }
}

#[test]
#[ignore = "tests/run system"]
fn unused_signals_are_ignored() {
    survives_signals(Kind::Stoa(1));
}

#[test]
#[ignore = "tests/run release"]
fn unused_signals_are_ignored_by_etcd() {
    survives_signals(Kind::Etcd);
}

/// Maximum wake-ups per second of an idle node. etcd 3.7.3 has about 120.
const WAKES_MAX: f64 = 50.0;

#[test]
#[ignore = "tests/run system"]
fn idle_node_rarely_wakes() {
    let target = Target::start(Kind::Stoa(2), &["--cores", "2"]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.put_pair("k", "v").await.unwrap();
    });
    let process = target.process();
    let wake_ups = || process.activity().unwrap().wake_ups;
    let written = || {
        let text = std::fs::read_to_string(format!("/proc/{}/io", process.pid())).unwrap();
        let line = text.lines().find(|line| line.starts_with("write_bytes:"));
        line.unwrap().to_owned()
    };
    // The node is idle once it has filled its spare segments, so the first window without a write
    // decides. A busy machine only lowers the rate.
    let deadline = Deadline::start();
    let rate = loop {
        deadline.check();
        let (began, wrote, woke) = (Instant::now(), written(), wake_ups());
        std::thread::sleep(Duration::from_secs(5));
        let rate = wake_ups().saturating_sub(woke) as f64 / began.elapsed().as_secs_f64();
        if written() == wrote {
            break rate;
        }
    };
    assert!(rate > 0.0, "no wake-up was counted");
    assert!(rate <= WAKES_MAX, "it wakes {rate:.0} times a second");
}

#[test]
#[ignore = "tests/run system"]
fn only_a_large_cache_gets_huge_pages() {
    let setting = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap();
    for no_huge_page_exception in [false, true] {
        let launch = Launch {
            no_huge_page_exception,
            ..Launch::default()
        };
        let mut target = Target::prepare_as(Kind::Stoa(1), &[], launch).unwrap();
        target.restart().unwrap();
        let huge_mib = || {
            let maps = format!("/proc/{}/smaps_rollup", target.process().pid());
            let maps = std::fs::read_to_string(maps).unwrap();
            let (_, rest) = maps.split_once("AnonHugePages:").unwrap();
            let kib = rest.split_whitespace().next().unwrap();
            kib.parse::<u64>().unwrap() >> 10
        };
        assert_eq!(huge_mib(), 0);
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            for number in 0..640 {
                let key = format!("{number}");
                client.put_pair(key, vec![1; 64 << 10]).await.unwrap();
            }
        });
        // With `always`, an older kernel cannot keep them from the heap, so there are none.
        let deadline = Deadline::start();
        while setting.contains("[madvise]") && huge_mib() == 0 {
            deadline.check();
        }
        assert!(huge_mib() < 48, "{} MiB", huge_mib());
    }
}
