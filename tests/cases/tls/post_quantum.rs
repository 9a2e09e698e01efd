//! Go's client keeps its post-quantum key exchange, and the ML-DSA certificates of kubeadm work.

use std::process::Command;

use testkit::process::done;
use testkit::target::Kind;
use tests::authority::{TestCa, TlsServer};
use tests::snapshots::text;

use crate::clients::go_story;

const FLAGS: &str =
    "--cert-file DIR/server.pem --key-file DIR/server.key --trusted-ca-file DIR/ca.pem";

/// The key exchange of a Go client that has the files of `client`, or why it has failed.
fn exchange(server: &TlsServer, client: &TestCa) -> String {
    let mut get = Command::new(go_story("handshake"));
    get.arg("get").arg(client.dir()).args([&server.url, "1"]);
    text(&get.output().unwrap()).trim().to_owned()
}

#[test]
#[ignore = "tests/run compat"]
fn go_client_negotiates_x25519mlkem768() {
    let files = TestCa::new();
    files.make("server", 1, &["127.0.0.1"]);
    files.make("client", 2, &[]);
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let server = TlsServer::start(&kind, &files, FLAGS);
        assert_eq!(exchange(&server, &files), "X25519MLKEM768", "{kind:?}");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn ml_dsa_certificates_work_and_forgeries_do_not() {
    for algorithm in ["ML-DSA-44", "ML-DSA-65", "ML-DSA-87"] {
        let [files, forger] = [(); 2].map(|()| {
            let files = TestCa::new();
            let mut issue = Command::new(go_story("handshake"));
            done(issue.arg("issue").arg(files.dir()).arg(algorithm)).unwrap();
            files
        });
        let server = TlsServer::start(&Kind::Stoa(1), &files, FLAGS);
        assert_eq!(exchange(&server, &files), "X25519MLKEM768", "{algorithm}");
        // Both CAs have the same name, so only the signature exposes the forgery.
        std::fs::copy(files.file("ca.pem"), forger.file("ca.pem")).unwrap();
        let refusal = exchange(&server, &forger);
        assert!(refusal.contains("/version"), "{algorithm}: {refusal}");
    }
}
