//! Checks the signatures that a certificate's key makes: on other certificates and in handshakes.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::SignatureVerificationAlgorithm;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved};

use super::Certificate;
use crate::ALGORITHMS;

/// Checks a signature with the one of `verifiers` that fits the key of `signer`.
fn is_signed<'a>(
    mut verifiers: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    signer: &Certificate,
    (message, signature): (&[u8], &[u8]),
) -> bool {
    let verifier = verifiers.find(|it| *it.public_key_alg_id() == signer.key_algorithm);
    verifier.is_some_and(|it| it.verify_signature(&signer.key, message, signature).is_ok())
}

pub(super) fn is_issued_by(subject: &Certificate, issuer: &Certificate) -> bool {
    let all = ALGORITHMS.all.iter();
    let verifiers = all.filter(|it| Some(it.signature_alg_id()) == subject.signature_algorithm);
    is_signed(verifiers, issuer, (&subject.signed, &subject.signature))
}

/// Checks that the holder of `signer` signed the handshake `message`.
pub fn verify_tls12_signature(
    message: &[u8],
    signer: &Certificate,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let mut schemes = ALGORITHMS.mapping.iter();
    let found = schemes.find(|(scheme, _)| *scheme == signed.scheme);
    let (_, verifiers) = found.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    match is_signed(verifiers.iter(), signer, (message, signed.signature())) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// Like [`verify_tls12_signature`].
pub fn verify_tls13_signature(
    message: &[u8],
    signer: &Certificate,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = signer.spki.as_slice().into();
    verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS)
}
