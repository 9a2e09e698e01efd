//! A test CA in a temporary directory: `ca.pem`, plus NAME.pem and NAME.key for each issued
//! certificate.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, RevokedCertParams,
    SerialNumber,
};
use rustls::client::Resumption;
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use time::{Duration, OffsetDateTime};
use tokio_rustls::TlsConnector;

pub struct TestCa {
    dir: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// P-256, the most common curve.
fn key_pair() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}

impl Default for TestCa {
    fn default() -> Self {
        Self::new()
    }
}

impl TestCa {
    pub fn new() -> Self {
        Self::new_as(|_| ())
    }

    /// As [`TestCa::new`], with `change` applied to the CA certificate.
    pub fn new_as(change: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
            .distinguished_name
            .push(DnType::CommonName, "authority");
        change(&mut params);
        let issuer = CertifiedIssuer::self_signed(params, key_pair()).unwrap();
        let made = Self {
            dir: tempfile::tempdir().unwrap(),
            issuer,
        };
        std::fs::write(made.file("ca.pem"), made.issuer.pem()).unwrap();
        made
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Issues a certificate and key for these host names and addresses.
    pub fn make(&self, name: &str, serial: u64, hosts: &[&str]) {
        self.make_as(name, serial, hosts, |_| ());
    }

    /// As [`TestCa::make`], with `change` applied to the certificate.
    pub fn make_as(
        &self,
        name: &str,
        serial: u64,
        hosts: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) {
        self.make_with(&key_pair(), name, serial, hosts, change);
    }

    fn make_with(
        &self,
        key: &KeyPair,
        name: &str,
        serial: u64,
        hosts: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.serial_number = Some(serial.into());
        params.distinguished_name.push(DnType::CommonName, name);
        change(&mut params);
        let certificate = params.signed_by(key, &self.issuer).unwrap();
        std::fs::write(self.file(&format!("{name}.key")), key.serialize_pem()).unwrap();
        std::fs::write(self.file(&format!("{name}.pem")), certificate.pem()).unwrap();
    }

    /// A TLS connector that trusts this CA and never resumes sessions.
    pub fn connector(&self) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config).into()
    }

    /// Writes a CRL with these serials to `crl.der`.
    pub fn revoke(&self, serials: &[u64]) {
        let now = OffsetDateTime::now_utc();
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: now + Duration::days(7),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        std::fs::write(self.file("crl.der"), list.der()).unwrap();
    }
}

/// A server with an additional TLS listener at `url`.
pub struct TlsServer {
    pub target: Target,
    pub url: String,
}

impl TlsServer {
    /// Starts a server with a second, TLS client URL. `DIR` in `flags` expands to the CA's
    /// directory.
    pub fn start(kind: &Kind, authority: &TestCa, flags: &str) -> Self {
        let mut target = Target::prepare(kind.clone(), &[]).unwrap();
        let url = format!("https://127.0.0.1:{}", free_port().unwrap());
        let urls = format!("{},{url}", target.endpoint());
        let flags = flags.replace("DIR", &authority.dir().display().to_string());
        let both = [
            "--listen-client-urls",
            &urls,
            "--advertise-client-urls",
            &urls,
        ];
        let flags: Vec<&str> = both.into_iter().chain(flags.split_whitespace()).collect();
        target.set_extra(&flags);
        target.restart().unwrap();
        Self { target, url }
    }
}
