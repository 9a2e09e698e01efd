//! Loads certificates, keys and CRLs and builds rustls configurations. Errors name the file and the
//! problem.

use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion,
};

use super::certificate;
use super::constraints::Limits;
use super::tickets::Tickets;
use super::verify::{Clients, Rules, Servers, Trust};
use crate::config::tls::{Offer, TlsConfig};

/// ALPN protocols in order of preference, as in etcd.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(format!(
            "{}: there is no certificate in it (PEM)",
            path.display()
        )),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

fn key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let key = PrivateKeyDer::from_pem_slice(&read(path)?);
    key.map_err(|error| {
        format!(
            "{}: there is no private key in it (PEM): {error}",
            path.display()
        )
    })
}

/// # Errors
/// A file is missing, or the certificate and key are unusable or do not match.
pub fn check_pair(cert: &Path, key_file: &Path) -> Result<(), String> {
    let provider = crypto::provider();
    let pair = CertifiedKey::from_der(certificates(cert)?, key(key_file)?, &provider);
    pair.map(drop)
        .map_err(|error| mismatch(&error, cert, key_file))
}

pub fn server(config: &TlsConfig) -> Result<Arc<ServerConfig>, String> {
    let provider = provider(&config.offer)?;
    let builder = ServerConfig::builder_with_provider(provider.clone());
    let builder = builder.with_protocol_versions(&versions(&config.offer));
    let builder = builder.map_err(|error| format!("--cipher-suites: {error}"))?;
    let builder = match config.asks_for_cert {
        true => builder.with_client_cert_verifier(Arc::new(clients(config, provider)?)),
        false => builder.with_no_client_auth(),
    };
    let made = builder.with_single_cert(certificates(&config.cert)?, key(&config.key)?);
    let mut made = made.map_err(|error| mismatch(&error, &config.cert, &config.key))?;
    made.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    // Each configuration has its own ticket key, so a reload forces full handshakes.
    let tickets = ring::Ticketer::new().map_err(|error| error.to_string())?;
    made.ticketer = Arc::new(Tickets(tickets));
    // Disable TLS 1.2 session ID resumption, which would bypass the certificate expiry check.
    made.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(made))
}

/// The configuration for outgoing connections. As in etcd, auto TLS skips server verification,
/// since the peers' certificates are self-signed too.
pub fn client(config: &TlsConfig) -> Result<Arc<ClientConfig>, String> {
    let provider = provider(&config.offer)?;
    let trust = trust(config, &provider)?;
    let inner = WebPkiServerVerifier::builder_with_provider(trust.roots.clone(), provider.clone());
    let inner: Option<Arc<dyn ServerCertVerifier>> = match config.own_years {
        Some(_) => None,
        None => Some(inner.build().map_err(|error| {
            format!(
                "nobody is trusted: {error}; give --peer-trusted-ca-file, or \
                     --discovery-cacert for the discovery service"
            )
        })?),
    };
    let servers = Servers { inner, trust };
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&versions(&config.offer));
    let builder = builder.map_err(|error| format!("--cipher-suites: {error}"))?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers));
    let Some((cert, key_file)) = &config.client else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let made = builder.with_client_auth_cert(certificates(cert)?, key(key_file)?);
    let made = made.map_err(|error| mismatch(&error, cert, key_file))?;
    Ok(Arc::new(made))
}

fn mismatch(error: &rustls::Error, cert: &Path, key: &Path) -> String {
    let (cert, key) = (cert.display(), key.display());
    match error {
        rustls::Error::InconsistentKeys(_) => {
            format!("{key} is not the key of the certificate {cert}")
        }
        rustls::Error::General(why) => format!("{key}: {why}; give {}", crypto::SUPPORTED_KEYS),
        error => format!("{cert} and {key}: {error}"),
    }
}

fn versions(offer: &Offer) -> Vec<&'static SupportedProtocolVersion> {
    let versions = [(offer.tls12, &TLS12), (offer.tls13, &TLS13)];
    let versions = versions.into_iter().filter(|(is_on, _)| *is_on);
    versions.map(|(_, version)| version).collect()
}

fn clients(config: &TlsConfig, provider: Arc<CryptoProvider>) -> Result<Clients, String> {
    let trust = trust(config, &provider)?;
    let inner = WebPkiClientVerifier::builder_with_provider(trust.roots.clone(), provider).build();
    let inner =
        inner.map_err(|error| format!("nobody is trusted: {error}; give --trusted-ca-file"))?;
    Ok(Clients { inner, trust })
}

fn trust(config: &TlsConfig, provider: &CryptoProvider) -> Result<Trust, String> {
    let trusted = match &config.trusted_ca {
        Some(path) => certificates(path)?,
        // Fall back to the system roots, as etcd does.
        None => rustls_native_certs::load_native_certs().certs,
    };
    let (mut roots, mut limits) = (RootCertStore::empty(), Vec::new());
    for certificate in &trusted {
        match (roots.add(certificate.clone()), &config.trusted_ca) {
            (Ok(()), _) => limits.push(Limits::of(certificate)),
            (Err(error), Some(path)) => return Err(format!("{}: {error}", path.display())),
            // Skip system roots that cannot be parsed.
            (Err(_), None) => {}
        }
    }
    let revoked = match &config.crl {
        Some(path) => certificate::revoked(&read(path)?).ok_or_else(|| {
            format!(
                "{}: it is no list of revoked certificates (DER or PEM)",
                path.display()
            )
        })?,
        None => Default::default(),
    };
    let allowed = config.allowed.clone();
    Ok(Trust {
        trusted,
        roots: Arc::new(roots),
        limits,
        algorithms: provider.signature_verification_algorithms,
        rules: Rules { allowed, revoked },
    })
}

/// A provider limited to the requested suites. As in Go, TLS 1.3 suites are always enabled.
fn provider(offer: &Offer) -> Result<Arc<CryptoProvider>, String> {
    let mut provider = crypto::provider();
    if offer.suites.is_empty() {
        return Ok(Arc::new(provider));
    }
    let name = |suite: &SupportedCipherSuite| suite.suite().as_str().unwrap_or_default().to_owned();
    for asked in &offer.suites {
        let is_known = provider
            .cipher_suites
            .iter()
            .any(|suite| is_named(&name(suite), asked));
        if is_known {
            continue;
        }
        if !is_weak(asked) {
            return Err(format!(
                "--cipher-suites: unexpected TLS cipher suite {asked:?}"
            ));
        }
        tracing::warn!(
            suite = asked,
            "a cipher suite is not offered, since it is not safe"
        );
    }
    let is_asked = |suite: &SupportedCipherSuite| {
        suite.tls13().is_some() || offer.suites.iter().any(|it| is_named(&name(suite), it))
    };
    provider.cipher_suites.retain(is_asked);
    Ok(Arc::new(provider))
}

/// Matches a rustls suite name against a Go one, including Go's two short ChaCha20 aliases.
fn is_named(name: &str, asked: &str) -> bool {
    let is_short = asked.ends_with("_CHACHA20_POLY1305");
    name.replace("TLS13_", "TLS_") == asked || is_short && name == format!("{asked}_SHA256")
}

/// Suites that Go supports but rustls does not: no forward secrecy, or CBC or RC4 ciphers.
fn is_weak(name: &str) -> bool {
    name.starts_with("TLS_")
        && (name.starts_with("TLS_RSA_WITH_") || name.contains("_CBC_") || name.contains("_RC4_"))
}
