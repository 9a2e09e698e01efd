//! The cryptography behind TLS, which accepts and refuses what Go's library does for etcd: a rustls
//! provider, a reader of PEM files and the validation of certificate chains. AWS-LC does the work,
//! except for the RSA keys that it refuses.

mod der;
mod key;
pub mod pem;
mod rsa;
pub mod x509;

use std::sync::LazyLock;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::SignatureVerificationAlgorithm;

pub use key::{load_key, to_pkcs8};

/// The private keys that can be loaded, for error messages.
pub const SUPPORTED_KEYS: &str = "an RSA key of at least 1024 bits, an ECDSA key on the named \
    curve P-256, P-384 or P-521, an Ed25519 key or an ML-DSA key";

type Verifier = &'static dyn SignatureVerificationAlgorithm;

/// rustls's verifiers, of which those for RSA also take keys under 2048 bits.
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let usual = default_provider().signature_verification_algorithms;
    let widened = |verifiers: &[Verifier]| -> &'static [Verifier] {
        Vec::from_iter(verifiers.iter().copied().map(rsa::with_small_keys)).leak()
    };
    let mapping = usual.mapping.iter();
    let mapping = mapping.map(|(scheme, verifiers)| (*scheme, widened(verifiers)));
    WebPkiSupportedAlgorithms {
        all: widened(usual.all),
        mapping: Vec::from_iter(mapping).leak(),
    }
});

/// The provider for the server and the load generator, with every cipher suite enabled.
/// A client asks for AES-128 first, as Go's does. It takes a fifth less time than AES-256.
pub fn provider() -> CryptoProvider {
    let mut provider = CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &key::KeyLoader,
        ..default_provider()
    };
    provider.cipher_suites.sort_by_key(|suite| {
        let name = suite.suite().as_str().unwrap_or_default();
        (suite.tls13().is_none(), !name.contains("AES_128"))
    });
    provider
}
