//! Builds the rustls configurations from the flags and the contents of the files.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};

use super::material::Material;
use super::offer::versions;
use super::tickets::Tickets;
use super::verify::Verifier;
use crate::config::tls::TlsConfig;

/// ALPN protocols in order of preference, as in etcd.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The configuration for incoming connections.
pub fn server(
    config: &TlsConfig,
    pair: Arc<CertifiedKey>,
    material: &Material,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<ServerConfig>, String> {
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&versions(&config.offer));
    let builder = builder.map_err(|error| format!("--cipher-suites: {error}"))?;
    let builder = match config.asks_for_cert {
        true => builder.with_client_cert_verifier(Arc::new(Verifier::new(config, material))),
        false => builder.with_no_client_auth(),
    };
    let mut built = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    built.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    // Each configuration has its own ticket key, so a reload forces full handshakes.
    built.ticketer = Arc::new(Tickets::new(&material.roots)?);
    // Disable TLS 1.2 session ID resumption, which would bypass the certificate expiry check.
    built.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(built))
}

/// The configuration for outgoing connections.
pub fn client(
    config: &TlsConfig,
    material: &Material,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&versions(&config.offer));
    let builder = builder.map_err(|error| format!("--cipher-suites: {error}"))?;
    let verifier = Arc::new(Verifier::new(config, material));
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut built = match material.client_pair.clone() {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
        None => builder.with_no_client_auth(),
    };
    // A resumed session would skip the check of the server's certificate.
    built.resumption = Resumption::disabled();
    Ok(Arc::new(built))
}
