//! A cluster that was once restored with `--bump-revision` is backed up like any other.

use testkit::target::{Kind, Target};
use tests::snapshots::{LEVEL, restore_command, said, save_command, tools};

use super::compact;
use super::tool::{Backup, put, summary};

#[test]
#[ignore = "tests/run compat"]
fn restarts_continue_the_timeline_of_a_bumped_etcd() {
    let [etcdctl, etcdutl, _] = tools(LEVEL);
    let mut source = Target::start(Kind::Etcd, &[]).unwrap();
    // The second time, the snapshot has keys and an earlier bump.
    for is_last in [false, true] {
        let (file, bumped) = (
            source.home().join("s.db"),
            Target::prepare(Kind::Etcd, &[]).unwrap(),
        );
        said(save_command(&source, &etcdctl, &file)).unwrap();
        let bump = ["--bump-revision=1000", "--mark-compacted"];
        said(restore_command(&bumped, &etcdutl, &file, &bump)).unwrap();
        source = bumped;
        source.restart().unwrap();
        let mut backup = Backup::of(&[&source], &[]);
        backup.start(&[]);
        let revision = put(&source, "a", "1").revision;
        put(&source, "a", "2");
        backup.start(&[]);
        compact(&source, revision);
        backup.start(&[]);
        if is_last {
            backup.kill();
            source.stop().unwrap();
            source.become_kind(Kind::Stoa(2)).unwrap();
            source.restart().unwrap();
            backup.start(&[]);
        }
        assert_eq!(backup.metric("timeline"), 1.0);
        let told = summary(&backup, &format!("--revision {revision}"));
        assert!(!told.contains("warning"), "{told}");
        said(backup.command("verify")).unwrap();
    }
}
