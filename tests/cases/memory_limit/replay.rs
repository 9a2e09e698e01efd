//! A member starts from, and catches up on, a log that is longer than its memory.

use testkit::client::run;

use super::cluster::{At, CORES, Cluster, SHARDS};
use super::keys::LARGE;
use super::{ROOMY_MIB, SMALL_MIB, steps};

const PROFILE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/cases/memory_limit/long_log.toml"
);
const LOG_MIB: u64 = SMALL_MIB + 32;

#[test]
#[ignore = "tests/run system"]
fn lone_member_starts_from_a_log_longer_than_its_memory() {
    write_and_restart_first(start(&[SMALL_MIB]));
}

#[test]
#[ignore = "tests/run release"]
fn leader_starts_from_a_log_longer_than_its_memory() {
    let cluster = start(&[SMALL_MIB, ROOMY_MIB, ROOMY_MIB]);
    run(steps::make_leader(&cluster, 0));
    write_and_restart_first(cluster);
}

#[test]
#[ignore = "tests/run release"]
fn follower_catches_up_on_a_log_longer_than_its_memory() {
    let mut cluster = start(&[SMALL_MIB, ROOMY_MIB, ROOMY_MIB]);
    run(steps::assert_same_hashes(&cluster));
    cluster.kill(0);
    write_and_restart_first(cluster);
}

fn start(limits_mib: &[u64]) -> Cluster {
    Cluster::prepare(limits_mib, SHARDS, &[CORES, "--tuning-profile", PROFILE]).started()
}

fn write_and_restart_first(mut cluster: Cluster) {
    let keys = LARGE.count_in(LOG_MIB);
    run(steps::write(&cluster, LARGE, 0..keys));
    cluster.restart(0);
    run(steps::assert_same_hashes(&cluster));
    assert_eq!(run(steps::count(&cluster, At::Member(0), LARGE)), keys);
}
