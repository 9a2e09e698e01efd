//! Which certificates the peer port accepts under each flag, on etcd and Stoa.

use std::process::{Command, Output};

use testkit::target::{Kind, Launch, Target};
use tests::authority::TestCa;
use tests::snapshots::text;

/// Requests `/version` on the peer port with the certificate `name`.
pub fn ask(target: &Target, authority: &TestCa, name: &str) -> Output {
    let mut curl = Command::new("curl");
    // etcd's members connect without ALPN.
    curl.args(["-sS", "--no-alpn", "--cacert"]);
    curl.arg(authority.file("ca.pem"));
    curl.arg("--cert")
        .arg(authority.file(&format!("{name}.pem")));
    curl.arg("--key")
        .arg(authority.file(&format!("{name}.key")));
    let asked = curl.arg(format!("{}/version", target.peer_url()));
    asked.output().unwrap()
}

#[test]
#[ignore = "tests/run compat"]
fn peer_certificate_checks_match_etcd() {
    let authority = TestCa::new();
    let here = "127.0.0.1";
    authority.make("member", 1, &[here]);
    authority.make("revoked", 2, &[here]);
    authority.make("far", 3, &["10.9.8.7"]);
    authority.make("named", 4, &[here, "member.stoa.test"]);
    authority.revoke(&[2]);
    let dir = authority.dir().display();
    let own = format!(
        "--peer-cert-file {dir}/member.pem --peer-key-file {dir}/member.key \
         --peer-trusted-ca-file {dir}/ca.pem --peer-client-cert-auth"
    );
    let crl = format!("--peer-crl-file {dir}/crl.der");
    for (flags, welcome) in [
        ("", "member revoked named"),
        (&*crl, "member named"),
        (
            "--peer-skip-client-san-verification",
            "member revoked far named",
        ),
        ("--peer-cert-allowed-hostname member.stoa.test", "named"),
        ("--peer-cert-allowed-cn member,revoked", "member revoked"),
    ] {
        let flags = format!("{own} {flags}");
        let flags: Vec<&str> = flags.split_whitespace().collect();
        for kind in [Kind::Etcd, Kind::Stoa(1)] {
            let launch = Launch {
                peers_secured: true,
                ..Launch::default()
            };
            let mut target = Target::prepare_as(kind, &flags, launch).unwrap();
            target.restart().unwrap();
            for name in ["member", "revoked", "far", "named"] {
                let is_welcome = welcome.split(' ').any(|one| one == name);
                let out = ask(&target, &authority, name);
                assert_eq!(
                    out.status.success(),
                    is_welcome,
                    "{:?} {flags:?} {name}: {}",
                    target.kind,
                    text(&out)
                );
            }
        }
    }
}
