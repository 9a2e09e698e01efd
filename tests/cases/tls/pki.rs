//! Makes keys and certificates with OpenSSL, and presents them to a server.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::done;
use tests::authority::TestCa;

pub const P256: &str = "EC -pkeyopt ec_paramgen_curve:P-256";
pub const CA: &str = "basicConstraints=critical,CA:true";

/// Serves with the certificate that [`Pki::new`] makes.
pub const SERVER: &str = "--cert-file DIR/server.pem --key-file DIR/server.key";

/// Shortens the election with which etcd starts.
pub const QUICK: &str = "--heartbeat-interval 10 --election-timeout 50";

/// A directory with `ca.pem`, a server's certificate from that CA, and whatever a test adds.
pub struct Pki(pub TestCa);

/// A certificate to be issued.
#[derive(Clone, Copy, Default)]
pub struct Spec<'a> {
    pub common_name: &'a str,
    pub key: &'a str,
    /// `None` for a self-signed certificate.
    pub issuer: Option<&'a str>,
    /// Lines of OpenSSL's configuration, separated by `|`. Without any, the version is 1.
    pub extensions: &'a str,
    /// More arguments for `openssl x509`.
    pub options: &'a str,
}

impl Pki {
    pub fn new() -> Self {
        let files = TestCa::new();
        files.make("server", 1, &["127.0.0.1"]);
        Self(files)
    }

    pub fn openssl(&self, args: &str) {
        let mut openssl = Command::new("openssl");
        openssl
            .args(args.split_whitespace())
            .current_dir(self.0.dir());
        // Loading the system's CAs would take most of its time.
        openssl.env("SSL_CERT_FILE", "/dev/null");
        done(&mut openssl).unwrap();
    }

    pub fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.0.file(file)).unwrap()
    }

    pub fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.0.file(file), content).unwrap();
    }

    /// Writes `NAME.key` and `NAME.pub`.
    pub fn key(&self, name: &str, algorithm: &str) {
        self.openssl(&format!("genpkey -out {name}.key -algorithm {algorithm}"));
        self.openssl(&format!("pkey -in {name}.key -pubout -out {name}.pub"));
    }

    /// Writes `NAME.pem`, and a copy of its key to `NAME.key`.
    pub fn issue(&self, name: &str, spec: Spec<'_>) {
        let (common_name, key, options) = (spec.common_name, spec.key, spec.options);
        self.write(&format!("{name}.key"), self.read(&format!("{key}.key")));
        let mut args = match spec.issuer {
            Some(ca) => format!("-force_pubkey {key}.pub -CA {ca}.pem -CAkey {ca}.key"),
            None => format!("-key {key}.key"),
        };
        if !spec.extensions.is_empty() {
            let sections = "[directory]\nO=elsewhere\n";
            let lines = spec.extensions.replace('|', "\n");
            self.write("extensions", format!("{lines}\n{sections}"));
            args += " -extfile extensions";
        }
        self.openssl(&format!(
            "x509 -new -subj /CN={common_name} -out {name}.pem {args} {options}"
        ));
    }

    /// Whether the server answers a client that presents `chain` and holds the first one's key.
    pub fn admits(&self, url: &str, chain: &[&str]) -> bool {
        self.admits_with(url, chain, chain[0], &TLS13)
    }

    /// Checks nothing on the client's side but the server's certificate.
    pub fn admits_with(
        &self,
        url: &str,
        chain: &[&str],
        key: &str,
        version: &'static SupportedProtocolVersion,
    ) -> bool {
        let file = |name: &str, ending: &str| self.0.file(&format!("{name}.{ending}"));
        let certificate = |name: &&str| CertificateDer::from_pem_file(file(name, "pem")).unwrap();
        let key = PrivateKeyDer::from_pem_file(file(key, "key")).unwrap();
        let key = crypto::load_key(key.secret_der()).unwrap();
        let pair = CertifiedKey::new(chain.iter().map(certificate).collect(), key);
        let mut roots = RootCertStore::empty();
        roots.add(certificate(&"ca")).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(crypto::provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        let host = ServerName::try_from("127.0.0.1").unwrap();
        let mut tls = ClientConnection::new(Arc::new(config), host).unwrap();
        // etcd finds some faults in its files only after it has reported that it is ready.
        let Ok(mut socket) = TcpStream::connect(url.trim_start_matches("https://")) else {
            return false;
        };
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        let (mut stream, mut status) = (rustls::Stream::new(&mut tls, &mut socket), [0; 12]);
        let sent = stream.write_all(b"GET /health HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
        match sent.and_then(|()| stream.read_exact(&mut status)) {
            Ok(()) => assert!(status.starts_with(b"HTTP/1.1 "), "{status:?}"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no answer from {url}"),
            Err(_) => return false,
        }
        true
    }
}
