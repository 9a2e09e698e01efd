//! Every member logs each change of leader, membership and alarms.
#![allow(clippy::unwrap_used)]

use testkit::client::{pb, run};
use testkit::target::{Kind, Target};
use testkit::wait;

use super::connect;
use super::members::{add, change};

/// Waits until each of `targets` has logged one line with all of `parts`.
fn all_log(targets: &[Target], parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    for target in targets {
        wait::until(|| target.process().log_text().lines().any(has_all));
    }
}

#[test]
#[ignore = "tests/run system"]
fn every_member_logs_leader_membership_and_alarm_changes() {
    let targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    all_log(&targets, &[" leader\"", "\"leader-name\":\"m"]);

    let newcomer = Target::newcomer(&targets[0]).unwrap();
    let id = run(async { add(&connect(&targets[0]).await, &newcomer, true).await }).unwrap();
    let hex = format!("{id:x}");
    all_log(&targets, &["member added", &hex, &newcomer.peer_url()]);

    run(async {
        let client = connect(&targets[0]).await;
        let remove = pb::MemberRemoveRequest { id };
        let removed = change::<pb::MemberRemoveResponse>(&client, "MemberRemove", &remove);
        removed.await.unwrap();
        let raise = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: 7,
            alarm: pb::AlarmType::Nospace.into(),
        };
        let path = "/etcdserverpb.Maintenance/Alarm";
        wait::until_async(async || client.unary::<_, pb::AlarmResponse>(path, &raise).await).await;
    });
    all_log(&targets, &["member removed", &hex]);
    all_log(&targets, &["alarm raised", "NOSPACE"]);
}

#[test]
#[ignore = "tests/run system"]
fn absent_member_is_warned_of_once_for_all_executors() {
    let mut targets = Target::prepare_cluster(&Kind::StoaByDefault, 3).unwrap();
    targets[0].set_extra(&["--cores=4"]);
    let begun = std::time::Instant::now();
    Target::restart_all(&mut targets[..2]).unwrap();
    let log = targets[0].process().log_text();
    let (_, log) = log.rsplit_once("loaded data directory").unwrap();
    let is_it = |it: &&str| it.contains("no connection to") && it.contains(&targets[2].peer_url());
    let most = 1 + begun.elapsed().as_secs() as usize / 10;
    assert!(
        (1..=most).contains(&log.lines().filter(is_it).count()),
        "{log}"
    );
}
