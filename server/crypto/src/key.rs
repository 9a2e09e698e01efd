//! Loads private keys. As in Go, the content tells the encoding, whatever the PEM label says.

use std::sync::Arc;

use rustls::Error;
use rustls::crypto::KeyProvider;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, alg_id};
use rustls::sign::SigningKey;
use x509_parser::asn1_rs::{Any, Class, Tag};

use crate::der::{encode, fields, trim_zeros};
use crate::rsa::RsaKey;
use crate::x509::{CURVES, WITHOUT_PARAMETERS};

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;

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
    Some(Arc::new(RsaKey::from_pkcs1(fields(&pkcs8)?.get(2)?.data)?))
}

/// Rewrites a key in PKCS #1, PKCS #8 or SEC 1 as PKCS #8, without attributes or a public key.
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
                None => (WITHOUT_PARAMETERS.iter().any(|it| **it == *algorithm))
                    .then(|| wrap(algorithm, key)),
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

/// `curve` is the encoded name of the curve, if it is given outside the key.
fn from_sec1(key: &[Any<'_>], curve: Option<&[u8]>) -> Option<Vec<u8>> {
    let is_curve = |it: &&Any<'_>| it.class() == Class::ContextSpecific && it.tag() == Tag(0);
    let curve = curve.or_else(|| Some(key.iter().find(is_curve)?.data))?;
    let algorithm = CURVES.iter().find(|it| it[EC_PUBLIC_KEY_LEN..] == *curve)?;
    // Some tools write the scalar as a number, with a sign byte.
    let scalar = encode(OCTET_STRING, &[trim_zeros(key.get(1)?.data)]);
    let version = [2, 1, 1];
    Some(wrap(algorithm, &encode(SEQUENCE, &[&version, &scalar])))
}
