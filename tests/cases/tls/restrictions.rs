//! What narrows the clients that a CA vouches for: allowed names, the CRL and source addresses.

use rcgen::string::{BmpString, TeletexString};
use rcgen::{DnType, DnValue};
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::authority::TlsServer;

use super::pki::{Pki, QUICK, SERVER};

/// Starts a server from a configuration file with `setting` in its client section. Returns it with
/// its HTTPS client URL and its HTTPS metrics URL.
fn start(kind: Kind, pki: &Pki, setting: &str) -> (Target, [String; 2]) {
    let mut target = Target::prepare(kind, &[]).unwrap();
    let urls = [(); 2].map(|()| format!("https://127.0.0.1:{}", free_port().unwrap()));
    let (clients, metrics) = (format!("{},{}", target.endpoint(), urls[0]), &urls[1]);
    let (dir, peer) = (pki.0.dir().display().to_string(), target.peer_url());
    let lines = [
        format!("data-dir: {}", target.data_dir().display()),
        format!("listen-client-urls: {clients}\nlisten-metrics-urls: {metrics}"),
        format!("listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}"),
        format!("name: m1\ninitial-cluster: m1={peer}"),
        "heartbeat-interval: 10\nelection-timeout: 50\nclient-transport-security:".to_owned(),
        format!("  cert-file: {dir}/server.pem\n  key-file: {dir}/server.key"),
        format!("  trusted-ca-file: {dir}/ca.pem\n  {setting}\n"),
    ];
    pki.write("config.yaml", lines.join("\n"));
    target.set_extra(&["--config-file", &format!("{dir}/config.yaml")]);
    target.restart().unwrap();
    (target, urls)
}

/// Those of `names` that get an answer at `url`.
fn admitted<'a>(pki: &Pki, url: &str, names: &[&'a str]) -> Vec<&'a str> {
    let names = names.iter().copied();
    names.filter(|name| pki.admits(url, &[name])).collect()
}

#[test]
#[ignore = "tests/run compat"]
fn only_allowed_common_names_are_admitted() {
    let pki = Pki::new();
    let names = ["ann", "Ann", "ben", "bmp", "teletex", "san"];
    for (serial, name) in (2..).zip(names) {
        pki.0.make_as(name, serial, &[], |params| {
            let value = match name {
                "bmp" => DnValue::BmpString(BmpString::try_from("zoë").unwrap()),
                "teletex" => DnValue::TeletexString(TeletexString::try_from("ann").unwrap()),
                name => name.into(),
            };
            params.distinguished_name.push(DnType::CommonName, value);
        });
    }
    pki.0.make("san", 9, &["ann"]);
    let setting = "allowed-cn: [ann, zoë]";
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let (server, [url, _]) = start(kind, &pki, setting);
        let found = admitted(&pki, &url, &names);
        assert_eq!(found, ["ann", "bmp", "teletex"], "{:?}", server.kind);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn only_allowed_hosts_are_admitted() {
    let pki = Pki::new();
    let (welcome, mapped) = (["A.etcd", "*.etcd", "b.test", "c_d.1"], ["::ffff:10.0.0.1"]);
    let others = ["etcd", "*.a.etcd", "*", "a*.etcd", "a.etcd.", "10.0.0.2"];
    let names = [&welcome[..], &others].concat();
    for (serial, name) in (2..).zip(names.iter().chain(&mapped)) {
        // The common name is an allowed host, and must not count.
        pki.0.make_as(name, serial, &[name], |params| {
            params.distinguished_name.push(DnType::CommonName, "a.etcd");
        });
    }
    let setting = "allowed-hostname: [a.etcd, b.test., c_d.1, 10.0.0.1]";
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let (server, [url, _]) = start(kind, &pki, setting);
        assert_eq!(admitted(&pki, &url, &names), welcome, "{:?}", server.kind);
        // etcd admits it only if it was built with a Go before 1.27.
        if !matches!(server.kind, Kind::Etcd) {
            assert_eq!(admitted(&pki, &url, &mapped), mapped);
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn a_metrics_client_must_connect_from_an_address_in_its_certificate() {
    let pki = Pki::new();
    pki.0.make("near", 2, &["127.0.0.1"]);
    pki.0.make("far", 3, &["10.9.8.7"]);
    pki.0.make("anywhere", 4, &[]);
    let names = ["near", "anywhere", "far"];
    let skips = "skip-client-san-verification: true";
    for (setting, welcome) in [("", &names[..2]), (skips, &names[..])] {
        for kind in [Kind::Etcd, Kind::Stoa(1)] {
            let (server, [clients, metrics]) = start(kind, &pki, setting);
            assert_eq!(admitted(&pki, &clients, &names), names, "{:?}", server.kind);
            assert_eq!(
                admitted(&pki, &metrics, &names),
                welcome,
                "{:?}",
                server.kind
            );
        }
    }
}

/// Waits until exactly `expected` of ann and ben are admitted.
fn wait_for(pki: &Pki, server: &TlsServer, expected: &[&str]) {
    wait::until(|| {
        let (kind, found) = (
            &server.target.kind,
            admitted(pki, &server.url, &["ann", "ben"]),
        );
        wait::check(found == expected, format!("{kind:?}: not {expected:?}"))
    });
}

fn with_crl(kind: &Kind) -> (Pki, TlsServer) {
    let pki = Pki::new();
    pki.0.make("ann", 0x80, &[]);
    pki.0.make("ben", 3, &[]);
    pki.0.revoke(&[9]);
    pki.write("trusted.pem", pki.read("ca.pem"));
    let flags = format!("{SERVER} {QUICK} --trusted-ca-file DIR/trusted.pem");
    let server = TlsServer::start(kind, &pki.0, &(flags + " --client-crl-file DIR/crl.der"));
    wait_for(&pki, &server, &["ann", "ben"]);
    (pki, server)
}

#[test]
#[ignore = "tests/run compat"]
fn unreadable_crl_rejects_all_clients() {
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let (pki, server) = with_crl(&kind);
        let rename = |from, to| std::fs::rename(pki.0.file(from), pki.0.file(to)).unwrap();
        rename("crl.der", "aside");
        wait_for(&pki, &server, &[]);
        rename("aside", "crl.der");
        wait_for(&pki, &server, &["ann", "ben"]);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn broken_file_does_not_block_other_reloads() {
    let (pki, server) = with_crl(&Kind::Stoa(1));
    std::fs::remove_file(pki.0.file("trusted.pem")).unwrap();
    pki.write("server.key", "no key");
    pki.0.revoke(&[0x80]);
    wait_for(&pki, &server, &["ben"]);
    // With the key still broken, another CA replaces the first.
    pki.write("trusted.pem", Pki::new().read("ca.pem"));
    wait_for(&pki, &server, &[]);
}
