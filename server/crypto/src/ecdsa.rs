//! The parts of ECDSA that Go accepts and `ring` lacks: the curve P-521, which etcd's `--auto-tls`
//! uses, and SHA-512 on any curve.

use std::sync::Arc;

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::signature::{Signer as _, Verifier as _};
use p521::pkcs8::DecodePrivateKey as _;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

pub(crate) const P521_SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// Verifies ECDSA signatures for one combination of curve and digest.
#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    digest: &'static digest::Algorithm,
    verify: Verify,
}

type Verify = fn(key: &[u8], hash: &[u8], der: &[u8]) -> Result<(), p521::ecdsa::Error>;

macro_rules! ecdsa {
    ($library:ident, $curve:ident, $signature:ident, $digest:ident) => {
        &Ecdsa {
            curve: alg_id::$curve,
            signature: alg_id::$signature,
            digest: &$digest,
            verify: |key, hash, der| {
                let key = $library::ecdsa::VerifyingKey::from_sec1_bytes(key)?;
                key.verify_prehash(hash, &$library::ecdsa::Signature::from_der(der)?)
            },
        }
    };
}

/// P-521 comes first: TLS 1.3 ties the curve to the scheme, and rustls then uses only the first.
pub(crate) static WITH_SHA512: &[&dyn SignatureVerificationAlgorithm] = &[
    ecdsa!(p521, ECDSA_P521, ECDSA_SHA512, SHA512),
    ecdsa!(p384, ECDSA_P384, ECDSA_SHA512, SHA512),
    ecdsa!(p256, ECDSA_P256, ECDSA_SHA512, SHA512),
];

/// OpenSSL signs certificates with SHA-256 by default, whatever the curve.
pub(crate) static P521_WITH_OTHERS: &[&dyn SignatureVerificationAlgorithm] = &[
    ecdsa!(p521, ECDSA_P521, ECDSA_SHA256, SHA256),
    ecdsa!(p521, ECDSA_P521, ECDSA_SHA384, SHA384),
];

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.digest, message);
        (self.verify)(key, hash.as_ref(), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

/// A private key on P-521, for TLS and for `ES512` tokens.
#[derive(Clone, Debug)]
pub struct P521Key(Arc<p521::ecdsa::SigningKey>);

impl P521Key {
    /// Parses PKCS #8 or SEC 1. Returns `None` for anything but a P-521 key.
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let key = p521::SecretKey::from_pkcs8_der(der).ok();
        let key = key.or_else(|| p521::SecretKey::from_sec1_der(der).ok())?;
        Some(Self(Arc::new(key.into())))
    }

    /// The public key as an uncompressed SEC 1 point.
    pub fn public_point(&self) -> Vec<u8> {
        self.0
            .verifying_key()
            .to_sec1_point(false)
            .as_bytes()
            .to_vec()
    }

    /// Returns the `ES512` signature of `message`: r and s, 66 bytes each (RFC 7518, 3.4).
    pub fn sign_es512(&self, message: &[u8]) -> Vec<u8> {
        self.signature(message).to_vec()
    }

    /// Deterministic (RFC 6979), so it needs no randomness.
    fn signature(&self, message: &[u8]) -> p521::ecdsa::Signature {
        self.0.sign(message)
    }
}

/// Checks an `ES512` signature against a public key in SEC 1 encoding.
pub fn verify_es512(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(key);
    key.and_then(|key| key.verify(message, &p521::ecdsa::Signature::from_slice(signature)?))
        .is_ok()
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&P521_SCHEME)
            .then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.public_point()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.signature(message).to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        P521_SCHEME
    }
}
