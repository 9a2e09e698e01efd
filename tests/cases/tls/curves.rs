//! Stoa accepts the same ECDSA curves and digests in certificates as etcd.

use std::process::Command;

use testkit::client::run;
use testkit::process::done;
use testkit::target::Kind;
use tests::authority::{TestCa, TlsServer};

use super::{etcdctl, gets, put};

/// Writes `NAME.pem` and `NAME.key`: a CA, or a certificate that `issuer` signs.
fn issue(files: &TestCa, (curve, digest): (&str, &str), name: &str, issuer: Option<&str>) {
    let subject = match issuer {
        None => "/CN=ca".to_owned(),
        Some(ca) => format!(
            "/CN={name} -CA {ca}.pem -CAkey {ca}.key -addext subjectAltName=IP:127.0.0.1 \
             -addext basicConstraints=CA:false -addext authorityKeyIdentifier=none"
        ),
    };
    let args = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:{curve} -{digest} -nodes \
         -keyout {name}.key -out {name}.pem -subj {subject}"
    );
    let mut openssl = Command::new("openssl");
    done(openssl.args(args.split(' ')).current_dir(files.dir())).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn p521_keys_and_sha512_signatures_work_and_forgeries_do_not() {
    let etcdctl = etcdctl();
    for (algorithm, version) in [
        (("P-521", "sha512"), "TLS1.3"),
        (("P-521", "sha256"), "TLS1.2"),
        (("P-384", "sha512"), "TLS1.3"),
        (("P-256", "sha512"), "TLS1.3"),
    ] {
        let files = TestCa::new();
        // Both CAs have the same name, so only the signature exposes the forgery.
        for (name, issuer) in [
            ("ca", None),
            ("forger", None),
            ("server", Some("ca")),
            ("client", Some("ca")),
            ("forged", Some("forger")),
        ] {
            issue(&files, algorithm, name, issuer);
        }
        let flags = format!(
            "--cert-file DIR/server.pem --key-file DIR/server.key --trusted-ca-file DIR/ca.pem \
             --tls-max-version {version}"
        );
        for kind in [Kind::Etcd, Kind::Stoa(1)] {
            let server = TlsServer::start(&kind, &files, &flags);
            run(put(&server));
            let accepted = ["client", "forged"].map(|it| gets(&etcdctl, &server, &files, Some(it)));
            assert_eq!(accepted, [true, false], "{kind:?} {algorithm:?}");
        }
    }
}
