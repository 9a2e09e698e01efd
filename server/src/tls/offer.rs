//! The protocol versions and cipher suites that the flags enable.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use crate::config::tls::Offer;

pub fn versions(offer: &Offer) -> Vec<&'static SupportedProtocolVersion> {
    let versions = [(offer.tls12, &TLS12), (offer.tls13, &TLS13)];
    let versions = versions.into_iter().filter(|(is_on, _)| *is_on);
    versions.map(|(_, version)| version).collect()
}

/// A provider limited to the requested suites. As in Go, TLS 1.3 suites are always enabled.
pub fn provider(offer: &Offer) -> Result<Arc<CryptoProvider>, String> {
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
            "ignoring an insecure cipher suite in --cipher-suites"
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
