//! Tests of TLS file errors, reloading and session resumption.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{PrivateKeyDer, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{HandshakeKind, RootCertStore, ServerConnection};

use time::OffsetDateTime;

use super::*;
use crate::config::tests::config;

/// A directory with a certificate and its key.
fn dir_with_key_pair() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let files = [dir.path().join("c.pem"), dir.path().join("k.pem")];
    certificate::generate(&files[0], &files[1], vec!["localhost".to_owned()], 1).unwrap();
    dir
}

fn load(dir: &Path, flags: &str) -> Result<Arc<Tls>, String> {
    let dir = dir.display();
    let flags = flags.replace("DIR", &dir.to_string());
    let config = config(&format!(
        "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://127.0.0.1:1 \
         --cert-file {dir}/c.pem --key-file {dir}/k.pem {flags}"
    ));
    Tls::load(config.client_tls.unwrap(), Vec::new)
}

#[test]
fn tls_file_errors_name_the_file() {
    let dir = dir_with_key_pair();
    let path = |name: &str| dir.path().join(name);
    load(dir.path(), "").unwrap();
    std::fs::write(
        path("other.pem"),
        KeyPair::generate().unwrap().serialize_pem(),
    )
    .unwrap();
    std::fs::write(path("text"), "text").unwrap();
    let odd = ["BEGIN", "END"].map(|edge| format!("-----{edge} PRIVATE KEY-----\n"));
    std::fs::write(path("odd"), odd.join("MAA=\n")).unwrap();
    for (flags, why) in [
        ("--key-file DIR/odd", crypto::SUPPORTED_KEYS),
        (
            "--key-file DIR/other.pem",
            "other.pem is not the key of the certificate",
        ),
        ("--cert-file DIR/none.pem", "none.pem: No such file"),
        ("--cert-file DIR/text", "text: no PEM certificate found"),
        ("--key-file DIR/text", "text: no PEM private key found"),
        (
            "--trusted-ca-file DIR/text",
            "text: no PEM certificate found",
        ),
        (
            "--trusted-ca-file DIR/c.pem --client-crl-file DIR/text",
            "text: not a certificate revocation list",
        ),
        ("--cipher-suites TLS_NONE", "unexpected TLS cipher suite"),
    ] {
        let error = load(dir.path(), flags).unwrap_err();
        assert!(
            error.contains(why) && !error.contains('\n'),
            "{flags}: {error}"
        );
    }
}

#[test]
fn cipher_suites_use_go_names() {
    let dir = dir_with_key_pair();
    let suites = |flags: &str| {
        let tls = load(dir.path(), flags).unwrap();
        let server = tls.current().server;
        server.crypto_provider().cipher_suites.len()
    };
    let all = suites("");
    let one = "--cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    // TLS 1.3 suites are always enabled.
    assert_eq!(suites(one), 4);
    assert_eq!(suites(&format!("{one},TLS_RSA_WITH_AES_128_CBC_SHA")), 4);
    assert_eq!(
        suites(&format!("{one},TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305")),
        5
    );
    assert!(all > 5);
}

#[test]
fn changed_files_are_reloaded_unless_invalid() {
    let dir = dir_with_key_pair();
    let tls = load(dir.path(), "").unwrap();
    let server = || Arc::as_ptr(&tls.current().server);
    let before = server();
    tls.reload_if_changed();
    assert_eq!(server(), before);
    std::fs::write(dir.path().join("c.pem"), "text").unwrap();
    tls.reload_if_changed();
    tls.reload_if_changed();
    assert_eq!(server(), before);
    let pair = KeyPair::generate().unwrap();
    let own = CertificateParams::default().self_signed(&pair).unwrap();
    std::fs::write(dir.path().join("c.pem"), own.pem()).unwrap();
    std::fs::write(dir.path().join("k.pem"), pair.serialize_pem()).unwrap();
    tls.reload_if_changed();
    tls.reload_if_changed();
    assert_ne!(server(), before);
}

/// A clock fixed at the given Unix time in seconds.
#[derive(Debug)]
struct At(u64);

impl TimeProvider for At {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(self.0)))
    }
}

/// Completes a handshake and receives the session tickets that follow it.
fn connect(
    server: &Arc<ServerConfig>,
    client: &Arc<ClientConfig>,
) -> (ServerConnection, ClientConnection) {
    let host = ServerName::try_from("localhost").unwrap();
    let mut client = ClientConnection::new(client.clone(), host).unwrap();
    let mut server = ServerConnection::new(server.clone()).unwrap();
    for _ in 0..4 {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).unwrap();
        }
        let mut left = &wire[..];
        while !left.is_empty() {
            server.read_tls(&mut left).unwrap();
            server.process_new_packets().unwrap();
        }
        wire.clear();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        let mut left = &wire[..];
        while !left.is_empty() {
            client.read_tls(&mut left).unwrap();
            client.process_new_packets().unwrap();
        }
    }
    (server, client)
}

#[test]
fn session_resumes_until_client_certificate_expires() {
    let dir = dir_with_key_pair();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    std::fs::write(dir.path().join("ca.pem"), issuer.pem()).unwrap();
    let tls = load(
        dir.path(),
        "--trusted-ca-file DIR/ca.pem --client-cert-auth",
    )
    .unwrap();
    let mut server = (*tls.current().server).clone();
    let now = OffsetDateTime::now_utc();
    // Set the server's clock back so that a full handshake accepts an expired certificate.
    let then = now - time::Duration::days(20);
    server.time_provider = Arc::new(At(then.unix_timestamp() as u64));
    let server = Arc::new(server);
    let mut roots = RootCertStore::empty();
    let own = files::key_pair(&tls.config.cert, &tls.config.key).unwrap();
    roots.add(own.cert[0].clone()).unwrap();
    let ending_in = |days| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = now + time::Duration::days(days);
        (params, KeyPair::generate().unwrap())
    };
    for (leaf_days, intermediate_days, second) in [
        (10, 10, HandshakeKind::Resumed),
        (-10, 10, HandshakeKind::Full),
        (10, -10, HandshakeKind::Full),
    ] {
        let (params, key) = ending_in(intermediate_days);
        let intermediate = CertifiedIssuer::signed_by(params, key, &issuer).unwrap();
        let (params, key) = ending_in(leaf_days);
        let own = params.signed_by(&key, &intermediate).unwrap();
        let chain = vec![own.der().clone(), intermediate.der().clone()];
        let provider = server.crypto_provider().clone();
        let client = ClientConfig::builder_with_provider(provider);
        let client = client.with_safe_default_protocol_versions().unwrap();
        let client = client.with_root_certificates(roots.clone());
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let client = client.with_client_auth_cert(chain, key);
        let client = Arc::new(client.unwrap());
        for kind in [HandshakeKind::Full, second] {
            assert_eq!(connect(&server, &client).0.handshake_kind(), Some(kind));
        }
    }
}

/// rustls consumes nothing after a `close_notify`. A worker that insisted would spin forever.
#[test]
fn bytes_after_a_close_notify_do_not_occupy_a_handshake_worker() {
    let dir = dir_with_key_pair();
    let tls = load(dir.path(), "--trusted-ca-file DIR/c.pem").unwrap();
    let mut config = tls.config.clone();
    config.client = Some((config.cert.clone(), config.key.clone()));
    let (mut server, mut client) = connect(&tls.current().server, &client_config(&config).unwrap());
    let mut wire = Vec::new();
    client.send_close_notify();
    client.write_tls(&mut wire).unwrap();
    wire.resize(1 << 16, 0);
    let (sender, fed) = flume::bounded(1);
    std::thread::spawn(move || sender.send(handshake::feed(&mut server, &wire)));
    assert!(fed.recv_timeout(testkit::limit::WAIT_TIMEOUT).is_ok());
}
