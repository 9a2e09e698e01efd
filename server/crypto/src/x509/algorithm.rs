//! Recognizes the signature algorithms that Go accepts in certificates.

use rustls::pki_types::{AlgorithmIdentifier, alg_id};
use x509_parser::oid_registry as oids;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509;

/// The ECDSA keys that can sign and verify.
pub const CURVES: [AlgorithmIdentifier; 3] =
    [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ECDSA_P521];

/// The algorithms whose identifier has no parameters, and names both their keys and signatures.
pub const WITHOUT_PARAMETERS: [AlgorithmIdentifier; 4] = [
    alg_id::ED25519,
    alg_id::ML_DSA_44,
    alg_id::ML_DSA_65,
    alg_id::ML_DSA_87,
];

/// The usual spelling of a signature algorithm. Tools differ in whether they write NULL parameters.
pub fn recognize(id: &x509::AlgorithmIdentifier<'_>) -> Option<AlgorithmIdentifier> {
    if id.algorithm == oids::OID_PKCS1_RSASSAPSS {
        return pss(&RsaSsaPssParams::try_from(id.parameters.as_ref()?).ok()?);
    }
    // An encoded identifier begins with the tag and the length of its OID.
    let is_named = |it: &AlgorithmIdentifier| it[2..] == *id.algorithm.as_bytes();
    if let Some(usual) = WITHOUT_PARAMETERS.into_iter().find(is_named) {
        return id.parameters.is_none().then_some(usual);
    }
    let known = [
        (oids::OID_PKCS1_SHA256WITHRSA, alg_id::RSA_PKCS1_SHA256),
        (oids::OID_PKCS1_SHA384WITHRSA, alg_id::RSA_PKCS1_SHA384),
        (oids::OID_PKCS1_SHA512WITHRSA, alg_id::RSA_PKCS1_SHA512),
        (oids::OID_SIG_ECDSA_WITH_SHA256, alg_id::ECDSA_SHA256),
        (oids::OID_SIG_ECDSA_WITH_SHA384, alg_id::ECDSA_SHA384),
        (oids::OID_SIG_ECDSA_WITH_SHA512, alg_id::ECDSA_SHA512),
    ];
    let found = known.into_iter().find(|(oid, _)| *oid == id.algorithm);
    found.map(|(_, usual)| usual)
}

/// The salt must be as long as the digest, and the mask must use the same digest.
fn pss(parameters: &RsaSsaPssParams<'_>) -> Option<AlgorithmIdentifier> {
    let (digest, salt) = (parameters.hash_algorithm_oid(), parameters.salt_length());
    let is_usual =
        parameters.mask_gen_algorithm().ok()?.hash == *digest && parameters.trailer_field() == 1;
    let known = [
        (oids::OID_NIST_HASH_SHA256, 32, alg_id::RSA_PSS_SHA256),
        (oids::OID_NIST_HASH_SHA384, 48, alg_id::RSA_PSS_SHA384),
        (oids::OID_NIST_HASH_SHA512, 64, alg_id::RSA_PSS_SHA512),
    ];
    let mut known = known.into_iter();
    let found = known.find(|(oid, len, _)| is_usual && oid == digest && *len == salt);
    found.map(|(_, _, usual)| usual)
}
