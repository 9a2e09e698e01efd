//! Tests of JWTs with OpenSSL-generated keys, and of invalid keys and tokens.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::*;

fn openssl(dir: &Path, args: &str) {
    let made = Command::new("openssl")
        .args(args.split(' '))
        .current_dir(dir)
        .output();
    let made = made.expect("openssl is installed");
    let said = String::from_utf8_lossy(&made.stderr);
    assert!(made.status.success(), "openssl {args}: {said}");
}

fn config(dir: &Path, method: &str, public: Option<&str>, private: Option<&str>) -> JwtConfig {
    JwtConfig {
        method: method.to_owned(),
        public_key: public.map(|file| dir.join(file)),
        private_key: private.map(|file| dir.join(file)),
        ttl: Duration::from_secs(60),
    }
}

/// Builds a `Jwt` without the key reload thread.
fn jwt(config: JwtConfig) -> Jwt {
    let keys = Keys::load(&config).expect("valid keys");
    Jwt {
        keys: RwLock::new(Arc::new(keys)),
        config,
    }
}

#[test]
fn empty_secret_file_is_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    for text in ["", "\n"] {
        std::fs::write(dir.path().join("secret"), text).expect("a file");
        let refused = Keys::load(&config(dir.path(), "HS256", None, Some("secret")));
        assert!(refused.is_err_and(|why| why.contains("secret: the HMAC secret is empty")));
    }
}

#[test]
#[ignore = "tests/run compat"]
fn all_methods_accept_openssl_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    openssl(dir, "genrsa -out rsa.pem 2048");
    openssl(dir, "rsa -in rsa.pem -traditional -out rsa1.pem");
    openssl(dir, "rsa -in rsa.pem -pubout -out rsa.pub");
    openssl(dir, "rsa -in rsa.pem -RSAPublicKey_out -out rsa1.pub");
    for (curve, name) in [
        ("prime256v1", "p256"),
        ("secp384r1", "p384"),
        ("secp521r1", "p521"),
    ] {
        openssl(
            dir,
            &format!("ecparam -name {curve} -genkey -noout -out {name}.pem"),
        );
        openssl(dir, &format!("ec -in {name}.pem -pubout -out {name}.pub"));
        openssl(
            dir,
            &format!("pkcs8 -topk8 -nocrypt -in {name}.pem -out {name}-8.pem"),
        );
    }
    openssl(dir, "genpkey -algorithm ed25519 -out ed.pem");
    openssl(dir, "pkey -in ed.pem -pubout -out ed.pub");
    std::fs::write(dir.join("secret"), "a secret of some length").expect("a file");
    for (method, public, private) in [
        ("HS256", None, "secret"),
        ("HS384", None, "secret"),
        ("HS512", None, "secret"),
        ("RS256", Some("rsa.pub"), "rsa.pem"),
        ("RS384", Some("rsa1.pub"), "rsa1.pem"),
        ("RS512", Some("rsa.pub"), "rsa.pem"),
        ("PS256", Some("rsa.pub"), "rsa.pem"),
        ("PS384", Some("rsa.pub"), "rsa.pem"),
        ("PS512", Some("rsa.pub"), "rsa.pem"),
        ("ES256", Some("p256.pub"), "p256.pem"),
        ("ES256", Some("p256.pub"), "p256-8.pem"),
        ("ES384", Some("p384.pub"), "p384.pem"),
        ("ES512", Some("p521.pub"), "p521.pem"),
        ("ES512", Some("p521.pub"), "p521-8.pem"),
        ("EdDSA", Some("ed.pub"), "ed.pem"),
    ] {
        let own = jwt(config(dir, method, public, Some(private)));
        let token = own.make_at("a user", 7, 1000).expect("it can sign");
        let caller = own.caller_at(&token, 1059).expect("a valid token");
        assert_eq!((&*caller.user, caller.revision), ("a user", Some(7)));
        assert_eq!(own.caller_at(&token, 1060), None, "{method}: expired");
        let forged = own.make_at("root", 7, 1000).expect("it can sign");
        let [(claims, _), (_, signature)] =
            [&forged, &token].map(|it| it.rsplit_once('.').unwrap());
        assert_eq!(
            own.caller_at(&format!("{claims}.{signature}"), 1000),
            None,
            "{method}"
        );
        let Some(public) = public else { continue };
        // The public key alone can verify tokens but not issue them.
        let other = jwt(config(dir, method, Some(public), None));
        assert!(other.caller_at(&token, 1000).is_some(), "{method}");
        assert_eq!(other.make_at("a user", 7, 1000), None);
    }
    let mixed = config(dir, "ES256", Some("p384.pub"), Some("p256.pem"));
    assert!(Keys::load(&mixed).is_err());
    for (method, private) in [
        ("RS256", "p256.pem"),
        ("RS256", "gone"),
        ("ES512", "p256.pem"),
    ] {
        let error = Keys::load(&config(dir, method, None, Some(private)));
        assert!(error.is_err(), "{method} {private}");
    }
}

#[test]
fn wrongly_signed_tokens_are_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("secret"), "secret").expect("a file");
    std::fs::write(dir.path().join("other"), "other").expect("a file");
    let own = jwt(config(dir.path(), "HS256", None, Some("secret")));
    let token = |method, file| {
        let jwt = jwt(config(dir.path(), method, None, Some(file)));
        jwt.make_at("root", 1, 0).expect("it can sign")
    };
    assert!(own.caller_at(&token("HS256", "secret"), 0).is_some());
    assert_eq!(own.caller_at(&token("HS256", "other"), 0), None);
    assert_eq!(own.caller_at(&token("HS512", "secret"), 0), None);
    let claims = URL_SAFE_NO_PAD.encode(br#"{"username":"root","revision":1}"#);
    let none = URL_SAFE_NO_PAD.encode(br#"{"alg":"none"}"#);
    for bad in [
        "",
        ".",
        "..",
        "a.b.c",
        &format!("{none}.{claims}."),
        &format!("{none}.{claims}"),
    ] {
        assert_eq!(own.caller_at(bad, 0), None, "{bad}");
    }
}
