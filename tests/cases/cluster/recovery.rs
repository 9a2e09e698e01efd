//! Disaster recovery: a new cluster from one surviving member or from a snapshot. etcd passes the
//! same tests.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};

use testkit::client::run;
use testkit::target::{Kind, Target};
use tests::clients::{ClientLog, Clients};
use tests::snapshots::{LEVEL, restore_command, said, save_command, tools};

use super::members::admit;
use super::{TIMEOUT, WRITERS, connect, kinds, put};

#[test]
#[ignore = "tests/run release"]
fn force_new_cluster_recovers_from_quorum_loss() {
    for kind in kinds() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        let clients = Clients::start(&targets, WRITERS, TIMEOUT);
        clients.more(100).unwrap();
        let told = clients.end().unwrap();
        // After this check every member has all the data, so any can seed the new cluster.
        run(told.check(&targets)).unwrap();
        targets.iter_mut().for_each(Target::kill);
        targets[0].set_extra(&["--force-new-cluster"]);
        targets[0].restart().unwrap();
        targets[0].stop().unwrap();
        targets[0].set_extra(&[]);
        targets[0].restart().unwrap();
        run(async {
            told.check_kept(&targets[..1]).await.unwrap();
            put(&connect(&targets[0]).await, "k", "v").await;
        });
        // The old members must refuse to start, or they would fork the history.
        let (status, output) = targets[1].refused().unwrap();
        match targets[1].is_stoa() {
            true => assert_eq!(status.code(), Some(24), "{output}"),
            // etcd's exit code varies.
            false => assert!(output.contains("permanently removed"), "{output}"),
        }
        let newcomer = Target::newcomer(&targets[0]).unwrap();
        targets[2] = newcomer;
        admit(&mut targets, 2);
        run(async { put(&connect(&targets[2]).await, "k", "w").await });
    }
}

/// Writes to a server and saves a snapshot. Returns the client history and the snapshot's path.
fn saved(target: &Target, etcdctl: &Path) -> (ClientLog, PathBuf) {
    let clients = Clients::start(std::slice::from_ref(target), WRITERS, TIMEOUT);
    clients.more(100).unwrap();
    let told = clients.end().unwrap();
    let file = target.home().join("saved.db");
    said(save_command(target, etcdctl, &file)).unwrap();
    (told, file)
}

/// Restored data is not in any log, so a new member has to copy it.
#[test]
#[ignore = "tests/run compat"]
fn restored_data_reaches_added_members() {
    let [etcdctl, etcdutl, _] = tools(LEVEL);
    for kind in kinds() {
        let first = Target::start(kind.clone(), &[]).unwrap();
        let (told, file) = saved(&first, &etcdctl);
        let mut targets = Target::prepare_cluster(&kind, 1).unwrap();
        let newcomer = Target::newcomer(&targets[0]).unwrap();
        targets.push(newcomer);
        let (program, more) = match &kind {
            Kind::Stoa(shards) => (
                testkit::node::stoa().unwrap(),
                vec![format!("--shards={shards}")],
            ),
            _ => (etcdutl.clone(), Vec::new()),
        };
        let more: Vec<&str> = more.iter().map(String::as_str).collect();
        said(restore_command(&targets[0], &program, &file, &more)).unwrap();
        targets[0].restart().unwrap();
        admit(&mut targets, 1);
        run(told.check(&targets)).unwrap();
        // Without the first member, the new one must serve from its own copy.
        targets.swap_remove(0).kill();
        targets[0].kill();
        targets[0].set_extra(&["--force-new-cluster"]);
        targets[0].restart().unwrap();
        run(told.check_kept(&targets)).unwrap();
    }
}

#[test]
#[ignore = "tests/run compat"]
fn one_snapshot_restores_all_members() {
    let [etcdctl, etcdutl, _] = tools(LEVEL);
    for kind in Kind::Stoa(3).and_etcd() {
        let first = Target::start(kind.clone(), &[]).unwrap();
        let (told, file) = saved(&first, &etcdctl);
        let mut targets = Target::prepare_cluster(&kind, 3).unwrap();
        for target in &targets {
            let (program, more) = match target.is_stoa() {
                true => (testkit::node::stoa().unwrap(), &["--shards", "3"][..]),
                false => (etcdutl.clone(), &[][..]),
            };
            said(restore_command(target, &program, &file, more)).unwrap();
        }
        Target::restart_all(&mut targets).unwrap();
        run(told.check(&targets)).unwrap();
        run(async { put(&connect(&targets[1]).await, "k", "v").await });
    }
}
