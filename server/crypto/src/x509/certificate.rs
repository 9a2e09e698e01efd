//! A decoded certificate. Decoding refuses what Go's parser refuses.

use rustls::pki_types::{AlgorithmIdentifier, alg_id};
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::oid_registry::{
    OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_X509_COMMON_NAME,
};
use x509_parser::prelude::{SubjectPublicKeyInfo, X509Name, X509Version};

use super::extensions::Extensions;
use super::{AltNames, algorithm};
use crate::der::{fields, trim_zeros};

/// Go's largest RSA modulus in a handshake, in bits.
const RSA_BITS_MAX: usize = 8192;

/// The encoded name of the curve P-224. Go knows it, so it may be in a CA file; it signs nothing.
const P224: &[u8] = &[6, 5, 0x2b, 0x81, 4, 0, 0x21];

#[derive(Clone, Debug)]
pub struct Certificate {
    /// Big-endian, without leading zeros.
    pub serial: Vec<u8>,
    /// In DER.
    pub subject: Vec<u8>,
    /// The subject's last common name, or empty.
    pub common_name: String,
    /// The validity period, inclusive, in Unix seconds.
    pub not_before: i64,
    pub not_after: i64,
    /// The `SubjectPublicKeyInfo`, in DER.
    pub spki: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    pub(super) is_v3: bool,
    pub(super) extensions: Extensions,
    /// The content of the key's algorithm identifier.
    pub(super) key_algorithm: Vec<u8>,
    pub(super) key: Vec<u8>,
    /// The part that the issuer signed.
    pub(super) signed: Vec<u8>,
    /// `None` if it is unknown or, like SHA-1, insecure.
    pub(super) signature_algorithm: Option<AlgorithmIdentifier>,
    pub(super) signature: Vec<u8>,
}

impl Certificate {
    /// # Errors
    /// What is wrong with the certificate, as a clause.
    pub fn parse(der: &[u8]) -> Result<Self, String> {
        let parsed = x509_parser::parse_x509_certificate(der);
        let (rest, it) = parsed.map_err(|_| "it is not an X.509 certificate")?;
        let is_v3 = it.version() == X509Version::V3;
        for (is_wrong, why) in [
            (!rest.is_empty(), "it has trailing data"),
            (it.version().0 > 2, "its version is unknown"),
            (
                !is_v3 && !it.extensions().is_empty(),
                "it has extensions but is not of version 3",
            ),
            (
                it.raw_serial().first().is_none_or(|byte| *byte >= 0x80),
                "its serial number is negative",
            ),
            (
                it.signature_algorithm != it.tbs_certificate.signature,
                "it names two signature algorithms",
            ),
        ] {
            if is_wrong {
                return Err(why.to_owned());
            }
        }
        common_name(it.issuer()).ok_or("its issuer is not valid text")?;
        let key = it.public_key();
        Ok(Self {
            serial: trim_zeros(it.raw_serial()).to_vec(),
            subject: it.subject().as_raw().to_vec(),
            common_name: common_name(it.subject()).ok_or("its subject is not valid text")?,
            not_before: it.validity().not_before.timestamp(),
            not_after: it.validity().not_after.timestamp(),
            spki: key.raw.to_vec(),
            issuer: it.issuer().as_raw().to_vec(),
            is_v3,
            extensions: Extensions::parse(it.extensions())?,
            key_algorithm: key_algorithm(key).ok_or("its public key is not supported")?,
            key: key.subject_public_key.data.to_vec(),
            signed: it.tbs_certificate.as_ref().to_vec(),
            signature_algorithm: algorithm::recognize(&it.signature_algorithm),
            signature: it.signature_value.data.to_vec(),
        })
    }

    /// The subject alternative names.
    pub fn alt_names(&self) -> &AltNames {
        &self.extensions.alt_names
    }

    /// Whether its RSA key is so large that Go ends a handshake in which it appears.
    pub fn has_oversized_key(&self) -> bool {
        let modulus = || Some(crate::rsa::bits(fields(&self.key)?.first()?.data));
        self.key_algorithm == *alg_id::RSA_ENCRYPTION && modulus() > Some(RSA_BITS_MAX)
    }
}

/// The content of a key's algorithm identifier. `None` for an RSA or ECDSA key in a form that Go
/// does not read. A key of an unknown algorithm passes here and verifies no signature.
fn key_algorithm(key: &SubjectPublicKeyInfo<'_>) -> Option<Vec<u8>> {
    let algorithm = fields(key.raw)?.first()?.data;
    let is_valid = if key.algorithm.algorithm == OID_PKCS1_RSAENCRYPTION {
        *algorithm == *alg_id::RSA_ENCRYPTION
    } else if key.algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
        let is_known =
            super::CURVES.iter().any(|it| **it == *algorithm) || algorithm.ends_with(P224);
        let is_uncompressed = key.subject_public_key.data.first() == Some(&4);
        is_known && is_uncompressed
    } else {
        true
    };
    is_valid.then(|| algorithm.to_vec())
}

/// The last common name, or empty. `None` if any attribute is not text.
fn common_name(name: &X509Name<'_>) -> Option<String> {
    // The parser stops without an error at an attribute that it cannot read.
    let sets = fields(name.as_raw())?;
    let counts = sets
        .iter()
        .map(|set| Some(crate::der::values(set.data)?.len()));
    if counts.sum::<Option<usize>>()? != name.iter_attributes().count() {
        return None;
    }
    let mut last = String::new();
    for attribute in name.iter_attributes() {
        let value = text(attribute.attr_value())?;
        if *attribute.attr_type() == OID_X509_COMMON_NAME {
            last = value;
        }
    }
    Some(last)
}

fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    let latin1 = || bytes.iter().copied().map(char::from).collect();
    let only = |is_allowed: fn(&u8) -> bool| bytes.iter().all(is_allowed).then(latin1);
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::T61String => Some(latin1()),
        Tag::Ia5String => only(u8::is_ascii),
        Tag::NumericString => only(|it| it.is_ascii_digit() || *it == b' '),
        Tag::PrintableString => {
            only(|it| it.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(it))
        }
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks::<2>() else {
                return None;
            };
            let units = units.strip_suffix(&[[0, 0]]).unwrap_or(units);
            let character = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                unit => char::from_u32(unit.into()),
            };
            units.iter().map(character).collect()
        }
        _ => None,
    }
}
