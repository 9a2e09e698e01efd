//! Limits that are not the member's own: one that it shares, and one that its container hides.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use testkit::client::{Client, run};
use testkit::node;
use testkit::throttle::in_cgroup;

use super::cluster::{At, Cluster};
use super::keys::LARGE;
use super::steps;

/// A process in the member's cgroup that holds what it is sent.
struct Neighbour(Child);

impl Neighbour {
    fn start(cluster: &Cluster) -> Self {
        let mut tail = in_cgroup(cluster.members[0].cgroup.dir(), "tail".as_ref());
        Self(
            tail.stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()
                .unwrap(),
        )
    }

    fn take(&mut self, mib: usize) {
        let input = self.0.stdin.as_mut().unwrap();
        input.write_all(&vec![0; mib << 20]).unwrap();
    }
}

impl Drop for Neighbour {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "tests/run system"]
fn cache_gives_way_to_a_neighbour_and_returns() {
    let cluster = Cluster::start(&[384]);
    let mut neighbour = Neighbour::start(&cluster);
    let cache_mib = async |holds: &dyn Fn(u64) -> bool| {
        steps::until_metric(&cluster, 0, "stoa_memory_cache_bytes", |it| holds(it >> 20)).await;
    };
    run(async {
        neighbour.take(140);
        steps::write(&cluster, LARGE, 0..LARGE.count_in(250)).await;
        for taken in [170, 200, 230] {
            neighbour.take(30);
            cache_mib(&|it| it < 288 - taken).await;
        }
        let wait = cluster.wait_for("a warning");
        while !cluster.members[0].log().contains("other processes use") {
            wait.pause().await;
        }
        drop(neighbour);
        steps::until_metric(&cluster, 0, "stoa_memory_others_bytes", |it| it == 0).await;
        steps::write(&cluster, LARGE, 0..LARGE.count_in(150)).await;
        cache_mib(&|it| it > 150).await;
    });
    cluster.assert_alive("the neighbour's life");
}

#[test]
#[ignore = "tests/run system"]
fn values_that_a_neighbour_has_displaced_return_before_a_list_asks() {
    const VALUES_MIB: u64 = 100;
    let cluster = Cluster::start(&[384]);
    let cached_mib = async |holds: fn(u64) -> bool| {
        let name = "stoa_core_page_cache_bytes";
        steps::until_metric(&cluster, 0, name, |it| holds(it >> 20)).await;
    };
    let misses = || cluster.members[0].metric("stoa_core_page_misses_total");
    run(async {
        let count = LARGE.count_in(VALUES_MIB);
        steps::write(&cluster, LARGE, 0..count).await;
        // This seals what is still staged.
        steps::defragment(&cluster, 0).await;
        let mut neighbour = Neighbour::start(&cluster);
        neighbour.take(220);
        cached_mib(|it| it < VALUES_MIB / 2).await;
        drop(neighbour);
        cached_mib(|it| it >= VALUES_MIB).await;
        let before = misses().unwrap();
        let listed = steps::range(&cluster, LARGE.all()).await.unwrap();
        assert_eq!(listed.kvs.len() as u64, count);
        assert!(misses().unwrap() - before < count / 10, "{cluster}");
    });
}

/// A cgroup below another, which is removed when dropped.
struct Container(PathBuf);

impl Drop for Container {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// The neighbour is in the cgroup that has the limit, which the container cannot see.
#[test]
#[ignore = "tests/run release"]
fn limit_above_the_container_is_kept_beside_an_unseen_neighbour() {
    const MOUNT: &str = "/sys/fs/cgroup/memory";
    let mut cluster = Cluster::prepare(&[384], 2, &["--cores=2"]);
    let parent = cluster.members[0].cgroup.dir();
    assert!(
        parent.starts_with(MOUNT),
        "this test needs cgroups v1, where the limit can be seen"
    );
    let container = Container(parent.join("container"));
    fs::create_dir(&container.0).unwrap();
    let (group, program) = (container.0.display(), node::stoa().unwrap());
    let script = cluster.targets[0].home().join("enter");
    let text = format!(
        "#!/bin/sh\necho $$ > {group}/cgroup.procs\n\
         exec unshare --mount sh -c \
         'mount --bind {group} {MOUNT} && exec \"$0\" \"$@\"' {} \"$@\"\n",
        program.display()
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    cluster.targets[0].set_program(script);
    cluster.targets[0].restart().unwrap();
    let mut neighbour = Neighbour::start(&cluster);
    neighbour.take(160);
    run(async {
        let client = Client::connect(cluster.targets[0].addr()).await.unwrap();
        for batch in LARGE.batches(0..LARGE.count_in(300)) {
            client.txn(&LARGE.puts(batch)).await.unwrap();
        }
        assert_eq!(
            steps::count(&cluster, At::Leader, LARGE).await,
            LARGE.count_in(300)
        );
    });
    assert_eq!(
        cluster.members[0].metric("stoa_memory_limit_bytes"),
        Some(384 << 20)
    );
    assert_eq!(neighbour.0.try_wait().unwrap(), None);
    cluster.targets[0].kill();
}
