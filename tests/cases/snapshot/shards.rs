//! Restored and imported members get their shard count as new founders do.

use testkit::client::run;
use testkit::node;
use testkit::page::samples;
use testkit::target::{Kind, Target};
use tests::snapshots::{restore_command, said};
use tests::users::connect;

use super::sight::{StoreState, same, sight};
use super::writes::write;
use super::{start, stoa};

fn filled(member: &Target) -> StoreState {
    run(async {
        write(&connect(member).await).await;
        sight(member, &[100, 200], &[0]).await
    })
}

/// Starts a majority and then the rest.
fn all_serve(members: &mut [Target], shards: f64, seen: &StoreState) {
    let (first, late) = members.split_at_mut(members.len() / 2 + 1);
    Target::restart_all(first).unwrap();
    Target::restart_all(late).unwrap();
    for member in members {
        same(&run(sight(member, &[100, 200], &[0])), seen);
        assert_eq!(samples(member.addr())["stoa_core_shards"], shards);
    }
}

#[test]
#[ignore = "tests/run release"]
fn restored_members_take_the_lowest_count_or_a_given_one() {
    let source = start(Kind::Stoa(1));
    let (seen, file) = (filled(&source), source.home().join("saved.db"));
    stoa(&[
        "snapshot",
        "save",
        "--endpoints",
        &source.endpoint(),
        file.to_str().unwrap(),
    ]);
    for (flags, mut of_first_restore, shards) in [
        (&["--cores=5", "--cores=3", "--cores=1"][..], None, 2.0),
        (&["--cores=5"], None, 3.0),
        (&["--cores=1", "--cores=1"], Some("--shards=5"), 5.0),
        (&["--cores=1", "--shards=6"], None, 6.0),
    ] {
        let mut members = Target::prepare_cluster(&Kind::StoaByDefault, flags.len()).unwrap();
        for (at, member) in members.iter_mut().enumerate() {
            let wal = format!("--wal-dir={}", member.home().join("wal").display());
            let wal = (at == 0).then_some(&*wal).into_iter();
            let more = Vec::from_iter(wal.clone().chain(of_first_restore.take()));
            said(restore_command(
                member,
                &node::stoa().unwrap(),
                &file,
                &more,
            ))
            .unwrap();
            member.set_extra(&Vec::from_iter(wal.chain([flags[at]])));
        }
        all_serve(&mut members, shards, &seen);
        if let [_, used] = &mut members[..] {
            used.kill();
            used.set_extra(&["--shards=7"]);
            let (_, text) = used.refused().unwrap();
            assert!(text.contains("which cannot change"), "{text}");
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn imported_members_take_the_lowest_count_of_the_first_majority() {
    let mut members = Target::cluster(&Kind::Etcd, 3, &[]).unwrap();
    let seen = filled(&members[0]);
    for (member, cores) in members.iter_mut().zip(["5", "3", "1"]) {
        member.stop().unwrap();
        member.become_kind(Kind::StoaByDefault).unwrap();
        member.set_extra(&["--cores", cores]);
    }
    all_serve(&mut members, 2.0, &seen);
}
