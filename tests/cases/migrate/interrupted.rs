//! Migrations whose commands or servers are killed.

use super::*;

/// Each call takes one from `calls_left`. The call that takes the last still reaches the server,
/// but nothing else passes from then on.
fn counting(server: &Target, calls_left: &Arc<AtomicI64>) -> String {
    let left = calls_left.clone();
    relay(server, move |seen| {
        match left.fetch_sub(matches!(seen, Seen::Request(_)).into(), SeqCst) {
            1.. => Fate::Pass,
            _ => Fate::Hang,
        }
    })
}

#[test]
#[ignore = "tests/run release"]
fn a_cut_killed_after_any_call_loses_nothing() {
    let it = with_standby(1);
    let (etcd, stoa) = (&it.etcd[0], &it.stoa[0]);
    let (mut acknowledged, mut paused) = (0, 0);
    for calls in 1..1000 {
        let left = Arc::new(AtomicI64::new(calls));
        let [from, to] = [etcd, stoa].map(|server| counting(server, &left));
        let mut cut = it
            .spawn(&["cut", "--endpoints", &from, "--to", &to])
            .unwrap();
        let deadline = Deadline::start();
        while left.load(SeqCst) > 0 && cut.try_wait().unwrap().is_none() {
            deadline.check();
            std::thread::sleep(Duration::from_millis(10));
        }
        cut.kill();
        let (on_stoa, on_etcd) = (takes_writes(stoa), takes_writes(etcd));
        assert!(
            !(on_etcd && on_stoa),
            "both take writes after {calls} calls"
        );
        acknowledged += i64::from(on_etcd || on_stoa);
        if !on_etcd {
            paused += 1;
            assert!(cut.log_text().contains("run `stoa migrate cut` to finish"));
        }
        let aborted = it.run(&["abort"]);
        if aborted.is_err() {
            fails(aborted, "Stoa takes writes");
            break;
        }
        assert!(
            takes_writes(etcd) && !takes_writes(stoa),
            "after {calls} calls"
        );
        acknowledged += 1;
    }
    assert!(paused > 1, "no kill fell into the pause");
    assert!(it.run(&CUT).unwrap().contains("Stoa takes writes"));
    assert!(!takes_writes(etcd));
    let count = with(stoa, async |stoa| stoa.get("count", "").await).unwrap();
    assert_eq!(count.kvs[0].version, acknowledged);
}

#[test]
#[ignore = "tests/run compat"]
fn a_failed_cut_lets_etcd_go_on_and_a_killed_one_is_finished() {
    let mut it = with_standby(1);
    let (etcd, stoa) = (&it.etcd[0], &it.stoa[0]);
    let raise = |server, member_id, alarm: pb::AlarmType| {
        let request = pb::AlarmRequest {
            action: 1,
            member_id,
            alarm: alarm.into(),
        };
        with(server, async |server| server.alarm(&request).await).unwrap();
    };
    // It is the last step that fails.
    raise(stoa, 1, pb::AlarmType::Nospace);
    fails(
        it.run(&CUT),
        "etcd takes writes, and Stoa is still a standby",
    );
    assert!(takes_writes(etcd));
    ctl(stoa, "alarm disarm").unwrap();

    raise(etcd, 1, pb::AlarmType::Corrupt);
    fails(it.run(&CUT), "nothing was changed");
    fails(it.run(&["abort"]), "another CORRUPT alarm");
    ctl(etcd, "alarm disarm").unwrap();

    // What a killed cut leaves behind.
    let cluster = client::run(stoa.status())
        .unwrap()
        .header
        .unwrap()
        .cluster_id;
    raise(etcd, cluster, pb::AlarmType::Corrupt);
    assert!(it.run(&["status"]).unwrap().contains("to finish"));
    it.stoa[0].kill();
    fails(it.run(&["status"]), "etcd: revision 2, refuses writes");
    fails(it.run(&["abort"]), "cannot tell whether Stoa takes writes");
    it.stoa[0].restart().unwrap();
    it.run(&CUT).unwrap();
    assert!(takes_writes(&it.stoa[0]) && !takes_writes(&it.etcd[0]));
}

#[test]
#[ignore = "tests/run release"]
fn following_survives_kills_of_itself_and_of_both_sides() {
    let mut it = migration("3.7", 3);
    let mut follower = it.start().unwrap();
    it.restore(&SHARDS).unwrap();
    wait_following(&mut follower).unwrap();
    change(&it.etcd[0], 10);
    follower.kill();
    let mut follower = it.spawn(&["follow"]).unwrap();
    wait_following(&mut follower).unwrap();
    let leader = client::run(Target::leader(&it.stoa));
    change(&it.etcd[0], 20);
    it.stoa[leader].kill();
    it.etcd[0].restart().unwrap();
    change(&it.etcd[0], 30);
    it.stoa[leader].restart().unwrap();
    wait::until(|| {
        it.run(&["status"])
            .is_ok_and(|said| said.contains("is 0 revisions behind"))
    });
    it.run(&CUT).unwrap();
    let expected = contents(&it.etcd[0], 2);
    for member in &it.stoa {
        assert!(contents(member, 2) == expected);
    }
    wait::until(|| ctl(&it.stoa[leader], "put a 1").is_ok());
}
