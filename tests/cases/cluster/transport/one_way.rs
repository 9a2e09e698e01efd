//! A member that can call out serves although the others cannot call it. A copy of it does not.

use testkit::client::{pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::{Process, READY};
use testkit::proxy::Mode;
use testkit::target::{Kind, Target};
use tests::authority::TestCa;

use super::{relay_before, relayed};
use crate::cluster::connect;
use crate::cluster::members::{admit, change, id, of_one};
use crate::cluster::mistakes::{copy_data, has_to_end};
use crate::cluster::secured::{flags, words};
use crate::cluster::unstarted::{assert_has, write};

/// It has fewer cores than the others, some of which thus get no call from their like.
#[test]
#[ignore = "tests/run system"]
fn outbound_only_member_serves_votes_and_leads() {
    let spread = ["--cores=3", "--tuning-profile=nvme-plp"];
    let (mut targets, _relays) = relayed(&spread, |relay, targets| {
        relay.set(Mode::Close);
        targets[2].set_extra(&["--cores=1"]);
    });
    write(&targets[2], "first");
    // Now nobody remembers it, and every quorum needs it.
    targets[2].stop().unwrap();
    targets[0].kill();
    Target::restart_all(&mut targets[1..]).unwrap();
    for round in 0..2 {
        for n in 0..8 {
            let key = format!("{round}/{n}");
            write(&targets[1 + n % 2], &key);
            assert_has(&targets[2 - n % 2], &key);
        }
        run(Target::move_leader(&targets[1..])).unwrap();
    }
}

/// As a new pod behind a service that publishes only ready ones.
#[test]
#[ignore = "tests/run system"]
fn new_member_serves_before_it_is_reachable() {
    let mut targets = of_one(&Kind::Stoa(2), 1);
    write(&targets[0], "first");
    let relay = relay_before(&mut targets[1]);
    relay.set(Mode::Close);
    admit(&mut targets, 1);
    assert_has(&targets[1], "first");
    relay.set(Mode::Pass);
    write(&targets[1], "second");
}

/// The others have no certificates yet, so they cannot call the first that has moved.
#[test]
#[ignore = "tests/run system"]
fn switch_to_peer_tls_with_one_restart_each() {
    let authority = TestCa::new();
    authority.make("member", 1, &["127.0.0.1"]);
    let flags = flags(&authority, "member", "");
    let mut targets = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    for (at, target) in targets.iter_mut().enumerate() {
        target.secure_peers();
        target.set_extra(&words(&flags));
        run(async {
            let (id, peer_urls) = (id(target).await, vec![target.peer_url()]);
            let request = pb::MemberUpdateRequest { id, peer_urls };
            let client = connect(target).await;
            let told = change::<pb::MemberUpdateResponse>(&client, "MemberUpdate", &request);
            told.await.unwrap();
        });
        target.stop().unwrap();
        target.restart().unwrap();
        write(target, &at.to_string());
    }
}

/// The proxy also keeps the connections to the killed process open.
#[test]
#[ignore = "tests/run system"]
fn silent_proxy_does_not_block_restart() {
    let (mut targets, relays) = relayed(&[], |_, _| {});
    write(&targets[2], "first");
    relays[2].set(Mode::Silent);
    for key in ["second", "third"] {
        targets[2].restart().unwrap();
        write(&targets[2], key);
    }
}

#[test]
#[ignore = "tests/run release"]
fn copy_of_outbound_only_member_cannot_vote() {
    let (mut targets, _relays) = relayed(&[], |relay, _| relay.set(Mode::Close));
    let copy = copy_data(&mut targets[2]);
    has_to_end(&targets, 2, |dir| std::fs::rename(&copy, dir).unwrap());
}

/// The original may be running beyond a partition, in a quorum with the third member.
#[test]
#[ignore = "tests/run system"]
fn duplicate_cannot_replace_unreachable_member() {
    let mut targets = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    write(&targets[2], "first");
    let copy = copy_data(&mut targets[2]);
    assert!(copy.join("member/stoa.home").exists());
    targets.iter_mut().for_each(Target::kill);
    // A new process, which does not remember the original.
    let log = targets[0].home().join("alone.log");
    let mut alone = Process::spawn(&mut targets[0].command(), &log).unwrap();
    for data in [Some(copy), None] {
        let mut double = Target::newcomer(&targets[2]).unwrap();
        double.impersonate(&targets[2]);
        if let Some(copy) = data {
            std::fs::rename(copy, double.data_dir()).unwrap();
        }
        let from = alone.log_len();
        let process = Process::spawn(&mut double.command(), &double.log_path()).unwrap();
        let ignored = alone.wait_for_line("unverified peer", from, WAIT_TIMEOUT);
        ignored.unwrap();
        assert!(!process.log_text().contains(READY));
        assert!(!alone.log_text().contains(READY));
    }
}
