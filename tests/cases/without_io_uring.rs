//! If io_uring is blocked, as in default container profiles, the server logs why and runs without
//! it.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::{Client, run};
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;

const WRITERS: u64 = 6;
const TIMEOUT: Duration = Duration::from_secs(20);

fn launch(errno: i32) -> Launch {
    Launch {
        no_io_uring: Some(errno),
        ..Launch::default()
    }
}

#[test]
#[ignore = "tests/run system"]
fn fallback_logs_cause_and_serves() {
    // The errors from a container, and from a sandbox that looks like an old kernel.
    for (errno, why) in [(libc::EPERM, "seccomp profile"), (libc::ENOSYS, "5.11")] {
        let mut target = Target::prepare_as(Kind::Stoa(2), &[], launch(errno)).unwrap();
        target.restart().unwrap();
        let log = target.process().log_text();
        let said = log.lines().find(|line| line.contains("without io_uring"));
        let said = said.unwrap_or_else(|| panic!("{log}"));
        assert!(said.contains(why) && said.contains("\"warn\""), "{said}");
        assert!(log.contains(r#""runtime":"epoll""#), "{log}");
        let large = vec![b'v'; 1 << 20];
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            client.put_pair("small", "1").await.unwrap();
            client.put_pair("large", large.clone()).await.unwrap();
        });
        target.kill();
        target.restart().unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            assert_eq!(client.get("small", "").await.unwrap().kvs[0].value, "1");
            assert_eq!(client.get("large", "").await.unwrap().kvs[0].value, large);
        });
    }
}

#[test]
#[ignore = "tests/run system"]
fn fallback_cluster_survives_kills() {
    let mut targets = Target::cluster_as(&Kind::Stoa(3), 3, &[], &launch(libc::EPERM)).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for member in &mut targets {
        clients.more(30).unwrap();
        member.kill();
        clients.more(30).unwrap();
        member.restart().unwrap();
    }
    clients.more(30).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn runtime_that_needs_io_uring_is_refused_with_the_cause() {
    for flag in ["--runtime=glommio", "--runtime=uring"] {
        let mut target = Target::prepare_as(Kind::Stoa(1), &[flag], launch(libc::EPERM)).unwrap();
        let (status, said) = target.refused().unwrap();
        assert_eq!(status.code(), Some(10), "{said}");
        assert!(said.contains("seccomp profile"), "{said}");
        assert!(!target.store_dir().exists(), "it created a store");
    }
}
