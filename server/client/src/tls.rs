//! The client's side of TLS, configured by the connection options.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::options::Options;

/// Secures `socket`, and offers the application protocol `alpn`. The caller sets a timeout.
pub async fn handshake<T: AsyncRead + AsyncWrite + Unpin>(
    socket: T,
    host: &str,
    config: &ClientConfig,
    alpn: &[u8],
) -> io::Result<TlsStream<T>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut config = config.clone();
    config.alpn_protocols = vec![alpn.to_vec()];
    let secured = TlsConnector::from(Arc::new(config)).connect(name, socket);
    secured.await.map_err(|error| match is_ca_as_leaf(&error) {
        true => io::Error::other("the server's certificate has CA:TRUE; give it as --cacert"),
        false => error,
    })
}

pub fn config(options: &Options<impl Default>) -> Result<Arc<ClientConfig>, String> {
    let provider = Arc::new(crypto::provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(options, &provider)?));
    let config = match (&options.cert, &options.key) {
        (Some(cert), Some(key)) => {
            let identity = SingleCertAndKey::from(identity(cert, key, &provider)?);
            builder.with_client_cert_resolver(Arc::new(identity))
        }
        _ => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

fn unreadable(file: &Path, why: impl Display) -> String {
    format!("cannot read {}: {why}", file.display())
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match all.map_err(|e| unreadable(file, e))? {
        all if all.is_empty() => Err(unreadable(file, "there is no certificate in it")),
        all => Ok(all),
    }
}

fn identity(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|e| unreadable(key, e))?;
    let secret = provider.key_provider.load_private_key(secret);
    let identity = CertifiedKey::new(certificates(cert)?, secret.map_err(|e| unreadable(key, e))?);
    match identity.keys_match() {
        Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
            let (cert, key) = (cert.display(), key.display());
            Err(format!("{key} is not the key of the certificate {cert}"))
        }
        // The server judges a certificate that rustls cannot parse, such as one of version 1.
        _ => Ok(identity),
    }
}

/// Verifies a server's certificate as etcdctl does.
#[derive(Debug)]
struct Verifier {
    /// `None` with `--insecure-skip-tls-verify`.
    chains: Option<Arc<WebPkiServerVerifier>>,
    /// The certificates of `--cacert`.
    trusted: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn new(
        options: &Options<impl Default>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Verifier, String> {
        let mut verifier = Verifier {
            chains: None,
            trusted: Vec::new(),
            provider: provider.clone(),
        };
        if options.insecure_skip_tls_verify {
            return Ok(verifier);
        }
        let mut roots = RootCertStore::empty();
        if let Some(file) = &options.cacert {
            verifier.trusted = certificates(file)?;
            for cert in &verifier.trusted {
                roots.add(cert.clone()).map_err(|e| unreadable(file, e))?;
            }
        } else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        let no_roots = |_| "this system has no root certificates: give --cacert".to_owned();
        verifier.chains = Some(chains.build().map_err(no_roots)?);
        Ok(verifier)
    }
}

/// Whether a handshake failed because the server's own certificate has `CA:TRUE`.
fn is_ca_as_leaf(error: &impl Display) -> bool {
    error.to_string().contains("CaUsedAsEndEntity")
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(chains) = &self.chains else {
            return Ok(ServerCertVerified::assertion());
        };
        match chains.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            // `openssl req -x509` makes such a certificate. Its dates have been checked by now.
            Err(error) if is_ca_as_leaf(&error) && self.trusted.contains(leaf) => {
                verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let known = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, signature, known)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let known = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, signature, known)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
