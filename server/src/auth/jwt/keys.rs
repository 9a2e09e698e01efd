//! JWT keys, loaded from PEM files as written by OpenSSL.

use std::fmt;
use std::path::Path;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair, UnparsedPublicKey,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::config::auth::JwtConfig;

/// The signing and verification algorithms of a `sign-method`.
#[derive(Clone, Copy)]
enum Method {
    Hmac(hmac::Algorithm),
    Rsa(
        &'static dyn signature::RsaEncoding,
        &'static signature::RsaParameters,
    ),
    Ecdsa(
        &'static signature::EcdsaSigningAlgorithm,
        &'static signature::EcdsaVerificationAlgorithm,
    ),
    Ed25519,
}

impl Method {
    fn named(name: &str) -> Result<Self, String> {
        use signature as s;
        Ok(match name {
            "HS256" => Self::Hmac(hmac::HMAC_SHA256),
            "HS384" => Self::Hmac(hmac::HMAC_SHA384),
            "HS512" => Self::Hmac(hmac::HMAC_SHA512),
            "RS256" => Self::Rsa(&s::RSA_PKCS1_SHA256, &s::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&s::RSA_PKCS1_SHA384, &s::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&s::RSA_PKCS1_SHA512, &s::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&s::RSA_PSS_SHA256, &s::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&s::RSA_PSS_SHA384, &s::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&s::RSA_PSS_SHA512, &s::RSA_PSS_2048_8192_SHA512),
            "ES256" => {
                let signing = &s::ECDSA_P256_SHA256_FIXED_SIGNING;
                Self::Ecdsa(signing, &s::ECDSA_P256_SHA256_FIXED)
            }
            "ES384" => {
                let signing = &s::ECDSA_P384_SHA384_FIXED_SIGNING;
                Self::Ecdsa(signing, &s::ECDSA_P384_SHA384_FIXED)
            }
            "ES512" => {
                let signing = &s::ECDSA_P521_SHA512_FIXED_SIGNING;
                Self::Ecdsa(signing, &s::ECDSA_P521_SHA512_FIXED)
            }
            "EdDSA" => Self::Ed25519,
            _ => {
                return Err(format!(
                    "unknown sign-method {name:?}; give EdDSA, or HS, RS, PS or ES followed by \
                     256, 384 or 512"
                ));
            }
        })
    }

    /// Builds a signer from the contents of a private key or secret file.
    fn signer(self, pem: &[u8]) -> Result<Signer, String> {
        let rejected = |error: aws_lc_rs::error::KeyRejected| {
            format!(
                "invalid key for this sign-method ({error}); RSA keys must have 2048 to 8192 bits"
            )
        };
        let der = || crypto::pem::private_key(pem);
        Ok(match self {
            Self::Hmac(_) if pem.trim_ascii().is_empty() => {
                return Err("the HMAC secret is empty".to_owned());
            }
            // As in etcd the whole file is the secret.
            Self::Hmac(algorithm) => Signer::Hmac(hmac::Key::new(algorithm, pem)),
            Self::Rsa(encoding, _) => {
                Signer::Rsa(RsaKeyPair::from_pkcs8(&der()?).map_err(rejected)?, encoding)
            }
            Self::Ecdsa(signing, _) => {
                Signer::Ecdsa(EcdsaKeyPair::from_pkcs8(signing, &der()?).map_err(rejected)?)
            }
            Self::Ed25519 => {
                let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der()?);
                Signer::Ed25519(pair.map_err(rejected)?)
            }
        })
    }

    /// Checks a signature against a public key.
    fn verify(self, public: &[u8], message: &[u8], signed: &[u8]) -> bool {
        let algorithm: &dyn signature::VerificationAlgorithm = match self {
            Self::Hmac(_) => return false,
            Self::Rsa(_, parameters) => parameters,
            Self::Ecdsa(_, algorithm) => algorithm,
            Self::Ed25519 => &signature::ED25519,
        };
        UnparsedPublicKey::new(algorithm, public)
            .verify(message, signed)
            .is_ok()
    }
}

fn read_pem(text: &[u8]) -> Result<(String, Vec<u8>), String> {
    let blocks = crypto::pem::blocks(text);
    let block = blocks
        .first()
        .ok_or("no PEM public key or certificate found")?;
    Ok((block.label.clone(), block.decode()?))
}

/// Extracts the key bytes from a PEM public key or certificate.
fn public_key(text: &[u8]) -> Result<Vec<u8>, String> {
    let (label, der) = read_pem(text)?;
    let bits = |info: &SubjectPublicKeyInfo<'_>| info.subject_public_key.data.to_vec();
    let found = match label.as_str() {
        "PUBLIC KEY" => SubjectPublicKeyInfo::from_der(&der)
            .ok()
            .map(|(_, info)| bits(&info)),
        "CERTIFICATE" => X509Certificate::from_der(&der)
            .ok()
            .map(|(_, certificate)| bits(certificate.public_key())),
        "RSA PUBLIC KEY" => Some(der.clone()),
        _ => None,
    };
    found.ok_or_else(|| format!("the {label} block holds no valid public key"))
}

enum Signer {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn signature::RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl Signer {
    fn public(&self) -> Vec<u8> {
        match self {
            Self::Hmac(_) => Vec::new(),
            Self::Rsa(pair, _) => pair.public_key().as_ref().to_vec(),
            Self::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            Self::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }
}

/// The keys that sign and verify tokens.
pub struct Keys {
    method: Method,
    signer: Option<Signer>,
    public: Vec<u8>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Keys {
    /// # Errors
    /// A one-line message naming the file and the problem.
    pub fn load(config: &JwtConfig) -> Result<Self, String> {
        let method = Method::named(&config.method)?;
        let read =
            |file: &Path| crate::reexec::read_settings(file).map_err(|error| error.to_string());
        let file_error = |file: &Path, why: String| format!("{}: {why}", file.display());
        let signer = config.private_key.as_deref().map(|file| {
            let signer = read(file).and_then(|text| method.signer(&text));
            signer.map_err(|why| file_error(file, why))
        });
        let signer = signer.transpose()?;
        let is_secret = matches!(method, Method::Hmac(_));
        let public = config.public_key.as_deref().filter(|_| !is_secret);
        let public = public.map(|file| {
            let public = read(file).and_then(|text| public_key(&text));
            public.map_err(|why| file_error(file, why))
        });
        let public = match (public.transpose()?, &signer) {
            (None, None) => {
                return Err("no key file; give priv-key=FILE or pub-key=FILE".to_owned());
            }
            (Some(public), Some(signer)) if public != signer.public() => {
                return Err("pub-key does not match priv-key".to_owned());
            }
            (Some(public), _) => public,
            (None, Some(signer)) => signer.public(),
        };
        Ok(Self {
            method,
            signer,
            public,
        })
    }

    /// Signs `message`. `None` if there is no signing key.
    pub fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        Some(match self.signer.as_ref()? {
            Signer::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            Signer::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &random, message, &mut signature)
                    .ok()?;
                signature
            }
            Signer::Ecdsa(pair) => pair.sign(&random, message).ok()?.as_ref().to_vec(),
            Signer::Ed25519(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }

    /// Whether `signature` is valid for `message`.
    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        if let Some(Signer::Hmac(key)) = &self.signer {
            return hmac::verify(key, message, signature).is_ok();
        }
        self.method.verify(&self.public, message, signature)
    }
}
