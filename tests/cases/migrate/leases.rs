//! Leases whose holders are still with etcd after the cut.

use super::*;

const TTL_S: i64 = 8;

fn renew(server: &Target, ids: &[i64]) {
    with(server, async |server| {
        let (mut requests, mut responses) = server.keep_alive().await.unwrap();
        for &id in ids {
            requests.send(&pb::LeaseKeepAliveRequest { id }).unwrap();
            assert_eq!(responses.next().await.unwrap().unwrap().ttl, TTL_S);
        }
    });
}

fn has_keys(server: &Target, lease: i64) -> bool {
    let key = format!("leased/{lease}/a");
    let found = with(server, async |server| server.get(key, "").await);
    found.unwrap().count > 0
}

#[test]
#[ignore = "tests/run compat"]
fn lease_lasts_while_etcd_renews_it() {
    let mut it = with_standby(1);
    let (etcd, stoa) = (&it.etcd[0], &it.stoa[0]);
    let (held, given_up, clock) = (1, 2, 3);
    for id in [held, given_up] {
        with(etcd, async |etcd| leased(&etcd, id, TTL_S).await);
    }
    let mut cut = it.spawn(&CUT).unwrap();
    wait::until(|| {
        renew(etcd, &[held, given_up]);
        cut.try_wait().unwrap()
    });
    outcome(&mut cut).unwrap();
    // By the end of this lease, one that nobody renews on Stoa has ended.
    with(stoa, async |stoa| leased(&stoa, clock, TTL_S + 1).await);
    wait::until(|| {
        renew(etcd, &[held]);
        !has_keys(stoa, clock) && !has_keys(stoa, given_up)
    });
    assert!(has_keys(stoa, held), "a lock would have two holders");

    it.etcd[0].kill();
    wait::until(|| !has_keys(&it.stoa[0], held));
}
