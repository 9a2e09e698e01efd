//! The cryptography behind TLS, which accepts and refuses what Go's library does for etcd: a rustls
//! provider, a reader of PEM files and the validation of certificate chains. `ring` does the work
//! wherever it can, and RustCrypto's crates fill its gaps.

mod der;
mod ecdsa;
mod key;
pub mod pem;
mod rsa;
pub mod x509;

use std::sync::LazyLock;

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{SignatureVerificationAlgorithm, alg_id};

use ecdsa::{P521_SCHEME, P521_WITH_OTHERS, WITH_SHA512};
pub use ecdsa::{P521Key, verify_es512};
pub use key::{load_key, to_pkcs8};

/// The private keys that can be loaded, for error messages.
pub const SUPPORTED_KEYS: &str = "an RSA key of at least 1024 bits, an ECDSA key on the named \
    curve P-256, P-384 or P-521, or an Ed25519 key";

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    type Verifier = &'static dyn SignatureVerificationAlgorithm;
    let ring = ring_provider().signature_verification_algorithms;
    let is_rsa = |verifier: &Verifier| verifier.public_key_alg_id() == alg_id::RSA_ENCRYPTION;
    let mut mapping = ring.mapping.to_vec();
    for (scheme, verifiers) in &mut mapping {
        if let Some(rsa) = rsa::SCHEMES.iter().find(|rsa| rsa.scheme == *scheme) {
            *verifiers = vec![rsa as Verifier].leak();
        }
        // In TLS 1.2 a scheme names only the digest, so a P-521 key may sign with the others too.
        for more in P521_WITH_OTHERS {
            if more.signature_alg_id() == verifiers[0].signature_alg_id() {
                *verifiers = [verifiers, &[*more][..]].concat().leak();
            }
        }
    }
    mapping.push((P521_SCHEME, WITH_SHA512));
    let mut all: Vec<Verifier> = rsa::SCHEMES.iter().map(|rsa| rsa as Verifier).collect();
    // webpki needs `ring`'s entries for RSA identifiers without parameters.
    let is_new = |verifier: &&Verifier| {
        let id = verifier.signature_alg_id();
        !is_rsa(verifier) || rsa::SCHEMES.iter().all(|rsa| rsa.signature_alg_id() != id)
    };
    all.extend(ring.all.iter().filter(is_new));
    all.extend([WITH_SHA512, P521_WITH_OTHERS].concat());
    WebPkiSupportedAlgorithms {
        all: all.leak(),
        mapping: mapping.leak(),
    }
});

/// rustls's own provider for `ring`, without this crate's additions.
#[expect(
    deprecated,
    reason = "it lacks ML-KEM, as docs/reference/limits.md says"
)]
pub fn ring_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The provider for the server and the load generator, with every cipher suite enabled.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &key::KeyLoader,
        ..ring_provider()
    }
}
