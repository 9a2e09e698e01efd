//! Loads private keys. As in Go, the content tells the encoding, whatever the PEM label says.

use std::sync::Arc;

use rustls::Error;
use rustls::crypto::KeyProvider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, alg_id};
use rustls::sign::SigningKey;
use x509_parser::asn1_rs::{Any, Class, Tag};

use crate::P521Key;
use crate::der::{encode, fields, trim_zeros};
use crate::rsa::RsaKey;

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
const BIT_STRING: u8 = 0x03;

/// Length of the encoded `ecPublicKey`, which precedes the curve in an algorithm identifier.
const EC_PUBLIC_KEY_LEN: usize = 9;

/// Length of the encoded `rsaEncryption`, which precedes its parameters.
const RSA_ENCRYPTION_LEN: usize = 11;

#[derive(Debug)]
pub struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let unsupported = || Error::General("the private key is not supported".to_owned());
        load_key(der.secret_der()).ok_or_else(unsupported)
    }
}

/// Loads a key in PKCS #1, PKCS #8 or SEC 1. `None` if it is malformed or not supported.
pub fn load_key(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let pkcs8 = to_pkcs8(der)?;
    if let Ok(key) = any_supported_type(&PrivateKeyDer::Pkcs8(pkcs8.as_slice().into())) {
        return Some(key);
    }
    if let Some(key) = P521Key::from_der(&pkcs8) {
        return Some(Arc::new(key));
    }
    Some(Arc::new(RsaKey::from_pkcs1(fields(&pkcs8)?.get(2)?.data)?))
}

/// Rewrites a key in PKCS #1, PKCS #8 or SEC 1 in the form that `ring` reads: PKCS #8 without
/// attributes and, for ECDSA, with the public key.
pub fn to_pkcs8(der: &[u8]) -> Option<Vec<u8>> {
    let all = fields(der)?;
    match all.get(1)?.tag() {
        Tag::Integer => Some(wrap(&alg_id::RSA_ENCRYPTION, der)),
        Tag::OctetString => from_sec1(&all, None),
        Tag::Sequence => {
            let (algorithm, key) = (all[1].data, all.get(2)?.data);
            if algorithm.starts_with(&alg_id::RSA_ENCRYPTION[..RSA_ENCRYPTION_LEN]) {
                return Some(wrap(&alg_id::RSA_ENCRYPTION, key));
            }
            match algorithm.strip_prefix(&alg_id::ECDSA_P256[..EC_PUBLIC_KEY_LEN]) {
                Some(curve) => from_sec1(&fields(key)?, Some(curve).filter(|it| !it.is_empty())),
                None => (*algorithm == *alg_id::ED25519).then(|| wrap(algorithm, key)),
            }
        }
        _ => None,
    }
}

fn wrap(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    let version = [2, 1, 0];
    let (algorithm, key) = (encode(SEQUENCE, &[algorithm]), encode(OCTET_STRING, &[key]));
    encode(SEQUENCE, &[&version, &algorithm, &key])
}

/// Derives the public key from the scalar, since Java's keytool leaves it out. `curve` is the
/// encoded name of the curve, if it is given outside the key.
fn from_sec1(key: &[Any<'_>], curve: Option<&[u8]>) -> Option<Vec<u8>> {
    let is_curve = |it: &&Any<'_>| it.class() == Class::ContextSpecific && it.tag() == Tag(0);
    let curve = curve.or_else(|| Some(key.iter().find(is_curve)?.data))?;
    // Some tools write the scalar as a number: shorter than the field, or with a sign byte.
    let scalar = trim_zeros(key.get(1)?.data);
    macro_rules! on_curve {
        ($library:ident, $id:ident, $len:literal) => {
            if *curve == alg_id::$id[EC_PUBLIC_KEY_LEN..] {
                let padding = vec![0; usize::checked_sub($len, scalar.len())?];
                let scalar = [&padding, scalar].concat();
                let pair = $library::ecdsa::SigningKey::from_slice(&scalar).ok()?;
                let public = pair.verifying_key().to_sec1_point(false);
                return Some(wrap(&alg_id::$id, &to_sec1(&scalar, public.as_bytes())));
            }
        };
    }
    on_curve!(p256, ECDSA_P256, 32);
    on_curve!(p384, ECDSA_P384, 48);
    on_curve!(p521, ECDSA_P521, 66);
    None
}

fn to_sec1(scalar: &[u8], public: &[u8]) -> Vec<u8> {
    let (version, explicit_1) = ([2, 1, 1], 0xa1);
    let scalar = encode(OCTET_STRING, &[scalar]);
    let public = encode(explicit_1, &[&encode(BIT_STRING, &[&[0], public])]);
    encode(SEQUENCE, &[&version, &scalar, &public])
}
