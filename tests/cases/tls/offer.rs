//! The flags that select TLS versions and cipher suites.

use std::process::Command;

use testkit::target::Kind;
use tests::authority::{TestCa, TlsServer};

const OLD: &str = "--tls-max 1.2";

const NEW: &str = "--tlsv1.3";

const ASKED: &str = "--tls-max 1.2 --ciphers ECDHE-ECDSA-AES128-GCM-SHA256";

const OTHER: &str = "--tls-max 1.2 --ciphers ECDHE-ECDSA-AES256-GCM-SHA384";

#[test]
#[ignore = "tests/run compat"]
fn tls_version_and_cipher_flags_are_enforced() {
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1"]);
    for (flags, offers) in [
        ("", [(OLD, true), (NEW, true), (OTHER, true)]),
        (
            "--tls-max-version TLS1.2",
            [(OLD, true), (NEW, false), (OTHER, true)],
        ),
        (
            "--tls-min-version TLS1.3",
            [(OLD, false), (NEW, true), (OTHER, false)],
        ),
        (
            "--cipher-suites TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            [(ASKED, true), (NEW, true), (OTHER, false)],
        ),
    ] {
        for kind in [Kind::Etcd, Kind::Stoa(1)] {
            let own = "--cert-file DIR/server.pem --key-file DIR/server.key";
            let flags = format!("{own} {flags}");
            let server = TlsServer::start(&kind, &authority, &flags);
            for (offer, is_taken) in offers {
                let mut curl = Command::new("curl");
                curl.arg("-sS").args(offer.split(' ')).arg("--cacert");
                curl.arg(authority.file("ca.pem"));
                let out = curl.arg(format!("{}/version", server.url)).output();
                let is_answered = out.unwrap().status.success();
                assert_eq!(is_answered, is_taken, "{kind:?} {flags}: {offer}");
            }
        }
    }
}
