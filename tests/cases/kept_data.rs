//! Every build must open the data directories that `tests/kept/make` saved from earlier builds.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use testkit::client::{Client, pb, run};
use testkit::process::done;
use testkit::target::{Kind, Target};
use tests::users::ask;

/// The revision of the last change.
const LAST: i64 = 107;

#[test]
fn data_of_earlier_builds_is_there() {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("kept");
    let mut found = 0;
    for file in fs::read_dir(kept).unwrap() {
        let file = file.unwrap().path();
        if file.extension().is_some_and(|end| end == "gz") {
            opens(&file);
            found += 1;
        }
    }
    assert!(found > 0);
}

fn opens(file: &Path) {
    let mut target = Target::prepare(Kind::StoaByDefault, &[]).unwrap().unwrap();
    let mut untar = std::process::Command::new("tar");
    untar.arg("-C").arg(target.home()).arg("-xzf").arg(file);
    done(&mut untar).unwrap();
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let all = client.get("k/", "k0").await.unwrap();
        assert_eq!(all.header.unwrap().revision, LAST);
        // Two of a hundred were deleted.
        assert_eq!(all.kvs.len(), 98);
        for kv in &all.kvs {
            let number = std::str::from_utf8(&kv.key[2..]).unwrap();
            assert_eq!(kv.value, format!("value {number}"));
            assert_eq!(kv.version, 1);
        }
        let first = client.get("first", "").await.unwrap().kvs.remove(0);
        assert_eq!((&first.value[..], first.version), (&b"2"[..], 2));
        assert_eq!(first.create_revision, 2);
        let leased = client.get("leased", "").await.unwrap().kvs.remove(0);
        assert_ne!(leased.lease, 0);
        let old = pb::RangeRequest {
            key: "first".into(),
            revision: 49,
            ..Default::default()
        };
        let path = "/etcdserverpb.KV/Range";
        let refused = client.unary::<_, pb::RangeResponse>(path, &old).await;
        let refused = refused.unwrap_err().message;
        assert!(refused.contains("compacted"), "{refused}");
        let get = pb::AuthUserGetRequest { name: "ann".into() };
        let ann: pb::AuthUserGetResponse = ask(&client, "UserGet", get).await.unwrap();
        assert_eq!(ann.roles, ["reader"]);
    });
}
