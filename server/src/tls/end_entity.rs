//! Verification of leaf certificates marked `CA:TRUE`, which common OpenSSL recipes produce. Go
//! accepts them, but webpki rejects them for that flag alone. So webpki is given a copy with the
//! flag cleared and checks everything else: signature, validity period, usage and CA constraints.
//!
//! `verify` also uses this path when a root has expired, which rustls does not check.

use std::sync::Arc;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use rustls::{CertificateError, OtherError};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath};
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;

/// Whether a root allows a chain with the given number of intermediates.
pub type Reaches<'a> = &'a dyn Fn(&TrustAnchor<'_>, usize) -> bool;

type PathCheck<'a> = &'a dyn Fn(&VerifiedPath<'_>) -> Result<(), Error>;

/// A certificate with its CA flag cleared, and the original bytes that its issuer signed.
#[derive(Debug)]
struct Plain {
    certificate: CertificateDer<'static>,
    /// The modified `tbsCertificate`, which the signature does not match.
    shown: Vec<u8>,
    /// The original `tbsCertificate`.
    signed: Vec<u8>,
}

impl Plain {
    /// `None` unless the certificate has the CA flag set.
    fn of(own: &CertificateDer<'_>) -> Option<Self> {
        let (_, read) = x509_parser::parse_x509_certificate(own).ok()?;
        let mut extensions = read.extensions().iter();
        let found = extensions.find(|one| one.oid == OID_X509_EXT_BASIC_CONSTRAINTS)?;
        // A sequence whose first element is the boolean true.
        let [0x30, _, 1, 1, 0xff, ..] = found.value else {
            return None;
        };
        let without = |whole: &[u8]| {
            let word = found.value.as_ptr().addr() - whole.as_ptr().addr() + 4;
            let mut changed = whole.to_vec();
            changed[word] = 0;
            changed
        };
        let signed = read.tbs_certificate.as_ref();
        Some(Self {
            certificate: without(own).into(),
            shown: without(signed),
            signed: signed.to_vec(),
        })
    }
}

/// Verifies signatures, substituting the original bytes for those of the modified certificate.
#[derive(Debug)]
struct AsSigned<'a> {
    plain: Option<&'a Plain>,
    inner: &'static dyn SignatureVerificationAlgorithm,
}

impl SignatureVerificationAlgorithm for AsSigned<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = match self.plain {
            Some(plain) if message == plain.shown => &plain.signed,
            _ => message,
        };
        self.inner.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

/// Whether a certificate has the CA flag set.
pub fn vouches(own: &CertificateDer<'_>) -> bool {
    Plain::of(own).is_some()
}

/// Verifies that `own` chains to one of `roots` through the intermediates in `others`. `reaches`
/// enforces the root's path length limit.
///
/// # Errors
/// There is no valid chain, or the certificate is expired or not valid for `usage`.
pub fn verify(
    (own, others): (&CertificateDer<'_>, &[CertificateDer<'_>]),
    (usage, now): (KeyUsage, UnixTime),
    (roots, reaches): (&[TrustAnchor<'_>], Reaches<'_>),
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<(), CertificateError> {
    let plain = Plain::of(own);
    let plain = plain.as_ref();
    let own = plain.map_or(own, |plain| &plain.certificate);
    let as_signed = |inner: &&'static dyn SignatureVerificationAlgorithm| AsSigned {
        plain,
        inner: *inner,
    };
    let algorithms: Vec<AsSigned<'_>> = algorithms.all.iter().map(as_signed).collect();
    let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
        algorithms.iter().map(|one| one as _).collect();
    let check = |path: &VerifiedPath<'_>| {
        let between = path.intermediate_certificates().count();
        match reaches(path.anchor(), between) {
            true => Ok(()),
            false => Err(Error::PathLenConstraintViolated),
        }
    };
    let check: PathCheck<'_> = &check;
    let verified = EndEntityCert::try_from(own).and_then(|certificate| {
        let found =
            certificate.verify_for_usage(&algorithms, roots, others, now, usage, None, Some(check));
        found.map(drop)
    });
    verified.map_err(told)
}

fn told(error: Error) -> CertificateError {
    match error {
        Error::UnknownIssuer => CertificateError::UnknownIssuer,
        Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa,
        KeyPair,
    };
    use rustls::RootCertStore;
    use rustls::crypto::ring;
    use time::{Duration, OffsetDateTime};

    use super::*;

    type Authority = CertifiedIssuer<'static, KeyPair>;

    /// A new CA. All have the same subject name.
    fn authority() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    /// A `CA:TRUE` certificate issued by `by` and customized by `change`.
    fn made(by: &Authority, change: fn(&mut CertificateParams)) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec!["stoa.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        params.signed_by(&key, by).unwrap().der().clone()
    }

    fn is_taken(own: &CertificateDer<'_>, root: &Authority) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(root.der().clone()).unwrap();
        let algorithms = ring::default_provider().signature_verification_algorithms;
        let (client, now) = (KeyUsage::client_auth(), UnixTime::now());
        verify(
            (own, &[]),
            (client, now),
            (&roots.roots, &|_, _| true),
            &algorithms,
        )
        .is_ok()
    }

    #[test]
    fn nothing_but_the_word_is_overlooked() {
        let (root, other) = (authority(), authority());
        let own = made(&root, |_| ());
        assert!(vouches(&own) && is_taken(&own, &root));
        assert!(!is_taken(&own, &other));
        let plain = made(&root, |params| params.is_ca = IsCa::ExplicitNoCa);
        assert!(!vouches(&plain) && is_taken(&plain, &root));
        assert!(!is_taken(&plain, &other));
        let of_server = made(&root, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        });
        assert!(!is_taken(&of_server, &root));
        let over = made(&root, |params| {
            params.not_after = OffsetDateTime::now_utc() - Duration::hours(1);
        });
        assert!(!is_taken(&over, &root));
        let mut changed = own.to_vec();
        let host = memchr::memmem::find(&changed, b"stoa.test").unwrap();
        changed[host] = b'S';
        assert!(!is_taken(&changed.into(), &root));
    }
}
