//! Files on tmpfs count toward the memory limit of the process that writes them.

use std::process::Command;

use testkit::cgroup::Cgroup;
use testkit::client::{Client, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::node;
use testkit::process::Process;
use testkit::target::Launch;
use testkit::throttle::in_cgroup;
use testkit::volume::Volume;
use tests::snapshots::{restore_command, said};

use super::cluster::{Cluster, SHARDS};
use super::keys::LARGE;
use super::{ROOMY_MIB, SMALL_MIB, steps};

fn on(volume: &Volume, limit_mib: u64) -> Cluster {
    let launch = Launch {
        dir: volume.path().into(),
        ..Launch::default()
    };
    Cluster::prepare_as(&[limit_mib], SHARDS, &["--cores=1"], &launch)
}

#[test]
#[ignore = "tests/run system"]
fn member_on_tmpfs_runs_out_of_space_before_memory() {
    let volume = Volume::mount(1024).unwrap();
    let cluster = on(&volume, 256).started();
    run(async {
        let client = Client::connect(cluster.members[0].addr).await.unwrap();
        let mut outcome = Ok(());
        let mut batches = LARGE.batches(0..LARGE.count_in(300));
        while outcome.is_ok()
            && let Some(batch) = batches.next()
        {
            outcome = client.txn(&LARGE.puts(batch)).await.map(drop);
        }
        cluster.assert_refused(outcome, "database space exceeded");
        let stored = client.range(&LARGE.page(0, 1)).await.unwrap().count;
        assert!(stored as u64 > LARGE.count_in(40), "only {stored} keys fit");
    });
    cluster.assert_alive("the puts");
}

#[test]
#[ignore = "tests/run release"]
fn snapshot_that_exceeds_the_memory_is_neither_saved_nor_restored_to_tmpfs() {
    let mut source = Cluster::start(&[ROOMY_MIB]);
    run(steps::write(&source, LARGE, 0..LARGE.count_in(SMALL_MIB)));
    let volume = Volume::mount(1024).unwrap();
    let copy = on(&volume, SMALL_MIB);
    let program = node::stoa().unwrap();
    let confined = |command: Command| {
        let mut confined = in_cgroup(copy.members[0].cgroup.dir(), &program);
        confined.args(command.get_args());
        said(confined).unwrap_err().to_string()
    };
    let save = |file| {
        let mut save = Command::new(&program);
        save.args([
            "snapshot",
            "save",
            "--endpoints",
            &source.targets[0].endpoint(),
        ])
        .arg(file);
        save
    };
    let refusal = confined(save(volume.path().join("snapshot.db")));
    assert!(refusal.contains("is in memory"), "{refusal}");
    let file = source.targets[0].home().join("snapshot.db");
    said(save(file.clone())).unwrap();
    let refusal = confined(restore_command(&copy.targets[0], &program, &file, &[]));
    assert!(refusal.contains("space"), "{refusal}");

    source.targets[0].stop().unwrap();
    let mut stopped = Command::new(&program);
    stopped.args(["snapshot", "save", "--data-dir"]);
    stopped.args([
        source.targets[0].data_dir(),
        volume.path().join("stopped.db"),
    ]);
    let refusal = confined(stopped);
    assert!(refusal.contains("is in memory"), "{refusal}");
}

#[test]
#[ignore = "tests/run system"]
fn backup_on_tmpfs_runs_out_of_space_before_memory() {
    let source = Cluster::start(&[ROOMY_MIB]);
    let volume = Volume::mount(1024).unwrap();
    let cgroup = Cgroup::new(SMALL_MIB).unwrap();
    let mut command = in_cgroup(cgroup.dir(), &node::stoa().unwrap());
    command.args([
        "backup",
        "run",
        "--endpoints",
        &source.targets[0].endpoint(),
    ]);
    command.arg(volume.path().join("backup"));
    let log = source.targets[0].home().join("backup.log");
    let mut backup = Process::spawn(&mut command, &log).unwrap();
    backup
        .wait_for_line("saved a snapshot", 0, WAIT_TIMEOUT)
        .unwrap();
    // It then finds all changes waiting, which fills its buffers.
    backup.signal(libc::SIGSTOP).unwrap();
    run(steps::write(&source, LARGE, 0..LARGE.count_in(SMALL_MIB)));
    backup.signal(libc::SIGCONT).unwrap();
    backup
        .wait_for_line("is in memory", 0, WAIT_TIMEOUT)
        .unwrap();
    assert_eq!(cgroup.kills(), 0);
}
