//! `--unsafe-no-fsync`.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use testkit::client::{Client, run};
use testkit::page::{page, samples};
use testkit::target::{Kind, Launch, Target, disk_dir};
use testkit::throttle::Throttle;

const FLAG: &str = "--unsafe-no-fsync";

#[test]
#[ignore = "tests/run system"]
fn puts_do_not_wait_for_the_disk_and_survive_a_kill() {
    for runtime in ["uring", "glommio", "epoll"] {
        let counter = Arc::new(Throttle::new(&disk_dir(), 1_000_000).unwrap());
        let launch = Launch {
            throttle: Some(counter.clone()),
            ..Launch::default()
        };
        let mut member =
            Target::prepare_as(Kind::Stoa(2), &[FLAG, "--runtime", runtime], launch).unwrap();
        member.restart().unwrap();
        run(async {
            let client = Client::connect(member.addr()).await.unwrap();
            for number in 0..400 {
                client.put_pair(format!("k{number}"), "v").await.unwrap();
            }
        });
        let writes = counter.writes().unwrap();
        assert!(writes < 200, "{writes} writes of the device on {runtime}");
        assert!(member.process().log_text().contains(FLAG));
        assert!(page(member.addr(), "/stoa/").unwrap().1.contains(FLAG));
        assert_eq!(samples(member.addr())["stoa_unsafe_no_fsync"], 1.0);

        member.kill();
        member.set_extra(&[]);
        member.restart().unwrap();
        let all = run(async {
            Client::connect(member.addr())
                .await
                .unwrap()
                .get("k", "l")
                .await
        });
        assert_eq!(all.unwrap().count, 400);
        assert_eq!(samples(member.addr())["stoa_unsafe_no_fsync"], 0.0);
    }
}
