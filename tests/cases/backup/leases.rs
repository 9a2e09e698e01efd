//! A restore has the leases of its moment.

use testkit::client::{pair, pb, run};
use testkit::target::{Kind, Target};
use tests::users::connect;

use super::tool::{Backup, assert_warns, put, server, summary};

fn grant(target: &Target, id: i64, key: Option<&'static str>) {
    run(async {
        let client = connect(target).await;
        client
            .lease_grant(&pb::LeaseGrantRequest { id, ttl: 9000 + id })
            .await
            .unwrap();
        if let Some(key) = key {
            client
                .put(&pb::PutRequest {
                    lease: id,
                    ..pair(key, "")
                })
                .await
                .unwrap();
        }
    });
}

fn revoke(target: &Target, id: i64) {
    run(async {
        connect(target)
            .await
            .lease_revoke(&pb::LeaseRevokeRequest { id })
            .await
    })
    .unwrap();
}

fn leases(backup: &Backup, flags: &str) -> Vec<i64> {
    let target = backup.restored(flags);
    let exists = |id: &i64| {
        let ask = pb::LeaseTimeToLiveRequest {
            id: *id,
            keys: false,
        };
        let found = run(async { connect(&target).await.lease_time_to_live(&ask).await }).unwrap();
        assert!([0, 9000 + id].contains(&found.granted_ttl), "{found:?}");
        found.granted_ttl > 0
    };
    (1..=5).filter(exists).collect()
}

fn leases_are_those_of_the_moment(source: &Target) {
    for (id, key) in [
        (1, Some("revoked")),
        (2, None),
        (3, Some("unlocked")),
        (4, Some("unseen")),
    ] {
        grant(source, id, key);
    }
    let mut backup = Backup::of(&[source], &[]);
    revoke(source, 1);
    revoke(source, 2);
    grant(source, 5, None);
    let seen = put(source, "unlocked", "without a lease").revision;
    backup.catch_up();
    assert_eq!(leases(&backup, ""), [3, 4, 5]);
    assert!(!summary(&backup, "").contains("warning"));
    assert_eq!(leases(&backup, "--revision 4"), [1, 2, 3, 4]);

    backup.kill();
    put(source, "key", "before");
    revoke(source, 4);
    put(source, "key", "after");
    backup.start(&[]);
    let [before, after] = [1, 2].map(|more| format!("--revision {}", seen + more));
    assert_eq!(leases(&backup, &before), [3, 4, 5]);
    assert_eq!(leases(&backup, &after), [3, 5]);
    assert_warns(&backup, &after, "left out: 4");
}

#[test]
#[ignore = "tests/run system"]
fn ended_leases_stay_ended() {
    leases_are_those_of_the_moment(&server());
}

#[test]
#[ignore = "tests/run compat"]
fn ended_leases_of_etcd_stay_ended() {
    leases_are_those_of_the_moment(&Target::start(Kind::Etcd, &[]).unwrap());
}
