//! Rotating the token signing key at runtime.

use std::time::Instant;

use testkit::limit::WAIT_TIMEOUT;
use tests::authority::TestCa;

use super::*;

/// Stoa only: etcd reads the key only at startup.
#[test]
#[ignore = "tests/run system"]
fn jwt_key_is_reloaded() {
    let files = TestCa::new();
    let key = files.file("secret");
    std::fs::write(&key, "the first").unwrap();
    let jwt = format!("jwt,sign-method=HS256,priv-key={},ttl=10m", key.display());
    let flags = ["--bcrypt-cost", "4", "--auth-token", &jwt];
    let target = Target::start(Kind::Stoa(2), &flags).unwrap();
    run(async {
        secure(&connect(&target).await).await;
        let first = with_token(&target, log_in(&target, "ann").await.unwrap()).await;
        first.get("a", "").await.unwrap();
        // An invalid key leaves the previous one in use.
        std::fs::write(&key, "").unwrap();
        let begun = Instant::now();
        while !target.process().log_text().contains("is empty") {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "nobody looked at the key");
        }
        first.get("a", "").await.unwrap();
        std::fs::write(files.file("new"), "the second").unwrap();
        std::fs::rename(files.file("new"), &key).unwrap();
        let refusal = loop {
            match first.get("a", "").await {
                Err(refusal) => break refusal.message,
                Ok(_) => assert!(begun.elapsed() < WAIT_TIMEOUT, "the first key still counts"),
            }
        };
        assert_eq!(refusal, "etcdserver: invalid auth token");
        let second = with_token(&target, log_in(&target, "ann").await.unwrap()).await;
        second.get("a", "").await.unwrap();
    });
}
