//! Tests that IDs match those a real etcd printed for the same flags.
#![allow(clippy::unwrap_used)]

use engine::ids::{ClusterId, MemberId};

use super::{InitialCluster, added_id, check_self, member_id};
use crate::config::urls::{Url, parse_list};

#[test]
fn ids_match_etcd_3_5() {
    let default = InitialCluster::parse("default=http://localhost:2380").unwrap();
    let urls = default.urls_of("default").unwrap();
    assert_eq!(
        member_id(urls, "etcd-cluster"),
        MemberId(0x8e9e_05c5_2164_694d)
    );
    assert_eq!(
        default.cluster_id("etcd-cluster"),
        ClusterId(0xcdf8_1819_4e3a_8c32)
    );

    let foo = InitialCluster::parse("foo=http://127.0.0.1:23801").unwrap();
    assert_eq!(
        member_id(foo.urls_of("foo").unwrap(), "tok1").0,
        0x5485_ed9a_2f08_260c
    );
    assert_eq!(foo.cluster_id("tok1").0, 0xf68a_727a_1795_3d73);
}

#[test]
fn added_member_id_matches_etcd_3_7() {
    let urls = ["http://10.0.0.2:2380", "http://10.0.0.1:2380"].map(str::to_owned);
    assert_eq!(
        added_id(&urls, 1_798_223_128),
        MemberId(0x3a47_50fc_0c40_8509)
    );
}

#[test]
fn ids_do_not_depend_on_the_order_of_urls() {
    let [one, two] = ["http://a:1", "http://b:2"].map(|url| Url::parse(url).unwrap());
    let id = member_id(&[one.clone(), two.clone()], "t");
    assert_eq!(id, member_id(&[two, one], "t"));
}

#[test]
fn initial_cluster_round_trip() {
    let text = "a=http://h:1,a=http://h:2,b=http://h:3";
    let cluster = InitialCluster::parse("b=http://h:3,a=http://h:2,a=http://h:1").unwrap();
    assert_eq!(cluster.to_string(), text);
    assert_eq!(cluster.members(), 2);
    for bad in ["", "a", "=http://h:1", "a=h:1", "a=http://h:1,b"] {
        assert!(InitialCluster::parse(bad).is_err(), "{bad:?}");
    }
    // Shell loops produce extra commas, and etcd accepts them.
    let spare = InitialCluster::parse("a=http://h:1,a=http://h:2,,b=http://h:3,").unwrap();
    assert_eq!(spare, cluster);
}

#[test]
fn unlisted_member_error_suggests_fix() {
    let cluster = InitialCluster::parse("a=http://h:1").unwrap();
    let urls = parse_list("http://h:1").unwrap();
    assert_eq!(check_self(&cluster, "a", &urls), Ok(()));
    assert!(
        check_self(&cluster, "b", &urls)
            .unwrap_err()
            .contains("--name")
    );
    let other = parse_list("http://h:9").unwrap();
    assert!(
        check_self(&cluster, "a", &other)
            .unwrap_err()
            .contains("make them the same")
    );
}
