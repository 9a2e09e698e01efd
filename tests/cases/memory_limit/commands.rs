//! Each subcommand works in the memory of the member that served its data.

use std::path::Path;
use std::process::Command;

use testkit::cgroup::Cgroup;
use testkit::client::{Client, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::node;
use testkit::process::Process;
use testkit::target::Target;
use testkit::throttle::in_cgroup;
use tests::snapshots::{command, restore_command, said};

use super::cluster::{At, CORES, Cluster};
use super::keys::{Keys, LARGE, WIDE};
use super::{SMALL_MIB, steps};

/// Keys in one deep directory. Whole, they would take more than the member's memory.
const DEEP: Keys = Keys {
    shared_bytes: 2000,
    lease: 7,
    ..Keys::new(b'd', 2010, 1)
};
const DEEP_COUNT: u64 = 66_000;

fn stoa(words: &str, path: &Path) -> Command {
    let mut stoa = command(&node::stoa().unwrap(), &Vec::from_iter(words.split(' ')));
    stoa.arg(path);
    stoa
}

/// The same call of `stoa` in a small member's memory.
fn confined(command: &Command) -> (Cgroup, Command) {
    let cgroup = Cgroup::new(SMALL_MIB).unwrap();
    let mut confined = in_cgroup(cgroup.dir(), &node::stoa().unwrap());
    confined.args(command.get_args());
    (cgroup, confined)
}

/// Runs the `commands` in turn, and names all that fail.
fn all_fit(commands: &[Command]) {
    let failure = |command| {
        let (cgroup, command) = confined(command);
        let why = said(command).err()?;
        Some(format!("{} OOM kills: {why}\n", cgroup.kills()))
    };
    let failures = String::from_iter(commands.iter().filter_map(failure));
    assert!(failures.is_empty(), "{failures}");
}

/// Makes a backup in `dir`, and ends it once it has its first snapshot.
fn back_up(target: &Target, dir: &Path) {
    let words = format!("backup run --endpoints={}", target.endpoint());
    let (_cgroup, mut command) = confined(&stoa(&words, dir));
    let mut process = Process::spawn(&mut command, &dir.with_extension("log")).unwrap();
    let archiving = process.wait_for_line("archiving changes", 0, WAIT_TIMEOUT);
    archiving.unwrap();
}

#[test]
#[ignore = "tests/run release"]
fn snapshot_and_backup_of_deep_directories_are_read_in_the_members_memory() {
    let cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        let lease = pb::LeaseGrantRequest {
            id: DEEP.lease,
            ttl: 100_000,
        };
        let grant = async |it: &Client| steps::done(it.lease_grant(&lease).await, "exists");
        cluster.must(At::Leader, "a grant", grant).await;
        steps::write(&cluster, DEEP, 0..DEEP_COUNT).await;
        steps::compact(&cluster).await;
    });
    let (dir, program) = (cluster.targets[0].home().join("b"), node::stoa().unwrap());
    back_up(&cluster.targets[0], &dir);
    let mut files = dir.read_dir().unwrap().map(|it| it.unwrap().path());
    let file = files.find(|it| it.extension() == Some("db".as_ref()));
    let file = file.unwrap();
    // Only the members of a cluster take a fingerprint of the data.
    let mut copies = Cluster::prepare(&[SMALL_MIB; 3], 3, &[CORES]);
    let restore = |at: usize, from| restore_command(&copies.targets[at], &program, from, &[]);
    let mut of_backup = command(&program, &["backup"]);
    of_backup.args(restore(1, &dir).get_args().skip(1));
    all_fit(&[
        stoa("snapshot status", &file),
        restore(0, &file),
        stoa("backup verify", &dir),
        of_backup,
    ]);
    // Each changes its shard count as it starts, unless the restore has guessed that.
    Target::restart_all(&mut copies.targets[..2]).unwrap();
    assert_eq!(run(steps::count(&copies, At::Leader, DEEP)), DEEP_COUNT);
}

#[test]
#[ignore = "tests/run system"]
fn full_member_is_saved_in_its_own_memory_once_it_has_stopped() {
    let mut cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        steps::write(&cluster, LARGE, 0..LARGE.count_in(SMALL_MIB)).await;
        steps::fill(&cluster, WIDE).await;
    });
    cluster.kill(0);
    let target = &cluster.targets[0];
    let mut save = stoa("snapshot save --data-dir", &target.data_dir());
    save.arg(target.home().join("snapshot.db"));
    all_fit(&[save]);
}
