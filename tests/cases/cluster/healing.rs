//! A damaged member sets its files aside and copies the data from its peers. Stoa only.

use std::fs;
use std::path::PathBuf;

use testkit::client::run;
use testkit::page::{page, samples};
use testkit::random::Random;
use testkit::target::{Kind, Target};
use tests::damage::{files, flip_bit, written_end};

use super::unstarted::{assert_has, write};

const SET_ASIDE: &str = "stoa_damaged_store_set_aside";

fn cluster() -> Vec<Target> {
    let targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    (0..20).for_each(|number| write(&targets[0], &format!("k{number}")));
    targets
}

/// Kills the member, and flips a bit in the first frame of its log.
fn damage(target: &mut Target) {
    target.kill();
    let segments = files(&target.store_dir(), |name| name.ends_with(".seg")).unwrap();
    let used = segments.iter().max_by_key(|it| written_end(it).unwrap());
    flip_bit(used.unwrap(), 4096 + 32, 4096 + 48, &mut Random(1)).unwrap();
}

fn aside(target: &Target) -> PathBuf {
    target.data_dir().join("member/stoa.damaged")
}

fn assert_exits(target: &mut Target, why: &str) {
    let (status, log) = target.refused().unwrap();
    assert_eq!(status.code(), Some(21), "{log}");
    let line = log
        .lines()
        .rfind(|line| line.starts_with("stoa: "))
        .unwrap();
    assert!(
        line.contains(".seg") && line.contains(why),
        "{why} in {line}"
    );
}

#[test]
#[ignore = "tests/run system"]
fn damaged_leader_heals_once_and_counts_again() {
    let mut targets = cluster();
    let at = run(Target::leader(&targets));
    damage(&mut targets[at]);
    let names = |dir: PathBuf| {
        let paths = files(&dir, |_| true).unwrap().into_iter();
        Vec::from_iter(paths.map(|it| it.strip_prefix(&dir).unwrap().to_owned()))
    };
    let before = names(targets[at].store_dir());
    // Like the first member under kubeadm, it names no other.
    let own = [targets[at].named_url()];
    targets[at].set_members(&own);
    targets[at].restart().unwrap();
    assert_has(&targets[at], "k19");
    assert_eq!(names(aside(&targets[at])), before);
    assert_eq!(samples(targets[at].addr())[SET_ASIDE], 1.0);
    let (_, html) = page(targets[at].addr(), "/stoa/").unwrap();
    assert!(
        html.contains("stoa.damaged") && !html.contains("No alarms"),
        "{html}"
    );

    targets[(at + 1) % 3].kill();
    write(&targets[at], "later");
    targets[(at + 1) % 3].restart().unwrap();
    damage(&mut targets[at]);
    assert_exits(&mut targets[at], "was set aside before");
    fs::remove_dir_all(aside(&targets[at])).unwrap();
    targets[at].restart().unwrap();
    assert_has(&targets[at], "later");
    fs::remove_dir_all(aside(&targets[at])).unwrap();
    assert_eq!(samples(targets[at].addr())[SET_ASIDE], 0.0);
}

#[test]
#[ignore = "tests/run system"]
fn member_does_not_heal_if_told_not_to_or_if_its_directory_is_empty() {
    let mut targets = cluster();
    damage(&mut targets[2]);
    targets[2].set_extra(&["--heal-damage=false"]);
    assert_exits(&mut targets[2], "stoa salvage");
    assert!(!aside(&targets[2]).exists());
    targets[2].set_extra(&[]);
    targets[2].restart().unwrap();
    targets[2].kill();
    fs::remove_dir_all(targets[2].store_dir()).unwrap();
    let (status, log) = targets[2].refused().unwrap();
    assert_eq!(status.code(), Some(14), "{log}");
}

#[test]
#[ignore = "tests/run release"]
fn member_does_not_heal_without_a_quorum_of_the_others() {
    let mut targets = cluster();
    damage(&mut targets[1]);
    damage(&mut targets[2]);
    assert_exits(&mut targets[2], "no quorum");
    assert!(!aside(&targets[2]).exists());
}
