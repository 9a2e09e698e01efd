//! Client TLS on Stoa and etcd: which certificates and tools are accepted, and what happens when
//! certificates are rotated.
#![allow(clippy::unwrap_used)]

mod chains;
mod curves;
mod expiry;
mod members;
mod offer;
mod pem_files;
mod pki;
mod post_quantum;
mod restrictions;
mod srv;

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use loadgen::client::{Channel, Options};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose};
use testkit::client::run;
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::authority::{TestCa, TlsServer};
use tests::history::all_keys;
use tests::snapshots::{LEVEL, command, text, tools};

/// Returns whether `etcdctl get` succeeds, using the certificate `name` if given.
fn gets(etcdctl: &Path, server: &TlsServer, authority: &TestCa, name: Option<&str>) -> bool {
    let endpoint = ["--endpoints", &server.url, "--dial-timeout", "10s"];
    let mut get = command(etcdctl, &endpoint);
    get.args(["--command-timeout", "5s", "--cacert"])
        .arg(authority.file("ca.pem"));
    if let Some(name) = name {
        get.arg("--cert")
            .arg(authority.file(&format!("{name}.pem")));
        get.arg("--key").arg(authority.file(&format!("{name}.key")));
    }
    let out = get.args(["get", "k"]).output().unwrap();
    assert!(
        !out.status.success() || text(&out).contains("k\nv"),
        "{}",
        text(&out)
    );
    out.status.success()
}

fn etcdctl() -> std::path::PathBuf {
    let [etcdctl, ..] = tools(LEVEL);
    etcdctl
}

async fn put(server: &TlsServer) {
    let client = testkit::client::Client::connect(server.target.addr()).await;
    client.unwrap().put_pair("k", "v").await.unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn only_valid_client_certificates_are_accepted() {
    let etcdctl = etcdctl();
    let authority = TestCa::new();
    authority.make("server", 1, &["localhost", "127.0.0.1"]);
    authority.make("client", 2, &[]);
    authority.make("revoked", 3, &[]);
    authority.make("near", 4, &["127.0.0.1"]);
    authority.make("far", 5, &["10.9.8.7"]);
    // Marked as a CA, as short openssl recipes produce it.
    let vouches = |params: &mut CertificateParams| {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    };
    authority.make_as("vouching", 6, &[], vouches);
    authority.revoke(&[3]);
    let stranger = TestCa::new();
    stranger.make_as("client", 2, &[], vouches);
    let own = "--cert-file DIR/server.pem --key-file DIR/server.key";
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let open = TlsServer::start(&kind, &authority, own);
        run(put(&open));
        assert!(gets(&etcdctl, &open, &authority, None), "{kind:?}");
        assert!(
            gets(&etcdctl, &open, &authority, Some("client")),
            "{kind:?}"
        );
        // A client that does not trust the server's CA fails.
        assert!(!gets(&etcdctl, &open, &stranger, None), "{kind:?}");

        let flags = format!("{own} --trusted-ca-file DIR/ca.pem --client-crl-file DIR/crl.der");
        let closed = TlsServer::start(&kind, &authority, &flags);
        run(put(&closed));
        let lets_in = |name| gets(&etcdctl, &closed, &authority, name);
        assert!(lets_in(Some("client")), "{kind:?}");
        assert!(lets_in(Some("near")), "{kind:?}");
        assert!(lets_in(Some("vouching")), "{kind:?}");
        assert!(!lets_in(None), "{kind:?}");
        assert!(!lets_in(Some("revoked")), "{kind:?}");
        // The client's address is not checked against its certificate.
        assert!(lets_in(Some("far")), "{kind:?}");
        std::fs::copy(stranger.file("client.pem"), authority.file("other.pem")).unwrap();
        std::fs::copy(stranger.file("client.key"), authority.file("other.key")).unwrap();
        assert!(!lets_in(Some("other")), "{kind:?}");

        let flags = format!("{flags} --client-cert-allowed-hostname 127.0.0.1");
        let named = TlsServer::start(&kind, &authority, &flags);
        run(put(&named));
        assert!(gets(&etcdctl, &named, &authority, Some("near")), "{kind:?}");
        assert!(
            !gets(&etcdctl, &named, &authority, Some("client")),
            "{kind:?}"
        );
    }
}

#[test]
#[ignore = "tests/run compat"]
fn http_and_json_gateway_work_over_tls() {
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1"]);
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let own = "--cert-file DIR/server.pem --key-file DIR/server.key";
        let server = TlsServer::start(&kind, &authority, own);
        // A client that offers both HTTP versions gets HTTP/2.
        for (offered, spoken) in [("--http1.1", "1.1"), ("--http2", "2")] {
            let curl = |path: &str, more: &[&str]| {
                let mut curl = Command::new("curl");
                curl.args(["-sS", "-w", "\n%{http_version}", offered, "--cacert"])
                    .arg(authority.file("ca.pem"))
                    .args(more);
                let out = curl.arg(format!("{}{path}", server.url)).output().unwrap();
                assert!(out.status.success(), "{kind:?} {path}: {}", text(&out));
                let told = String::from_utf8(out.stdout).unwrap();
                let (told, version) = told.rsplit_once('\n').unwrap();
                assert_eq!(version, spoken, "{kind:?}");
                told.to_owned()
            };
            assert!(curl("/version", &[]).contains("etcdcluster"), "{kind:?}");
            assert!(curl("/metrics", &["-I"]).contains(" 200"), "{kind:?}");
            assert!(curl("/nothing", &[]).contains("404"), "{kind:?}");
            assert!(curl("/metrics", &[]).contains("etcd_server_has_leader 1"));
            // Larger than any window or buffer on the way.
            let value = "dnZ2".repeat(300_000);
            let put = format!(r#"{{"key": "aw==", "value": "{value}"}}"#);
            std::fs::write(authority.file("put"), put).unwrap();
            let from = format!("@{}", authority.file("put").display());
            assert!(curl("/v3/kv/put", &["-d", &from]).contains("revision"));
            let range = curl("/v3/kv/range", &["--tlsv1.3", "-d", r#"{"key": "aw=="}"#]);
            assert!(range.contains(&value), "{kind:?}");
            let snapshot = curl("/v3/maintenance/snapshot", &["-d", "{}"]);
            assert!(snapshot.len() > value.len(), "{kind:?}");
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn auto_tls_generates_persistent_certificate() {
    let etcdctl = etcdctl();
    let authority = TestCa::new();
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let mut server = TlsServer::start(&kind, &authority, "--auto-tls");
        run(put(&server));
        // The certificate is self-signed and survives a restart.
        let made = server.target.data_dir().join("fixtures/client/cert.pem");
        std::fs::copy(&made, authority.file("ca.pem")).unwrap();
        assert!(gets(&etcdctl, &server, &authority, None), "{kind:?}");
        server.target.restart().unwrap();
        assert!(gets(&etcdctl, &server, &authority, None), "{kind:?}");
        // Clients that pinned etcd's certificate keep working when Stoa takes its place.
        server.target.stop().unwrap();
        server.target.become_kind(Kind::Stoa(1)).unwrap();
        server.target.restart().unwrap();
        assert!(gets(&etcdctl, &server, &authority, None), "after {kind:?}");
    }
}

/// Stoa only: etcd reads CAs only at startup.
#[test]
#[ignore = "tests/run compat"]
fn reloaded_ca_and_crl_apply_to_new_connections() {
    let etcdctl = etcdctl();
    let (first, second) = (TestCa::new(), TestCa::new());
    for authority in [&first, &second] {
        authority.make("server", 1, &["127.0.0.1"]);
        authority.make("client", 2, &[]);
        authority.revoke(&[9]);
    }
    let flags = "--cert-file DIR/server.pem --key-file DIR/server.key --trusted-ca-file DIR/ca.pem \
                 --client-crl-file DIR/crl.der";
    let server = TlsServer::start(&Kind::Stoa(2), &first, flags);
    run(put(&server));
    let until = |authority: &TestCa, is_let_in: bool| {
        wait::until(|| gets(&etcdctl, &server, authority, Some("client")) == is_let_in);
    };
    until(&first, true);
    first.make("old", 3, &[]);
    for name in ["old.pem", "old.key"] {
        std::fs::copy(first.file(name), second.file(name)).unwrap();
    }
    let options = Options {
        endpoints: vec![server.url.clone()],
        cacert: Some(first.file("ca.pem")),
        cert: Some(first.file("old.pem")),
        key: Some(first.file("old.key")),
        dial_timeout: WAIT_TIMEOUT.as_millis() as u64,
        ..Options::default()
    };
    run(tokio::task::LocalSet::new().run_until(async {
        let established = Channel::connect(&options, 0).await.unwrap();
        let mut watch = established.watch(all_keys(0)).unwrap();
        assert!(watch.next().await.unwrap().unwrap().created);
        first.revoke(&[2]);
        until(&first, false);
        // Replace all files by renaming, as renewal tools do.
        for name in ["crl.der", "ca.pem", "server.key", "server.pem"] {
            std::fs::copy(second.file(name), first.file("new")).unwrap();
            std::fs::rename(first.file("new"), first.file(name)).unwrap();
        }
        until(&second, true);
        assert!(
            !gets(&etcdctl, &server, &second, Some("old")),
            "the old CA is still trusted"
        );
        put(&server).await;
        assert_eq!(watch.next().await.unwrap().unwrap().events.len(), 1);
    }));
}

#[test]
#[ignore = "tests/run compat"]
fn stalled_handshakes_time_out_and_block_no_clients() {
    let etcdctl = etcdctl();
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1"]);
    let own = "--cert-file DIR/server.pem --key-file DIR/server.key";
    let server = TlsServer::start(&Kind::Stoa(2), &authority, own);
    run(put(&server));
    let addr = server.url.trim_start_matches("https://").to_owned();
    let rss = || server.target.process().usage().unwrap().rss_bytes;
    let before = rss();
    assert!(runtime::descriptors::raise() > 4000, "too few descriptors");
    let get = || {
        let mut get = command(&etcdctl, &["--endpoints", &server.url, "get", "k"]);
        get.args(["--dial-timeout=3m", "--command-timeout=3m", "--cacert"]);
        let said = text(&get.arg(authority.file("ca.pem")).output().unwrap());
        assert!(said.contains("k\nv"), "{said}");
    };
    let mut silent: Vec<TcpStream> = Vec::new();
    for _ in 0..3000 {
        let mut stream = TcpStream::connect(&addr).unwrap();
        // A TLS record header without its body.
        stream.write_all(&[0x16, 3, 1, 2, 0]).unwrap();
        silent.push(stream);
    }
    get();
    // A core keeps the last 1,024. So this one shows that the client has waited for no timeout.
    let kept = silent.swap_remove(2000);
    kept.set_nonblocking(true).unwrap();
    let is_open = kept.peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(is_open, Err(std::io::ErrorKind::WouldBlock));
    let grown_mb = rss().saturating_sub(before) >> 20;
    assert!(grown_mb < 200, "it grew by {grown_mb} MB");
    for stream in silent {
        testkit::raw::wait_closed(stream).unwrap();
    }
    get();
}

#[test]
#[ignore = "tests/run system"]
fn invalid_tls_flags_fail_startup() {
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1"]);
    authority.make("other", 2, &["127.0.0.1"]);
    let dir = authority.dir().display();
    for (flags, why) in [
        (
            String::new(),
            "(--cert-file, --key-file) must be provided for client url",
        ),
        (
            format!("--cert-file {dir}/server.pem --key-file {dir}/other.key"),
            "is not the key of the certificate",
        ),
    ] {
        let mut target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
        let url = target.endpoint().replace("http:", "https:");
        let flags = format!("--listen-client-urls {url} --advertise-client-urls {url} {flags}");
        target.set_extra(&flags.split_whitespace().collect::<Vec<_>>());
        let (status, output) = target.refused().unwrap();
        assert_eq!(status.code(), Some(10), "{output}");
        assert!(output.contains(why), "{output}");
    }
}

/// Otherwise the holder of a directly trusted leaf certificate could issue one for `root`.
#[test]
#[ignore = "tests/run compat"]
fn trusted_non_ca_certificate_cannot_issue() {
    let etcdctl = etcdctl();
    let authority = TestCa::new();
    authority.make("server", 1, &["localhost", "127.0.0.1"]);
    let of_servers = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let others = [
        TestCa::new_as(|it| it.is_ca = IsCa::ExplicitNoCa),
        TestCa::new_as(|it| it.key_usages = vec![KeyUsagePurpose::DigitalSignature]),
        TestCa::new_as(|it| it.extended_key_usages = of_servers),
        TestCa::new(),
    ];
    let mut trusted = String::new();
    for (number, other) in others.iter().enumerate() {
        let name = format!("other{number}");
        other.make(&name, 2, &[]);
        for file in [format!("{name}.pem"), format!("{name}.key")] {
            std::fs::copy(other.file(&file), authority.file(&file)).unwrap();
        }
        trusted += &std::fs::read_to_string(other.file("ca.pem")).unwrap();
    }
    std::fs::write(authority.file("trusted.pem"), trusted).unwrap();
    let flags = "--cert-file DIR/server.pem --key-file DIR/server.key --client-cert-auth \
                 --trusted-ca-file DIR/trusted.pem";
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let server = TlsServer::start(&kind, &authority, flags);
        run(put(&server));
        let is_let_in = |number| {
            gets(
                &etcdctl,
                &server,
                &authority,
                Some(&format!("other{number}")),
            )
        };
        assert_eq!(
            [0, 1, 2, 3].map(is_let_in),
            [false, false, false, true],
            "{kind:?}"
        );
    }
}
