//! The RSA keys that Go accepts and AWS-LC does not: those under 2048 bits, and private keys of
//! more than two primes.

use std::sync::Arc;

use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::{BoxedUint, PrivateKey, PublicKey};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

use crate::Verifier;
use crate::der::{encode, fields, trim_zeros, values};

/// Go's smallest modulus, in bits.
const BITS_MIN: usize = 1024;

/// AWS-LC's smallest modulus, in bits.
const USUAL_BITS_MIN: usize = 2048;

/// One combination of padding and digest.
#[derive(Debug)]
struct Scheme {
    scheme: SignatureScheme,
    id: AlgorithmIdentifier,
    verify: fn(&PublicKey, message: &[u8], signature: &[u8]) -> rsa::Result<()>,
    sign: fn(&PrivateKey, message: &[u8]) -> rsa::Result<Vec<u8>>,
}

macro_rules! scheme {
    ($name:ident, $verify:ident, $sign:ident, $digest:ident) => {
        Scheme {
            scheme: SignatureScheme::$name,
            id: alg_id::$name,
            verify: |key, message, signature| key.$verify::<$digest>(message, signature),
            sign: |key, message| key.$sign::<$digest, _>(&mut rand::rng(), message),
        }
    };
}

/// In order of preference. PSS with SHA-512 does not fit a key of 1024 bits.
#[rustfmt::skip]
static SCHEMES: [Scheme; 6] = [
    scheme!(RSA_PSS_SHA256, pss_verify, pss_sign_with_rng, Sha256),
    scheme!(RSA_PSS_SHA384, pss_verify, pss_sign_with_rng, Sha384),
    scheme!(RSA_PSS_SHA512, pss_verify, pss_sign_with_rng, Sha512),
    scheme!(RSA_PKCS1_SHA256, pkcs1v15_verify, pkcs1v15_sign_with_rng, Sha256),
    scheme!(RSA_PKCS1_SHA384, pkcs1v15_verify, pkcs1v15_sign_with_rng, Sha384),
    scheme!(RSA_PKCS1_SHA512, pkcs1v15_verify, pkcs1v15_sign_with_rng, Sha512),
];

/// The length of a big-endian number, in bits.
pub fn bits(number: &[u8]) -> usize {
    let number = trim_zeros(number);
    let unused = number.first().map_or(0, |byte| byte.leading_zeros());
    number.len() * 8 - unused as usize
}

fn number(bytes: &[u8]) -> BoxedUint {
    BoxedUint::from_be_slice_vartime(trim_zeros(bytes))
}

/// A verifier like `usual`, which also takes RSA keys under 2048 bits if `usual` is for RSA.
pub fn with_small_keys(usual: Verifier) -> Verifier {
    match SCHEMES.iter().find(|it| it.id == usual.signature_alg_id()) {
        Some(small) => Box::leak(Box::new(AnySize { usual, small })),
        None => usual,
    }
}

#[derive(Debug)]
struct AnySize {
    usual: Verifier,
    small: &'static Scheme,
}

impl SignatureVerificationAlgorithm for AnySize {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        match fields(key).as_deref() {
            Some([n, e]) if (BITS_MIN..USUAL_BITS_MIN).contains(&bits(n.data)) => {
                PublicKey::new(number(n.data), number(e.data))
                    .and_then(|key| (self.small.verify)(&key, message, signature))
                    .map_err(|_| InvalidSignature)
            }
            _ => self.usual.verify_signature(key, message, signature),
        }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::RSA_ENCRYPTION
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.small.id
    }
}

/// A private key that AWS-LC refuses.
#[derive(Debug)]
pub struct RsaKey {
    key: Arc<PrivateKey>,
    public: SubjectPublicKeyInfoDer<'static>,
}

impl RsaKey {
    pub fn from_pkcs1(der: &[u8]) -> Option<Self> {
        let all = fields(der)?;
        let [_version, n, e, d, p, q, rest @ ..] = &all[..] else {
            return None;
        };
        if bits(n.data) < BITS_MIN {
            return None;
        }
        // Every secret number gets the width of the modulus, so that timing does not tell its own.
        let width = u32::try_from(trim_zeros(n.data).len() * 8).ok()?;
        let secret = |bytes| BoxedUint::from_be_slice(trim_zeros(bytes), width).ok();
        let mut primes = vec![secret(p.data)?, secret(q.data)?];
        if let [_dp, _dq, _qinv, others] = rest {
            for other in values(others.data)? {
                primes.push(secret(values(other.data)?.first()?.data)?);
            }
        }
        let (modulus, exponent) = (number(n.data), number(e.data));
        let key = PrivateKey::from_components(modulus, exponent, secret(d.data)?, primes).ok()?;
        let public = encode(0x30, &[&encode(2, &[n.data]), &encode(2, &[e.data])]);
        Some(Self {
            key: Arc::new(key),
            public: public_key_to_spki(&alg_id::RSA_ENCRYPTION, public),
        })
    }
}

impl SigningKey for RsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = SCHEMES.iter().find(|it| offered.contains(&it.scheme))?;
        Some(Box::new(RsaSigner(self.key.clone(), scheme)))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct RsaSigner(Arc<PrivateKey>, &'static Scheme);

impl Signer for RsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        (self.1.sign)(&self.0, message).map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.1.scheme
    }
}
